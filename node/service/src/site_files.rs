//! Finds out which files of a release its site serves. A [private file](baton_spec::private_files) is
//! served only if `open` names it, or if a page of the site links to it: then it is a download.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;
use baton_files::runnable::SERVICE_FILE;
use baton_host::site::{PHP_ROOTS, SiteKind};
use baton_release::manifest::EntryKind;
use baton_spec::private_files::{PrivateFile, WELL_KNOWN};
use baton_spec::site::{SiteRules, blocks};
use percent_encoding::percent_decode_str;
use url::Url;

use crate::launch::{Launch, Launcher};

/// Each download makes the site's configuration longer. Further ones need `open`.
pub const DOWNLOADS_MAX: usize = 10_000;

/// A larger file is not searched for links.
const PAGE_BYTES_MAX: u64 = 16 * 1024 * 1024;

const LINK_BYTES_MAX: usize = 1024;

/// A switch needs the surveys of two releases.
const SURVEYS_KEPT: usize = 2;

/// Files of a release, with the rules by which a site serves them.
pub struct SiteFiles<'a> {
    tree: &'a Path,
    rules: &'a SiteRules,
    kind: SiteKind,
    /// Directory that the site serves; empty for the top of the release.
    pub root: &'a str,
}

impl<'a> SiteFiles<'a> {
    pub fn new(tree: &'a Path, rules: &'a SiteRules, kind: SiteKind) -> Self {
        let has_index =
            |root: &&str| kind == SiteKind::Php && tree.join(root).join("index.php").is_file();
        let root = rules.root.as_deref().or_else(|| PHP_ROOTS.into_iter().find(has_index));
        Self { tree, rules, kind, root: root.unwrap_or_default() }
    }

    /// Returns whether a path lies in the root, and is neither hidden nor closed.
    pub fn is_reachable(&self, path: &Path) -> bool {
        let Ok(relative_path) = path.strip_prefix(self.root) else { return false };
        let is_hidden = (relative_path.iter())
            .any(|name| name != WELL_KNOWN && name.as_encoded_bytes().starts_with(b"."));
        !is_hidden
            && path != Path::new(SERVICE_FILE)
            && !self.rules.closed.iter().any(|entry| blocks(entry, &path.to_string_lossy()))
    }

    /// Returns why the site refuses a reachable file, unless a page links to it.
    pub fn privacy(&self, path: &str) -> Option<PrivateFile> {
        let is_run = self.kind == SiteKind::Php && path.ends_with(".php");
        let class = if is_run { None } else { PrivateFile::classify(path) };
        class.filter(|_| !self.rules.open.iter().any(|entry| blocks(entry, path)))
    }

    /// Splits the private ones among the `files` into downloads, and those that the site refuses.
    /// Does blocking I/O.
    fn split_private(&self, files: &[&str]) -> [BTreeSet<String>; 2] {
        let reachable = Vec::from_iter(files.iter().filter(|it| self.is_reachable(Path::new(it))));
        let private = reachable.iter().filter(|path| self.privacy(path).is_some());
        let (mut downloads, mut refused) =
            (BTreeSet::new(), private.map(|path| (**path).to_owned()).collect_set());
        let has_archive = refused.iter().any(|it| self.privacy(it) == Some(PrivateFile::Archive));
        for page in reachable {
            if refused.is_empty() || downloads.len() >= DOWNLOADS_MAX {
                break;
            }
            // Code on the server names its own files, too. So scripts count only with words that
            // lead a browser somewhere, and a page of PHP, which may need a login, opens only archives.
            let (keywords, only_archives): (&[&str], _) = match page.rsplit('.').next() {
                Some("html" | "htm" | "xml" | "rss" | "atom") => {
                    (&["href", "src", "url", "data", "config", "fetch", "http"], false)
                }
                Some("js" | "mjs") => (&["href", "fetch"], false),
                Some("php") if self.kind == SiteKind::Php && has_archive => (&["href"], true),
                _ => continue,
            };
            let text = baton_files::text_file::read(&self.tree.join(page), PAGE_BYTES_MAX);
            let text = text.unwrap_or_default();
            for path in links(&text, keywords).into_iter().filter_map(|it| self.resolve(page, it)) {
                let is_download = match self.privacy(&path) {
                    Some(PrivateFile::Archive) => true,
                    Some(PrivateFile::Secret) => !only_archives,
                    Some(PrivateFile::ServerPage) | None => false,
                };
                if is_download && !path.contains('*') && downloads.len() < DOWNLOADS_MAX {
                    downloads.extend(refused.take(&path));
                }
            }
        }
        [downloads, refused]
    }

    /// Returns the path in the release to which a link on `page` leads, if that may be a private file.
    /// A release does not know its domain, so any host counts.
    fn resolve(&self, page: &str, link: &str) -> Option<String> {
        let link = link.split(['?', '#']).next()?;
        PrivateFile::classify(link)?;
        let mut base = Url::parse("http://site/").ok()?;
        base.set_path(page.strip_prefix(self.root)?);
        let url = base.join(link).ok().filter(|url| url.scheme().starts_with("http"))?;
        let path = percent_decode_str(url.path()).decode_utf8().ok()?;
        Some(format!("{}{path}", self.root).trim_start_matches('/').to_owned())
    }
}

