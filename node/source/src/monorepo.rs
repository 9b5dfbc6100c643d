//! Selects one application (a member) in a repository that has several, each with its own
//! `baton.toml`.
//!
//! If the member's `[build]` has a `root`, the build runs from that ancestor directory.

use std::path::{Path, PathBuf};

use baton_base::id::{GroupName, ServiceName};
use ignore::WalkBuilder;

use super::ReleaseSource;
use super::definition::needs_build;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_files::exclusions::GIT_DIR;
use baton_files::runnable::{SERVICE_FILE, load_service_file};

/// Depth limit of the search for `baton.toml` files.
const DEPTH_MAX: usize = 5;

/// The root of a workspace has at least one of these entries.
const WORKSPACE_MARKERS: [&str; 6] =
    [GIT_DIR, "package.json", "pyproject.toml", "go.work", "Cargo.toml", "pom.xml"];

/// Returns the root directory of the build, and the source's path relative to it.
///
/// # Errors
/// `build.root` points outside the repository. A cloned project must not be able to send the user's
/// other files to a server.
pub(crate) fn build_root(source: &ReleaseSource) -> Result<(PathBuf, PathBuf), CommandError> {
    let levels_up = load_service_file(&source.path)
        .ok()
        .and_then(|it| it.build)
        .map_or(0, |it| it.levels_to_root);
    let leaves_repository =
        source.path.ancestors().take(levels_up).any(|it| it.join(GIT_DIR).exists());
    let root =
        source.path.ancestors().nth(levels_up).filter(|root| {
            levels_up == 0 || WORKSPACE_MARKERS.iter().any(|it| root.join(it).exists())
        });
    let root = root.filter(|_| !leaves_repository).ok_or_else(|| {
        CommandError::refused(format!(
            "build.root in the baton.toml of {} is not the top of its workspace or its repository",
            source.path.display()
        ))
    })?;
    Ok((root.to_owned(), source.path.strip_prefix(root).map_err(CommandError::error)?.to_owned()))
}

/// Returns each subdirectory that has a `baton.toml`, with its service, and the errors of the files
/// that are invalid.
fn find_members(repository_root: &Path) -> (Vec<(PathBuf, ServiceName)>, Vec<String>) {
    let mut walk = WalkBuilder::new(repository_root);
    walk.standard_filters(false)
        .hidden(true)
        .max_depth(Some(DEPTH_MAX))
        .sort_by_file_name(Ord::cmp);
    let files = walk
        .build()
        .flatten()
        .filter(|entry| entry.depth() > 1 && entry.file_name() == SERVICE_FILE);
    let (mut members, mut errors) = (Vec::new(), Vec::new());
    for directory in files.filter_map(|it| Some(it.path().parent()?.to_owned())) {
        match load_service_file(&directory) {
            Ok(file) => members.extend(file.service.map(|it| (directory, it))),
            Err(error) => errors
                .push(error.to_string().replace(&format!("{}/", repository_root.display()), "")),
        }
    }
    (members, errors)
}

/// Returns whether a repository has a `baton.toml` below its root.
pub(crate) fn has_members(repository_root: &Path) -> bool {
    let (members, errors) = find_members(repository_root);
    !members.is_empty() || !errors.is_empty()
}

/// Returns whether a deployment of these files may run a build.
pub fn may_build(source: &ReleaseSource) -> bool {
    needs_build(source).unwrap_or_default()
        || (source.is_commit && !source.path.join(SERVICE_FILE).exists())
}

/// Narrows a commit to the application that a group runs. That is, in order of preference:
/// - the application of `service`
/// - the application of the group's current release
/// - the application that has the group's name, or the only one
///
/// # Errors
/// The commit has several applications, and none of these rules selects one.
pub async fn select_member(
    context: &ClientContext,
    source: &mut ReleaseSource,
    group: &GroupName,
    service: Option<&ServiceName>,
) -> Result<(), CommandError> {
    if !source.is_commit {
        return Ok(());
    }
    let current_service =
        context.client.status().await?.group(group).and_then(|it| it.service.clone());
    let desired_service = service.map(ToString::to_string).or(current_service.clone());
    let root_file =
        load_service_file(&source.path).ok().filter(|_| source.path.join(SERVICE_FILE).exists());
    // Keep the root if its `baton.toml` does not name a different service than the desired one.
    if root_file.as_ref().is_some_and(|file| {
        file.service.as_ref().is_none_or(|declared| {
            desired_service.as_ref().is_none_or(|name| name == declared.as_str())
        })
    }) {
        return Ok(());
    }
    let (members, errors) = find_members(&source.path);
    let matching_members = Vec::from_iter(members.iter().filter(|(_, member_service)| {
        member_service.as_str() == desired_service.as_deref().unwrap_or(group.as_str())
    }));
    let names = || Vec::from_iter(members.iter().map(|(_, it)| it.as_str())).join(", ");
    let has_root_file = source.path.join(SERVICE_FILE).symlink_metadata().is_ok();
    let directory = match (matching_members.as_slice(), members.as_slice()) {
        ([(directory, _)], _) if desired_service.is_some() || !has_root_file => directory,
        _ if has_root_file => return Ok(()),
        _ if !errors.is_empty() => {
            return Err(CommandError::refused(errors.join("\n")));
        }
        // No `baton.toml` anywhere: the root later gets the file of the previous release.
        (_, []) => return Ok(()),
        ([], _) if current_service.is_some() => {
            let (desired_service, names) = (desired_service.unwrap_or_default(), names());
            return Err(CommandError::refused(format!(
                "this repository has the services {names}, and not {desired_service}. If its top is {desired_service}, add a baton.toml there. \
                 To change the service of {group}: {}",
                suggest(Fix::set_group(group).option("--service", "SERVICE"))
            )));
        }
        (_, [(directory, _)]) if desired_service.is_none() => directory,
        _ => {
            let names = names();
            return Err(CommandError::refused(format!(
                "this repository has the services {names}. To name the one of {group}: {}",
                suggest(Fix::set_group(group).option("--service", "SERVICE"))
            )));
        }
    };
    let definition_path =
        directory.strip_prefix(&source.path).map_err(CommandError::error)?.join(SERVICE_FILE);
    context.print_progress(|| format!("using {}", definition_path.display()));
    let levels_up = load_service_file(directory)
        .map_err(CommandError::refused)?
        .build
        .map_or(0, |it| it.levels_to_root);
    let root = directory.ancestors().nth(levels_up).filter(|it| it.starts_with(&source.path));
    let root = root
        .ok_or_else(|| {
            CommandError::refused(format!(
                "build.root in {} leads out of the repository",
                definition_path.display()
            ))
        })?
        .to_owned();
    std::fs::rename(directory.join(SERVICE_FILE), root.join(SERVICE_FILE))
        .map_err(CommandError::error)?;
    source.path = root;
    Ok(())
}
