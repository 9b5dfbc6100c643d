//! Finds files that a project means to close, and that its site would publish. A path is "closed" if
//! the site refuses to serve it.

use std::path::{Path, PathBuf};

use super::LocalGroup;
use baton_api::fix::Fix;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::shell::suggest;
use baton_host::nginx::binary;
use baton_host::site::{self, SiteEdition};
use baton_service::site_files::SiteFiles;
use baton_source::contents::summarize_paths;
use baton_source::{definition, htaccess};
use baton_spec::site::{SiteRules, blocks};

/// Returns an entry of `closed` that matches no file, but would match a public file if it were relative
/// to the site's root.
fn misplaced_entry<'a>(
    site: &SiteFiles<'_>,
    rules: &'a SiteRules,
    files: &[PathBuf],
) -> Option<&'a String> {
    let covers = |entry: &str, path: &Path| blocks(entry, &path.to_string_lossy());
    rules.closed.iter().find(|entry| {
        let public_files = files.iter().filter(|path| is_public(site, path));
        let mut relative_paths = public_files.filter_map(|path| path.strip_prefix(site.root).ok());
        !files.iter().any(|path| covers(entry, path))
            && relative_paths.any(|path| covers(entry, path))
    })
}

fn is_public(site: &SiteFiles<'_>, path: &Path) -> bool {
    site.is_reachable(path) && site.privacy(&path.to_string_lossy()).is_none()
}

pub(super) fn check(local: &LocalGroup<'_>, directory: &Path, files: &[PathBuf]) -> Vec<Problem> {
    let (group, mut problems) = (&local.name, Vec::new());
    let Some(kind) = local.config.site else { return problems };
    let blocker = |topic: &str, text: String| {
        let problem = ProblemKind::PublicFiles.blocker(text).with_topic(topic);
        problem.unless_intended(local.plan.intentions(), "if that is meant to be public")
    };
    let rules = definition::spec_of(directory).map(|spec| spec.site).unwrap_or_default();
    let new_site = SiteFiles::new(directory, &rules, kind);
    let public_files = || files.iter().filter(|path| is_public(&new_site, path));
    let update = suggest(Fix::create_group(group).option("--kind", kind.name()));
    let site_text = binary::read(&site::nginx_file(group)).ok().flatten().unwrap_or_default();
    let mut update_hint = String::new();
    if SiteEdition::of_text(group, &site_text) == SiteEdition::First {
        update_hint = format!(", and update the site: {update}");
        let is_private =
            |path: &&PathBuf| new_site.is_reachable(path) && !is_public(&new_site, path);
        let private_files = Vec::from_iter(files.iter().filter(is_private).cloned());
        problems.extend(
            (!private_files.is_empty())
                .then(|| {
                    format!(
                        "the site in nginx is too old to refuse {}. To update it: {update}",
                        summarize_paths(&private_files)
                    )
                })
                .and_then(|text| blocker("own-site", text)),
        );
    } else if !rules.open.is_empty() && site::has_own_list_of_private_files(&site_text) {
        problems.extend(blocker(
            "open",
            format!("the site in nginx is too old to follow `open`. To update it: {update}"),
        ));
    }
    if let Some(entry) = misplaced_entry(&new_site, &rules, files) {
        problems.extend(blocker(entry, format!(
            "/{entry} stays public, because the paths of `closed` begin at the top of the release. Write \"{}/{entry}\"",
            new_site.root
        )));
    }
    let snippet_files = site::snippets_directory(group).read_dir().into_iter().flatten().flatten();
    let snippets = String::from_iter(
        snippet_files.filter_map(|file| binary::read(&file.path()).ok().flatten()),
    );
    let is_unprotected = |entry: &String| {
        // A path of `persist` may have no file in the release.
        let is_served = match directory.join(entry).is_dir() {
            true => is_public(&new_site, &Path::new(entry).join("file")),
            false => public_files().any(|path| blocks(entry, &path.to_string_lossy())),
        };
        // If the admin's own config snippets mention the path, assume that they protect it.
        is_served && !entry.split('/').any(|name| snippets.contains(name))
    };
    let unprotected_paths = Vec::from_iter(
        htaccess::review(directory, new_site.root, files)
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
