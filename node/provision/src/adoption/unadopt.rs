//! `baton unadopt`: returns an adopted service to its original unit and directory.
//!
//! While baton manages a directory, it links to *views*, which show the files of a release. Here it
//! becomes a plain directory again. That also applies to a group whose releases are only files.

use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_base::id::GroupName;

use super::{leave, load_config, restart_here};
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_files::paths::current_link;
use baton_files::runnable::SERVICE_FILE;
use baton_host::config::{GroupConfig, UnitConfig, edit};
use baton_host::store::release_of_tree;
use baton_service::adopted::{AdoptionRecord, WORKERS_LINK, changes, files};
use baton_service::directory::{DeployNotes, GroupDirectory, persist};
use baton_service::kind::ServiceKind;
use baton_service::removal;
use baton_service::supervisor::files::reload;
use baton_service::systemd::{Systemd, drop_in, unit_file};
use baton_service::unadopt_marker::UnadoptMarker;
use baton_source::definition;

/// How long the views are kept after the link to them is gone.
const VIEW_REMOVAL_DELAY: Duration = Duration::from_secs(2);

/// Ends the adoption on this server. With `allow_last_server`, the service restarts even if the
/// group has no other server left.
pub async fn run(
    context: &ClientContext,
    group: &GroupName,
    allow_last_server: bool,
    config_file: &Path,
) -> CommandResult {
    let config = load_config(config_file)?;
    let state_dir = config.run_dir.join(group.as_str());
    let current_path = current_link(&config.data_dir, group);
    let shows_files = |settings: &&GroupConfig| {
        let is_link =
            GroupDirectory::new(&settings.unit.directory, &settings.unit.persist).shows_files();
        !settings.unit.is_adopted()
            && current_path.exists()
            && (is_link || UnadoptMarker::exists(&state_dir))
    };
    if config.groups.get(group).is_some_and(|settings| settings.converted.is_some()) {
        return Err(CommandError::refused(format!(
            "{group} runs in baton's own units. First return to yours: {}",
            suggest(Fix::convert(group).flag("--back"))
        )));
    }
    let is_adopted = config.groups.get(group).is_some_and(|settings| settings.unit.is_adopted());
    if is_adopted && current_path.exists() && crate::conversion::has_begun(group) {
        return Err(CommandError::refused(format!(
            "an interrupted conversion of {group} may have disabled your units. First restore them: {}",
            suggest(Fix::convert(group).flag("--back"))
        )));
    }
    if config.groups.get(group).is_some_and(|it| it.site.is_some()) {
        return Err(CommandError::refused(format!(
            "baton has set up this site itself, so there is nothing to give back. To end it: {}",
            suggest(Fix::remove_group(group))
        )));
    }
    if let Some(settings) = config.groups.get(group).filter(shows_files) {
        return give_directory_back(
            context,
            (group, settings),
            config_file,
            &current_path,
            &state_dir,
        )
        .await;
    }
    let settings =
        config.groups.get(group).filter(|settings| match ServiceKind::under_systemd(settings) {
            ServiceKind::Adopted | ServiceKind::Container => true,
            ServiceKind::Shim | ServiceKind::Process | ServiceKind::Files(_) => false,
        });
    let settings @ GroupConfig { unit, .. } = settings.ok_or_else(|| {
        let text = format!(
            "{} names no unit for {group}, and its release has no [files]; nothing was changed",
            config_file.display()
        );
        CommandError::refused(text)
    })?;
    if settings.second_slot.is_some() {
        return Err(CommandError::refused(format!(
            "{group} has two slots here. When `{}` shows only slot 1 for this server, remove \
             second_port from {}, run `{}`, and repeat this command. `baton restart` changes the slot",
            suggest(Fix::show_rollout(group)),
            config_file.display(),
            suggest(Fix::reload_config())
        )));
    }
    let mut held_marker = None;
    // Before the first deployment, the service runs from its own files.
    if ServiceKind::under_systemd(settings) == ServiceKind::Adopted && current_path.exists() {
        check_not_last_server(context, group, allow_last_server).await?;
        if let Some(warning) = changes::describe(
            &config,
            group,
            "The release replaces them, and they are kept beside the directory",
        ) {
            context.console.print(&format!("warning: {warning}"));
        }
        // Views at a directory that two groups have in common may be those of the other group.
        let is_shared = config
            .groups
            .iter()
            .any(|(name, other)| name != group && other.unit.directory == unit.directory);
        let directory = GroupDirectory::new(&unit.directory, &unit.persist);
        let has_views = directory.has_views()
            && (!is_shared || (settings.show_release && directory.is_taken_over()));
        let marker = UnadoptMarker::acquire(&state_dir).map_err(CommandError::error)?;
        let exit =
            give_service_back(context, group, unit, has_views, &current_path, &state_dir).await?;
        if exit != Exit::Done {
            return marker.remove().map(|()| exit).map_err(CommandError::error);
        }
        held_marker = Some(marker);
    }
    leave_group(context, group, config_file).await?;
    held_marker.map_or(Ok(()), UnadoptMarker::remove).map_err(CommandError::error)?;
    clean_up(settings, &current_path, &state_dir).await?;
    if allow_last_server {
        allow_downtime(context, group, false).await?;
    }
    context.console.print(&match settings.container {
        None => format!("{} runs without baton, from {}", unit.name, unit.directory.display()),
        Some(_) if current_path.exists() => {
            format!("the container runs without baton, in {}", unit_file::path(unit).display())
        }
        Some(_) => "the container runs without baton, as before".to_owned(),
    });
    Ok(Exit::Done)
}

