//! Finds files that look private, such as keys, and that a release would publish on its
//! site.
//!
//! A path is "closed" if the site refuses to serve it.

use std::path::{Path, PathBuf};

use super::LocalGroup;
use baton_api::fix::Fix;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::shell::suggest;
use baton_files::paths::current_link;
use baton_files::runnable::SERVICE_FILE;
use baton_host::nginx::binary;
use baton_host::site::{self, SiteEdition, SiteKind};
use baton_source::contents::summarize_paths;
use baton_source::{definition, htaccess};
use baton_spec::site::{SiteRules, blocks, matches_glob};

/// Names of files that are seldom meant for the public, besides those that a PHP site closes by
/// itself.
const PRIVATE_PATTERNS: [&str; 11] = [
    "*.key",
    "*.p12",
    "*.pfx",
    "*.ppk",
    "id_rsa*",
    "id_ed25519*",
    "*secret*.*ml",
    "*secret*.json",
    "*credentials*.json",
    "db.y*ml",
    "database.y*ml",
];

/// Files of a release, with the rules by which a site serves them.
struct ServedFiles<'a> {
    directory: &'a Path,
    rules: &'a SiteRules,
    kind: SiteKind,
}

impl ServedFiles<'_> {
    /// Returns the directory that the site serves.
    fn root(&self) -> &str {
        let has_index = |root: &&str| {
            self.kind == SiteKind::Php && self.directory.join(root).join("index.php").is_file()
        };
        self.rules
            .root
            .as_deref()
            .or_else(|| site::PHP_ROOTS.into_iter().find(has_index))
            .unwrap_or_default()
    }

    /// Returns an entry of `closed` that matches no file, but would match a public file if it were
    /// relative to the site's root.
    fn misplaced_entry(&self, files: &[PathBuf]) -> Option<&String> {
        let covers = |entry: &str, path: &Path| blocks(entry, &path.to_string_lossy());
        self.rules.closed.iter().find(|entry| {
            let public_files = files.iter().filter(|path| self.is_public(path));
            let mut relative_paths =
                public_files.filter_map(|path| path.strip_prefix(self.root()).ok());
            !files.iter().any(|path| covers(entry, path))
                && relative_paths.any(|path| covers(entry, path))
        })
    }

    fn is_public(&self, path: &Path) -> bool {
        let Ok(relative_path) = path.strip_prefix(self.root()) else { return false };
        let (path_text, name) =
            (path.to_string_lossy(), path.file_name().unwrap_or_default().to_string_lossy());
        let is_hidden = relative_path
            .iter()
            .any(|name| name != ".well-known" && name.as_encoded_bytes().starts_with(b"."));
        let is_closed_by_site = self.kind == SiteKind::Php
            && site::DENIED_FILES.iter().any(|pattern| matches_glob(pattern, &name));
        !is_hidden
            && !is_closed_by_site
            && path != Path::new(SERVICE_FILE)
            && !self.rules.closed.iter().any(|entry| blocks(entry, &path_text))
    }
}

/// Returns whether a file looks private by its name. A static site would send a script as text.
fn looks_private(path: &Path, kind: SiteKind) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let script_pattern = (kind == SiteKind::Static).then_some("*.php");
    PRIVATE_PATTERNS
        .into_iter()
        .chain(site::DENIED_FILES)
        .chain(script_pattern)
        .any(|pattern| matches_glob(pattern, &name))
}