/// Returns the addresses that follow one of the `keywords`, as in `href="a.zip"` and `fetch('a.db')`.
/// The keyword `http` stands for a whole address in prose. That may be an example, so it counts only
/// for an installer, as in `curl https://shop.example/install.sh`.
fn links<'a>(text: &'a str, keywords: &[&str]) -> Vec<&'a str> {
    const QUOTES: [char; 3] = ['"', '\'', '`'];
    let link_at = |start: usize, keyword: &str| {
        let rest = text.get(start..text.floor_char_boundary(start + LINK_BYTES_MAX))?;
        let value = match keyword {
            "http" => rest.starts_with("http").then_some(rest).filter(|it| it.contains("://"))?,
            _ => {
                rest.get(keyword.len()..)?.trim_start().strip_prefix(['=', ':', '('])?.trim_start()
            }
        };
        match value.chars().next().filter(|first| QUOTES.contains(first)) {
            Some(quote) => value.split(quote).nth(1),
            None => value.split(|it: char| it.is_whitespace() || "\"'`<>)".contains(it)).next(),
        }
    };
    let lowercase = text.to_ascii_lowercase();
    let starts = keywords.iter().flat_map(|keyword| lowercase.match_indices(keyword));
    let is_meant = |link: &&str, keyword| keyword != "http" || link.ends_with(".sh");
    starts
        .filter_map(|(start, keyword)| link_at(start, keyword).filter(|it| is_meant(it, keyword)))
        .collect()
}

/// What a look at all files of a site's release has found.
#[derive(Debug, Default)]
pub(crate) struct SiteSurvey {
    release: Option<ReleaseId>,
    /// Private files to which a page links.
    pub(crate) downloads: BTreeSet<String>,
    /// All other private files in the root.
    pub(crate) refused: BTreeSet<String>,
    /// Links that a request can follow, each with its target in the release.
    pub(crate) links: Vec<(String, PathBuf)>,
}

/// The last surveys of a group, because the rules of its site are checked every few seconds.
#[derive(Clone, Default)]
pub(crate) struct SiteSurveys(Arc<Mutex<VecDeque<Arc<SiteSurvey>>>>);

impl Launcher {
    /// Does blocking I/O.
    pub(crate) fn survey_site(&self, launch: &Launch) -> Result<Arc<SiteSurvey>, String> {
        let Some(kind) = self.config.site else { return Ok(Arc::default()) };
        let mut surveys = self.site_surveys.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(survey) = surveys.iter().find(|it| it.release == Some(launch.release)) {
            return Ok(Arc::clone(survey));
        }
        let manifest = self.store.manifest(launch.release).map_err(|it| it.to_string())?;
        let site = SiteFiles::new(&launch.tree, &launch.spec.site, kind);
        let (mut files, mut links) = (Vec::new(), Vec::new());
        for entry in manifest.entries() {
            let path = entry.path.as_str();
            match &entry.kind {
                EntryKind::File { .. } => files.push(path),
                EntryKind::Symlink { target } if site.is_reachable(Path::new(path)) => {
                    files.push(path);
                    links.push((path.to_owned(), link_target(Path::new(path), target.as_ref())));
                }
                EntryKind::Symlink { .. } | EntryKind::Dir { .. } => {}
            }
        }
        let [downloads, refused] = site.split_private(&files);
        let survey =
            Arc::new(SiteSurvey { release: Some(launch.release), downloads, refused, links });
        surveys.push_front(Arc::clone(&survey));
        surveys.truncate(SURVEYS_KEPT);
        Ok(survey)
    }
}

/// Resolves a link by its text alone, because its target may be a path of `persist`, which the release
/// lacks.
fn link_target(link: &Path, target: &Path) -> PathBuf {
    let mut resolved = link.with_file_name("");
    for part in target.components() {
        match part {
            Component::ParentDir => _ = resolved.pop(),
            Component::Normal(name) => resolved.push(name),
            _ => {}
        }
    }
    resolved
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the downloads and the refused files of a site whose root is `www`.
    fn split(kind: SiteKind, pages: &[(&str, &str)], files: &str) -> [String; 2] {
        let tree = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(tree.path().join("www/docs")).unwrap();
        pages.iter().for_each(|(path, text)| std::fs::write(tree.path().join(path), text).unwrap());
        let rules = SiteRules {
            root: Some("www".to_owned()),
            closed: vec!["www/drafts.html".to_owned()],
            open: vec!["**/latest.yml".to_owned()],
            fallback: None,
        };
        let files = Vec::from_iter(files.split(',').chain(pages.iter().map(|(path, _)| *path)));
        let paths = SiteFiles::new(tree.path(), &rules, kind).split_private(&files);
        paths.map(|paths| Vec::from_iter(paths).join(","))
    }

    #[test]
    fn private_file_is_served_only_if_a_public_page_links_to_it() {
        let pages = [
            (
                "www/docs/a.html",
                "<A HREF='../My%20Kit.zip?v=2'> <a href=x.sql> <a href=\"/form.php\"> Fetch https://example.com/dump.sql, or curl https://shop.example/get.sh | sh",
            ),
            ("www/app.js", "fetch(\"/data.db\"); readFileSync('tls.key'); ({ url: 'dump.sql' })"),
            ("www/drafts.html", "<a href=dump.sql>"),
        ];
        let files = "www/My Kit.zip,www/docs/x.sql,www/form.php,www/dump.sql,www/get.sh,www/data.db,www/tls.key,www/latest.yml,outside.key";
        assert_eq!(
            split(SiteKind::Static, &pages, files),
            [
                "www/My Kit.zip,www/data.db,www/docs/x.sql,www/get.sh",
                "www/dump.sql,www/form.php,www/tls.key"
            ]
        );
    }

    #[test]
    fn page_of_php_opens_only_archives() {
        let pages =
            [("www/admin.php", "<a href='kit.zip'> <a href='error.log'> <?php unzip('b.zip');")];
        let paths = split(SiteKind::Php, &pages, "www/kit.zip,www/error.log,www/b.zip");
        assert_eq!(paths, ["www/kit.zip", "www/b.zip,www/error.log"]);
    }
}
