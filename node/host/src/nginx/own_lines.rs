//! A person's own lines for a site that baton writes, and the defaults that give way to them.
//!
//! nginx refuses a setting that one block has twice, and lets an inner block override an outer one. So baton puts its defaults into
//! blocks that no file of a person reaches, and leaves out each default that the person has set further out.

use std::fs;
use std::path::{Path, PathBuf};

use super::syntax::{self, Directive, Texts};
use super::{is_batons, program};

const MAIN: &str = "/etc/nginx/nginx.conf";

/// Files that are read for one block, with those that they include.
const FILES_MAX: usize = 1000;

/// Block in which a line stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The block `http`, which all sites inherit.
    Http,
    /// The site's block `server`.
    Server,
    /// The location that leads to the service.
    Location,
}

/// Lines that nginx gets unless a person has set one of the named directives.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Directives of a person to which the lines give way.
    pub yields_to: &'static [&'static str],
    /// The lines.
    pub lines: &'static str,
}

/// Limits for the head of a request. nginx takes them only in the block `server`.
const REQUEST_HEAD: [Setting; 2] = [
    Setting {
        yields_to: &["large_client_header_buffers"],
        lines: "large_client_header_buffers 4 64k;",
    },
    Setting { yields_to: &["underscores_in_headers"], lines: "underscores_in_headers on;" },
];

/// Limit for a request's body.
pub const BODY_LIMIT: Setting =
    Setting { yields_to: &["client_max_body_size"], lines: "client_max_body_size 100m;" };

/// Directives of a person, each with its place, its name and its first value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnLines {
    lines: Vec<(Place, String, String)>,
    /// Endings of the files whose media type the block `http` knows.
    endings: Vec<String>,
    /// Whether the location has a line that holds only in that very block.
    binds_location: bool,
}

impl OwnLines {
    /// Reads the block `http`, and the files `*.conf` and `*.location` of a directory. That also works while nginx refuses them. Blocks.
    pub fn read(directory: &Path) -> Self {
        let of = |pattern: PathBuf| with_included(format!("include {};", pattern.display()));
        let main = program::read(Path::new(MAIN)).ok().flatten().unwrap_or_default();
        Self::of(
            &with_included(main),
            &of(directory.join("*.conf")),
            &of(directory.join("*.location")),
        )
    }

    /// Returns the lines of the whole configuration, of the site and of its location.
    pub fn of(main: &Texts, server: &Texts, location: &Texts) -> Self {
        let [main, server, location] = [main, server, location].map(syntax::read);
        let blocks = main.all("http").map(|http| (Place::Http, http));
        let is_step =
            |line: &Directive<'_>| ["return", "set", "rewrite", "break"].contains(&line.word(0));
        let has_settings = |condition: &Directive<'_>| !condition.block.iter().all(is_step);
        let binds_location =
            location.all("if").any(has_settings) || location.all("try_files").next().is_some();
        let mut own = Self { binds_location, ..Self::default() };
        for (place, block) in blocks.chain([(Place::Server, &server), (Place::Location, &location)])
        {
            let lines = block.block.iter().filter(|line| !is_batons(line.file));
            own.lines.extend(
                lines.map(|line| (place, line.word(0).to_owned(), line.word(1).to_owned())),
            );
            let types = block.all("types").flat_map(|types| &types.block);
            own.endings.extend(
                types.flat_map(|line| line.words.iter().skip(1)).map(|ending| (*ending).to_owned()),
            );
        }
        own
    }

    /// Returns whether one of these directives holds for the site.
    pub fn has(&self, names: &[&str]) -> bool {
        self.lines.iter().any(|(_, name, _)| names.contains(&name.as_str()))
    }

    /// Like [`Self::has`], without the block `http`.
    pub fn has_in_site(&self, names: &[&str]) -> bool {
        self.lines
            .iter()
            .any(|(place, name, _)| *place != Place::Http && names.contains(&name.as_str()))
    }

    /// Returns whether a block has a directive such as `add_header` for this header.
    pub fn has_header(&self, place: Place, directive: &str, header: &str) -> bool {
        self.lines.iter().any(|line| {
            line.0 == place && line.1 == directive && line.2.eq_ignore_ascii_case(header)
        })
    }

    /// Returns whether the location has a line that no inner location inherits, such as `add_header` in an `if`.
    pub fn binds_location(&self) -> bool {
        self.binds_location
    }

    /// Returns whether nginx knows the media type of files with this ending.
    pub fn knows_ending(&self, ending: &str) -> bool {
        self.endings.iter().any(|known| known == ending)
    }

    /// Returns the lines of the settings that the person has left to baton.
    pub fn remaining(&self, settings: &[Setting]) -> Vec<&'static str> {
        settings
            .iter()
            .filter(|setting| !self.has(setting.yields_to))
            .map(|setting| setting.lines)
            .collect()
    }

    /// Returns the limits for the head of a request that the person has left to baton.
    pub fn request_head(&self) -> Vec<&'static str> {
        self.remaining(&REQUEST_HEAD)
    }
}

/// Returns whether a file has a directive outside of its blocks.
pub fn sets(text: &str, directive: &'static str) -> bool {
    syntax::read(&vec![(PathBuf::from(MAIN), text.to_owned())]).all(directive).next().is_some()
}

/// Returns a main text with the files that it includes. A file that cannot be read counts as empty, and nginx will name it.
fn with_included(main: String) -> Texts {
    let mut texts = vec![(PathBuf::from(MAIN), main)];
    let mut at = 0;
    while let Some(file) = texts.get(at).cloned() {
        let alone = vec![file];
        let config = syntax::read(&alone);
        let includes = config.below().into_iter().filter(|line| line.word(0) == "include");
        for path in includes.flat_map(candidates) {
            if texts.len() < FILES_MAX && texts.iter().all(|(known, _)| *known != path) {
                let text = program::read(&path).ok().flatten().unwrap_or_default();
                texts.push((path, text));
            }
        }
        at += 1;
    }
    texts
}

/// Returns the files that an `include` names.
fn candidates(include: &Directive<'_>) -> Vec<PathBuf> {
    let pattern = Path::new(MAIN).with_file_name("").join(include.word(1));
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
    fn a_default_gives_way_to_a_line_in_an_included_file_and_not_to_one_in_another_location() {
        let directory = tempfile::tempdir().unwrap();
        let snippet = directory.path().join("limits");
        fs::write(&snippet, "client_max_body_size 1g;").unwrap();
        let lines = format!(
            "include {};\nlocation /a {{ underscores_in_headers off; }}",
            snippet.display()
        );
        fs::write(directory.path().join("own.conf"), lines).unwrap();
        let own = OwnLines::read(directory.path());
        assert!(
            own.has_in_site(&["client_max_body_size"])
                && !own.has_in_site(&["underscores_in_headers"])
        );
        assert!(own.remaining(&[BODY_LIMIT]).is_empty());
    }
}
