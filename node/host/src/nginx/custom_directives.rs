//! A person's own lines for a site that baton writes, and the defaults that give way to them.
//!
//! nginx refuses a setting that one block has twice, and lets an inner block override an outer one. So baton puts its defaults into
//! blocks that no file of a person reaches, and leaves out each default that the person has set further out.

use std::fs;
use std::path::{Path, PathBuf};

use super::syntax::{self, ConfigFiles, Directive};
use super::{binary, is_managed};

const MAIN_CONFIG: &str = "/etc/nginx/nginx.conf";

/// Files that are read for one block, with those that they include.
const FILES_MAX: usize = 1000;

/// Block in which a line stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NginxContext {
    /// The block `http`, which all sites inherit.
    Http,
    /// The site's block `server`.
    Server,
    /// The location that leads to the service.
    Location,
}

/// Lines that nginx gets unless a person has set one of the named directives.
#[derive(Clone, Copy, Debug)]
pub struct NginxDefault {
    /// Directives of a person to which the lines give way.
    pub overridden_by: &'static [&'static str],
    /// The lines.
    pub lines: &'static str,
}

/// Limits for the head of a request. nginx takes them only in the block `server`.
const REQUEST_HEADER_DEFAULTS: [NginxDefault; 2] = [
    NginxDefault {
        overridden_by: &["large_client_header_buffers"],
        lines: "large_client_header_buffers 4 64k;",
    },
    NginxDefault {
        overridden_by: &["underscores_in_headers"],
        lines: "underscores_in_headers on;",
    },
];

/// Limit for a request's body.
pub const BODY_LIMIT: NginxDefault =
    NginxDefault { overridden_by: &["client_max_body_size"], lines: "client_max_body_size 100m;" };

/// Directives of a person, each with its place, its name and its first value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CustomDirectives {
    directives: Vec<(NginxContext, String, String)>,
    /// Endings of the files whose media type the block `http` knows.
    extensions: Vec<String>,
    /// Whether the location has a line that holds only in that very block.
    has_uninherited_directive: bool,
}

impl CustomDirectives {
    /// Reads the block `http`, and the files `*.conf` and `*.location` of a directory. That also works while nginx refuses them. Blocks.
    pub fn read(directory: &Path) -> Self {
        let include = |pattern: PathBuf| with_included(format!("include {};", pattern.display()));
        let main = binary::read(Path::new(MAIN_CONFIG)).ok().flatten().unwrap_or_default();
        Self::parse(
            &with_included(main),
            &include(directory.join("*.conf")),
            &include(directory.join("*.location")),
        )
    }

    /// Returns the lines of the whole configuration, of the site and of its location.
    pub fn parse(main: &ConfigFiles, server: &ConfigFiles, location: &ConfigFiles) -> Self {
        let [main, server, location] = [main, server, location].map(syntax::parse);
        let blocks = main.children_named("http").map(|http| (NginxContext::Http, http));
        let is_step =
            |line: &Directive<'_>| ["return", "set", "rewrite", "break"].contains(&line.word(0));
        let has_settings = |condition: &Directive<'_>| !condition.block.iter().all(is_step);
        let binds_location = location.children_named("if").any(has_settings)
            || location.children_named("try_files").next().is_some();
        let mut custom = Self { has_uninherited_directive: binds_location, ..Self::default() };
        for (context, block) in
            blocks.chain([(NginxContext::Server, &server), (NginxContext::Location, &location)])
        {
            let lines = block.block.iter().filter(|line| !is_managed(line.file));
            custom.directives.extend(
                lines.map(|line| (context, line.word(0).to_owned(), line.word(1).to_owned())),
            );
            let types = block.children_named("types").flat_map(|types| &types.block);
            custom.extensions.extend(
                types
                    .flat_map(|line| line.words.iter().skip(1))
                    .map(|extension| (*extension).to_owned()),
            );
        }
        custom
    }

