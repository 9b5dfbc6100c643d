//! Repositories with several applications, each with its own `baton.toml`. One whose `[build]` has a `root` is built from there.

use std::path::{Path, PathBuf};

use baton_base::id::{GroupName, ServiceName};
use ignore::WalkBuilder;

use super::Source;
use super::definition::needs_build;
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_files::runnable::{SERVICE_FILE, service_file};
use baton_files::walk::HISTORY;

/// Depth at which a `baton.toml` is looked for.
const DEPTH_MAX: usize = 5;

/// Files of which the top of a workspace has one.
const TOPS: [&str; 6] =
    [HISTORY, "package.json", "pyproject.toml", "go.work", "Cargo.toml", "pom.xml"];

/// Returns the directory at which the project of a directory begins, and the way back from there.
///
/// # Errors
/// `build.root` leads out of the repository. A cloned project must not send a person's other files to a server.
pub(crate) fn root_of(source: &Source) -> Result<(PathBuf, PathBuf), Failed> {
    let levels = service_file(&source.path).ok().and_then(|it| it.build).map_or(0, |it| it.root);
    let leaves_repository =
        source.path.ancestors().take(levels).any(|it| it.join(HISTORY).exists());
    let root = source
        .path
        .ancestors()
        .nth(levels)
        .filter(|root| levels == 0 || TOPS.iter().any(|it| root.join(it).exists()));
    let root = root.filter(|_| !leaves_repository).ok_or_else(|| {
        Failed::refused(format!(
            "build.root in the baton.toml of {} is not the top of its workspace or its repository",
            source.path.display()
        ))
    })?;
    Ok((root.to_owned(), source.path.strip_prefix(root).map_err(Failed::error)?.to_owned()))
}

/// Returns the directories below the top of a commit that have a `baton.toml`, each with its service, and the faults of such files.
fn members(top: &Path) -> (Vec<(PathBuf, ServiceName)>, Vec<String>) {
    let mut walk = WalkBuilder::new(top);
    walk.standard_filters(false)
        .hidden(true)
        .max_depth(Some(DEPTH_MAX))
        .sort_by_file_name(Ord::cmp);
    let files =
        walk.build().flatten().filter(|it| it.depth() > 1 && it.file_name() == SERVICE_FILE);
    let (mut found, mut faults) = (Vec::new(), Vec::new());
    for directory in files.filter_map(|it| Some(it.path().parent()?.to_owned())) {
        match service_file(&directory) {
            Ok(file) => found.extend(file.service.map(|it| (directory, it))),
            Err(error) => {
                faults.push(error.to_string().replace(&format!("{}/", top.display()), ""))
            }
        }
    }
    (found, faults)
}

/// Returns whether a deployment of these files may run a build.
pub fn may_build(source: &Source) -> bool {
    needs_build(source).unwrap_or_default()
        || (source.is_commit && !source.path.join(SERVICE_FILE).exists())
}

/// Narrows a commit to the application of a group: the one of the `service`, else that of the group's
/// present release, else the one that is named like the group or the only one.
///
/// # Errors
/// The commit has several applications, and nothing tells which is meant.
pub async fn choose(
    caller: &Caller,
    source: &mut Source,
    group: &GroupName,
    service: Option<&ServiceName>,
) -> Result<(), Failed> {
    if !source.is_commit {
        return Ok(());
    }
    let present = caller.client.status().await?.group(group).and_then(|it| it.service.clone());
    let wanted = service.map(ToString::to_string).or(present.clone());
    let own = service_file(&source.path).ok().filter(|_| source.path.join(SERVICE_FILE).exists());
    if own.as_ref().is_some_and(|it| {
        it.service.as_ref().is_none_or(|it| wanted.as_ref().is_none_or(|name| name == it.as_str()))
    }) {
        return Ok(());
    }
    let (all, faults) = members(&source.path);
    let named = Vec::from_iter(
        all.iter().filter(|(_, it)| it.as_str() == wanted.as_deref().unwrap_or(group.as_str())),
    );
    let names = || Vec::from_iter(all.iter().map(|(_, it)| it.as_str())).join(", ");
    let has_top = source.path.join(SERVICE_FILE).symlink_metadata().is_ok();
    let directory = match (named.as_slice(), all.as_slice()) {
        ([(directory, _)], _) if wanted.is_some() || !has_top => directory,
        _ if has_top => return Ok(()),
        _ if !faults.is_empty() => {
            return Err(Failed::refused(faults.join("\n")));
        }
        // The top gets the file of the last release.
        (_, []) => return Ok(()),
        ([], _) if present.is_some() => {
            let (wanted, names) = (wanted.unwrap_or_default(), names());
            caller.console.warn(&format!("warning: this repository has the services {names}, and not {wanted}, so its top is deployed"));
            return Ok(());
        }
        (_, [(directory, _)]) if wanted.is_none() => directory,
        _ => {
            let names = names();
            return Err(Failed::refused(format!(
                "this repository has the services {names}. To name the one of {group}: baton group set {group} --service SERVICE"
            )));
        }
    };
    let inside = directory.strip_prefix(&source.path).map_err(Failed::error)?.join(SERVICE_FILE);
    caller.tell(|| format!("using {}", inside.display()));
    let levels = service_file(directory).map_err(Failed::refused)?.build.map_or(0, |it| it.root);
    let root = directory.ancestors().nth(levels).filter(|it| it.starts_with(&source.path));
    let root = root
        .ok_or_else(|| {
            Failed::refused(format!(
                "build.root in {} leads out of the repository",
                inside.display()
            ))
        })?
        .to_owned();
    std::fs::rename(directory.join(SERVICE_FILE), root.join(SERVICE_FILE))
        .map_err(Failed::error)?;
    source.path = root;
    Ok(())
}