async fn leave_group(
    context: &ClientContext,
    group: &GroupName,
    config_file: &Path,
) -> Result<(), CommandError> {
    let text = baton_host::config::read(config_file).map_err(CommandError::error)?;
    let text = edit::without_group(&text, group).map_err(CommandError::error)?;
    leave(context, group, config_file, &text).await
}

/// Turns the directory of a files-only release into a plain directory. Nothing restarts, so this
/// needs no permit.
async fn give_directory_back(
    context: &ClientContext,
    (group, settings): (&GroupName, &GroupConfig),
    config_file: &Path,
    current_path: &Path,
    state_dir: &Path,
) -> CommandResult {
    let status = context.client.status().await?;
    if status.group(group).and_then(|it| it.last_rollout.as_ref()).is_some_and(|it| !it.over)
        && !UnadoptMarker::exists(state_dir)
    {
        return Err(CommandError::refused(format!(
            "a rollout of {group} is under way, and would change the directory. To wait for its end: {}",
            suggest(Fix::wait_for_rollout(group))
        )));
    }
    let (unit, notes) = (&settings.unit, DeployNotes::default());
    let directory = GroupDirectory::new(&unit.directory, &unit.persist).with_notes(&notes);
    let to_command_error = interruption_error(unit, group);
    let marker = UnadoptMarker::acquire(state_dir).map_err(&to_command_error)?;
    directory.make_plain().map_err(&to_command_error)?;
    for name in &settings.reload {
        reload(name).await.map_err(|error| to_command_error(std::io::Error::other(error)))?;
    }
    let workers =
        definition::current_spec(&context.data_dir, group).map(|it| it.workers).unwrap_or_default();
    if !workers.is_empty() {
        removal::remove_units(group)
            .await
            .map_err(|error| to_command_error(std::io::Error::other(error)))?;
        let names = Vec::from_iter(workers.keys().map(|it| it.as_str())).join(", ");
        context.console.print(&format!(
            "warning: these workers have stopped, and need units of your own now: {names}"
        ));
    }
    // Requests that started in a view are still reading it.
    tokio::time::sleep(VIEW_REMOVAL_DELAY).await;
    directory
        .delete_views(&current_path.canonicalize().map_err(&to_command_error)?)
        .map_err(&to_command_error)?;
    notes.take().iter().for_each(|note| context.console.print(note));
    leave_group(context, group, config_file).await?;
    std::fs::remove_file(current_path)
        .and_then(|()| marker.remove())
        .map_err(CommandError::error)?;
    let path = unit.directory.display();
    context.console.print(&format!(
        "{path} is a plain directory, with the present release and the paths of `persist`"
    ));
    for data_path in directory.data_paths().iter().filter(|it| **it != unit.directory) {
        context
            .console
            .print(&format!("the files that made way for releases are in {}", data_path.display()));
    }
    Ok(Exit::Done)
}

fn interruption_error(
    unit: &UnitConfig,
    group: &GroupName,
) -> impl Fn(std::io::Error) -> CommandError {
    move |error| {
        let directory = unit.directory.display();
        CommandError::error(format!(
            "{directory}: {error}. No file is lost. To go on: {}",
            suggest(Fix::unadopt(group))
        ))
    }
}

/// Checks that another server of the group serves while this one restarts, unless
/// `allow_last_server` allows downtime. baton does not know the servers that were unadopted
/// earlier.
async fn check_not_last_server(
    context: &ClientContext,
    group: &GroupName,
    allow_last_server: bool,
) -> Result<(), CommandError> {
    if allow_last_server {
        return allow_downtime(context, group, true).await;
    }
    let status = context.client.status().await?;
    let group_status = status.group(group);
    if group_status.is_some_and(|group| group.counted > 1) {
        return Ok(());
    }
    Err(CommandError::refused(format!(
        "this is the last server of {group}, and its service restarts once. If the balancer sends requests to the \
         others, add --last"
    )))
}