    /// Returns whether one of these directives holds for the site.
    pub fn has(&self, names: &[&str]) -> bool {
        self.directives.iter().any(|(_, name, _)| names.contains(&name.as_str()))
    }

    /// Like [`Self::has`], without the block `http`.
    pub fn has_in_site(&self, names: &[&str]) -> bool {
        self.directives.iter().any(|(context, name, _)| {
            *context != NginxContext::Http && names.contains(&name.as_str())
        })
    }

    /// Returns whether a block has a directive such as `add_header` for this header.
    pub fn has_header(&self, context: NginxContext, directive: &str, header: &str) -> bool {
        self.directives.iter().any(|line| {
            line.0 == context && line.1 == directive && line.2.eq_ignore_ascii_case(header)
        })
    }

    /// Returns whether the location has a line that no inner location inherits, such as `add_header` in an `if`.
    pub fn has_uninherited_directive(&self) -> bool {
        self.has_uninherited_directive
    }

    /// Returns whether nginx knows the media type of files with this ending.
    pub fn knows_extension(&self, extension: &str) -> bool {
        self.extensions.iter().any(|known| known == extension)
    }

    /// Returns the lines of the settings that the person has left to baton.
    pub fn applicable_defaults(&self, settings: &[NginxDefault]) -> Vec<&'static str> {
        settings
            .iter()
            .filter(|setting| !self.has(setting.overridden_by))
            .map(|setting| setting.lines)
            .collect()
    }

    /// Returns the limits for the head of a request that the person has left to baton.
    pub fn request_header_defaults(&self) -> Vec<&'static str> {
        self.applicable_defaults(&REQUEST_HEADER_DEFAULTS)
    }
}

/// Returns whether a file has a directive outside of its blocks.
pub fn has_top_level(text: &str, directive: &'static str) -> bool {
    syntax::parse(&vec![(PathBuf::from(MAIN_CONFIG), text.to_owned())])
        .children_named(directive)
        .next()
        .is_some()
}

/// Returns a main text with the files that it includes. A file that cannot be read counts as empty, and nginx will name it.
fn with_included(main: String) -> ConfigFiles {
    let mut texts = vec![(PathBuf::from(MAIN_CONFIG), main)];
    let mut at = 0;
    while let Some(file) = texts.get(at).cloned() {
        let alone = vec![file];
        let config = syntax::parse(&alone);
        let includes = config.descendants().into_iter().filter(|line| line.word(0) == "include");
        for path in includes.flat_map(included_files) {
            if texts.len() < FILES_MAX && texts.iter().all(|(known, _)| *known != path) {
                let text = binary::read(&path).ok().flatten().unwrap_or_default();
                texts.push((path, text));
            }
        }
        at += 1;
    }
    texts
}

/// Returns the files that an `include` names.
fn included_files(include: &Directive<'_>) -> Vec<PathBuf> {
    let pattern = Path::new(MAIN_CONFIG).with_file_name("").join(include.word(1));
    let Ok(glob) = globset::Glob::new(&pattern.to_string_lossy()) else { return Vec::new() };
    let (glob, entries) = (glob.compile_matcher(), fs::read_dir(pattern.with_file_name("")));
    let paths = entries.into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files = Vec::from_iter(paths.filter(|path| glob.is_match(path) && path.is_file()));
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn included_file_overrides_a_default_but_another_location_does_not() {
        let directory = tempfile::tempdir().unwrap();
        let snippet = directory.path().join("limits");
        fs::write(&snippet, "client_max_body_size 1g;").unwrap();
        let lines = format!(
            "include {};\nlocation /a {{ underscores_in_headers off; }}",
            snippet.display()
        );
        fs::write(directory.path().join("own.conf"), lines).unwrap();
        let custom = CustomDirectives::read(directory.path());
        assert!(
            custom.has_in_site(&["client_max_body_size"])
                && !custom.has_in_site(&["underscores_in_headers"])
        );
        assert!(custom.applicable_defaults(&[BODY_LIMIT]).is_empty());
    }
}