/// Finds private-looking files that become public with this release, and paths that the project means
/// to close in a way that has no effect.
pub(super) fn check(local: &LocalGroup<'_>, directory: &Path, files: &[PathBuf]) -> Vec<Problem> {
    let (group, mut problems) = (&local.name, Vec::new());
    let Some(kind) = local.config.site else { return problems };
    let blocker = |topic: &str, text: String| {
        let problem = ProblemKind::PublicFiles.blocker(text).with_topic(topic);
        problem.unless_intended(local.plan.intentions(), "if that is meant to be public")
    };
    let rules = definition::spec_of(directory).map(|spec| spec.site).unwrap_or_default();
    let new_site = ServedFiles { directory, rules: &rules, kind };
    let current_directory = current_link(local.data_dir, group);
    let old_rules =
        definition::current_spec(local.data_dir, group).map(|spec| spec.site).unwrap_or_default();
    let current_site = ServedFiles { directory: &current_directory, rules: &old_rules, kind };
    let public_files = || files.iter().filter(|path| new_site.is_public(path));
    let is_newly_public =
        |path: &&PathBuf| !(current_directory.join(path).exists() && current_site.is_public(path));
    let exposed_files = Vec::from_iter(
        public_files().filter(|path| looks_private(path, kind)).filter(is_newly_public).cloned(),
    );
    // A web server configuration of the first edition must be regenerated as well.
    let update_hint = match SiteEdition::detect(group) {
        SiteEdition::Second => String::new(),
        SiteEdition::First => {
            format!(
                ", and update the site: {}",
                suggest(Fix::create_group(group).option("--kind", kind.name()))
            )
        }
    };
    if !exposed_files.is_empty() {
        problems.push(ProblemKind::PublicFiles.with_message(format!(
            "these files become public, and look private: {}. Add them to `exclude`, or to `closed` under [files] in baton.toml{update_hint}",
            summarize_paths(&exposed_files)
        )));
    }
    if let Some(entry) = new_site.misplaced_entry(files) {
        problems.extend(blocker(entry, format!(
            "/{entry} stays public, because the paths of `closed` begin at the top of the release. Write \"{}/{entry}\"",
            new_site.root()
        )));
    }
    let snippet_files = site::snippets_directory(group).read_dir().into_iter().flatten().flatten();
    let snippets = String::from_iter(
        snippet_files.filter_map(|file| binary::read(&file.path()).ok().flatten()),
    );
    let is_unprotected = |entry: &String| {
        // A path of `persist` may have no file in the release.
        let is_served = match directory.join(entry).is_dir() {
            true => new_site.is_public(&Path::new(entry).join("file")),
            false => public_files().any(|path| blocks(entry, &path.to_string_lossy())),
        };
        // If the admin's own config snippets mention the path, assume that they protect it.
        is_served && !entry.split('/').any(|name| snippets.contains(name))
    };
    let unprotected_paths = Vec::from_iter(
        htaccess::review(directory, new_site.root(), files)
            .closed_paths
            .into_iter()
            .filter(is_unprotected)
            .map(PathBuf::from),
    );
    if !unprotected_paths.is_empty() {
        let topic = Vec::from_iter(unprotected_paths.iter().map(|it| it.display().to_string()));
        problems.extend(blocker(&topic.join(","), format!(
            "nginx ignores .htaccess, so anybody can read {}. Add them to `closed` under [files] in baton.toml{update_hint}",
            baton_api::text::list_paths(&unprotected_paths)
        )));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_public_unless_outside_root_hidden_or_closed() {
        let rules = SiteRules {
            root: Some("www".to_owned()),
            closed: vec!["www/keys".to_owned()],
            fallback: None,
        };
        let exposed = |kind, path: &str| {
            ServedFiles { directory: Path::new("/nowhere"), rules: &rules, kind }
                .is_public(Path::new(path))
                && looks_private(Path::new(path), kind)
        };
        for path in ["www/config/db.yml", "www/tls.key"] {
            assert!(exposed(SiteKind::Php, path) && exposed(SiteKind::Static, path), "{path}");
        }
        for path in ["www/dump.sql.gz", "www/contact.php"] {
            assert!(!exposed(SiteKind::Php, path) && exposed(SiteKind::Static, path), "{path}");
        }
        for path in ["tls.key", "www/keys/tls.key", "www/.ssh/id_rsa", "www/app.js"] {
            assert!(!exposed(SiteKind::Static, path), "{path}");
        }
    }
}