async fn allow_downtime(
    context: &ClientContext,
    group: &GroupName,
    allow: bool,
) -> Result<(), CommandError> {
    crate::document::edit(&context.client, group, |it| it.policy.allow_downtime = allow).await
}

/// Copies the files of the current release into the service's original directory, and restarts the
/// service there.
async fn give_service_back(
    context: &ClientContext,
    group: &GroupName,
    unit: &UnitConfig,
    has_views: bool,
    current_path: &Path,
    state_dir: &Path,
) -> CommandResult {
    let tree = std::fs::read_link(current_path).map_err(CommandError::error)?;
    let release = release_of_tree(&tree);
    let release = release
        .ok_or_else(|| CommandError::error(format!("{} is not a release", tree.display())))?;
    let backup_directory = unused_backup_path(&unit.directory);
    let to_command_error = interruption_error(unit, group);
    if has_views {
        let notes =
            dissolve_views(unit, current_path, &backup_directory).map_err(&to_command_error)?;
        notes.iter().for_each(|note| context.console.print(note));
    }
    files::sync_to_release(&unit.directory, current_path, &persist::paths(unit), &backup_directory)
        .map_err(&to_command_error)?;
    context
        .console
        .print(&format!("{} has the files of the present release", unit.directory.display()));
    if backup_directory.exists() {
        context.console.print(&format!(
            "the files that were there before are in {}",
            backup_directory.display()
        ));
    }
    let record = AdoptionRecord { release, is_unadopting: true };
    record.store(state_dir).map_err(CommandError::error)?;
    let restart_result = restart_here(context, group).await;
    // After Ctrl-C, the restart continues, and a repeated command waits for it.
    if !matches!(restart_result, Ok(Exit::Done) | Err(CommandError { exit: Exit::TimedOut, .. })) {
        AdoptionRecord { is_unadopting: false, ..record }
            .store(state_dir)
            .map_err(CommandError::error)?;
        context.console.print("baton keeps the service, because the restart has not succeeded");
    }
    restart_result
}

/// Replaces the links to the views with the files of the release in `tree`. Files that are
/// overwritten move to `backup_directory`.
fn dissolve_views(
    unit: &UnitConfig,
    tree: &Path,
    backup_directory: &Path,
) -> std::io::Result<Vec<String>> {
    // No view has a `baton.toml`, so the one in the directory has never moved.
    let (excluded_paths, notes) =
        ([persist::paths(unit), vec![SERVICE_FILE.into()]].concat(), DeployNotes::default());
    GroupDirectory::new(&unit.directory, &unit.persist).with_notes(&notes).unadopt(
        &tree.canonicalize()?,
        |plain_directory, owner| {
            files::sync_to_release_as(
                plain_directory,
                tree,
                &excluded_paths,
                backup_directory,
                owner,
            )
            .map(drop)
        },
    )?;
    Ok(notes.take())
}

/// Removes what baton has written for the service.
pub async fn clean_up(
    settings: &GroupConfig,
    current_path: &Path,
    state_dir: &Path,
) -> Result<(), CommandError> {
    let (unit, mut systemd) = (&settings.unit, Systemd::default());
    if ServiceKind::under_systemd(settings) == ServiceKind::Adopted {
        drop_in::remove_others(current_path, &[]).map_err(CommandError::error)?;
        let mut units = settings.worker_units().chain([unit.clone()]);
        units
            .try_for_each(|unit| drop_in::write_or_remove(&unit, None).map(drop))
            .map_err(CommandError::error)?;
        let _ = std::fs::remove_file(current_path);
        let _ = std::fs::remove_file(format!("{}{WORKERS_LINK}", current_path.display()));
    } else if !current_path.exists() {
        // Without its file, the unit that watches the container cannot stop it.
        unit_file::remove(unit).map_err(CommandError::error)?;
        systemd.reload().await.map_err(CommandError::error)?;
        systemd.stop(&unit.name).await.map_err(CommandError::error)?;
    }
    systemd.reload().await.map_err(CommandError::error)?;
    AdoptionRecord::remove(state_dir).map_err(CommandError::error)
}

/// Returns a path beside `directory` that does not exist yet.
fn unused_backup_path(directory: &Path) -> PathBuf {
    let name = |number: u32| PathBuf::from(format!("{}.before-{number}", directory.display()));
    (1..).map(name).find(|path| !path.exists()).unwrap_or_else(|| name(0))
}
