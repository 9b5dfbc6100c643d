//! Finds the nginx directives that the admin has set for a site, so that baton can omit the
//! defaults they override.
//!
//! nginx rejects a directive that occurs twice in one block, and lets an inner block override an
//! outer one. baton therefore puts its defaults into blocks that include none of the admin's files,
//! and omits each default that the admin has set in an outer block.

use std::fs;
use std::path::{Path, PathBuf};

use super::syntax::{self, ConfigFiles, Directive};
use super::{binary, is_managed};

const MAIN_CONFIG: &str = "/etc/nginx/nginx.conf";

/// Limit on the files that are read for one block, counting included files.
const FILES_MAX: usize = 1000;

/// The kind of block that contains a directive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NginxContext {
    /// The `http` block, which all sites inherit.
    Http,
    /// The site's `server` block.
    Server,
    /// The `location` block that leads to the service.
    Location,
}

/// Default directives, which apply unless the admin has set one of `overridden_by`.
#[derive(Clone, Copy, Debug)]
pub struct NginxDefault {
    pub overridden_by: &'static [&'static str],
    pub lines: &'static str,
}

/// Defaults for request headers. nginx accepts them only in the `server` block.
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

pub const BODY_LIMIT: NginxDefault = NginxDefault {
    overridden_by: &["client_max_body_size"],
    lines: super::upload_limit::DIRECTIVE,
};

/// The directives that the admin has set for a site.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CustomDirectives {
    /// The context, name and first argument of each directive.
    directives: Vec<(NginxContext, String, String)>,
    /// File extensions for which the `http` block defines a media type.
    extensions: Vec<String>,
    /// Whether the location has a directive that nested locations do not inherit.
    has_uninherited_directive: bool,
}

impl CustomDirectives {
    /// Reads the `http` block, and the files `*.conf` and `*.location` in a directory. This works
    /// even if nginx rejects those files. Does blocking I/O.
    pub fn read(directory: &Path) -> Self {
        let read_matching =
            |pattern: PathBuf| with_included_files(format!("include {};", pattern.display()));
        let main = binary::read(Path::new(MAIN_CONFIG)).ok().flatten().unwrap_or_default();
        Self::parse(
            &with_included_files(main),
            &read_matching(directory.join("*.conf")),
            &read_matching(directory.join("*.location")),
        )
    }

    /// Collects the directives from the main configuration, and from the snippets for the site and
    /// for its location.
    pub fn parse(main: &ConfigFiles, server: &ConfigFiles, location: &ConfigFiles) -> Self {
        let [main, server, location] = [main, server, location].map(syntax::parse);
        let blocks = main.children_named("http").map(|http| (NginxContext::Http, http));
        let is_rewrite_directive =
            |line: &Directive<'_>| ["return", "set", "rewrite", "break"].contains(&line.word(0));
        let has_settings =
            |condition: &Directive<'_>| !condition.block.iter().all(is_rewrite_directive);
        let has_uninherited_directive = location.children_named("if").any(has_settings)
            || location.children_named("try_files").next().is_some();
        let mut custom = Self { has_uninherited_directive, ..Self::default() };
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

    /// Returns whether any of these directives is set for the site.
    pub fn has_any(&self, names: &[&str]) -> bool {
        self.directives.iter().any(|(_, name, _)| names.contains(&name.as_str()))
    }

    /// Like [`Self::has_any`], but ignores the `http` block.
    pub fn has_any_in_site(&self, names: &[&str]) -> bool {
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

    /// Returns whether the location has a directive that nested locations do not inherit, such as
    /// `add_header` inside an `if`.
    pub fn has_uninherited_directive(&self) -> bool {
        self.has_uninherited_directive
    }

    /// Returns whether nginx knows the media type for this file extension.
    pub fn knows_extension(&self, extension: &str) -> bool {
        self.extensions.iter().any(|known| known == extension)
    }

    /// Returns the directives of the defaults that the admin has not overridden.
    pub fn applicable_defaults(&self, defaults: &[NginxDefault]) -> Vec<&'static str> {
        defaults
            .iter()
            .filter(|default| !self.has_any(default.overridden_by))
            .map(|default| default.lines)
            .collect()
    }

    /// Returns the defaults for request headers that the admin has not overridden.
    pub fn request_header_defaults(&self) -> Vec<&'static str> {
        self.applicable_defaults(&REQUEST_HEADER_DEFAULTS)
    }
}

/// Returns whether a config text has this directive at its top level.
pub fn has_top_level(text: &str, directive: &'static str) -> bool {
    syntax::parse(&vec![(PathBuf::from(MAIN_CONFIG), text.to_owned())])
        .children_named(directive)
        .next()
        .is_some()
}

/// Returns the main config text, followed by all files that it includes. An unreadable file counts
/// as empty, because nginx will report it.
fn with_included_files(main: String) -> ConfigFiles {
    let mut config_files = vec![(PathBuf::from(MAIN_CONFIG), main)];
    let mut file_index = 0;
    while let Some(file) = config_files.get(file_index).cloned() {
        let single_file = vec![file];
        let config = syntax::parse(&single_file);
        let includes = config.descendants().into_iter().filter(|line| line.word(0) == "include");
        for path in includes.flat_map(included_files) {
            if config_files.len() < FILES_MAX
                && config_files.iter().all(|(known_path, _)| *known_path != path)
            {
                let text = binary::read(&path).ok().flatten().unwrap_or_default();
                config_files.push((path, text));
            }
        }
        file_index += 1;
    }
    config_files
}

/// Returns the files that match an `include` directive.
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
            custom.has_any_in_site(&["client_max_body_size"])
                && !custom.has_any_in_site(&["underscores_in_headers"])
        );
        assert!(custom.applicable_defaults(&[BODY_LIMIT]).is_empty());
    }
}
