//! `baton unadopt`: returns an adopted service to its original unit and directory.
//!
//! While baton manages a directory, it links to *views*, which show the files of a release. Here it
//! becomes a plain directory again. That also applies to a group whose releases are only files.

use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_base::id::GroupName;
use baton_rollout::cluster::policy::PolicyChange;

use super::{leave, load_config, restart_here};
use baton_api::context::{ClientContext, user_name};
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::request::GroupRequest;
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

/// Ends the adoption on this server. With `last`, the service restarts even if the group has no
/// other server left.
pub async fn run(
    context: &ClientContext,
    group: &GroupName,
    last: bool,
    config_file: &Path,
) -> CommandResult {
    let config = load_config(config_file)?;
    let state_dir = config.run_dir.join(group.as_str());
    let current = current_link(&config.data_dir, group);
    let shows_files = |settings: &&GroupConfig| {
        let is_link =
            GroupDirectory::new(&settings.unit.directory, &settings.unit.persist).is_link();
        !settings.unit.is_adopted()
            && current.exists()
            && (is_link || UnadoptMarker::exists(&state_dir))
    };
    if config.groups.get(group).is_some_and(|settings| settings.converted.is_some()) {
        return Err(CommandError::refused(format!(
            "{group} runs in baton's own units. First return to yours: baton group convert {group} --back"
        )));
    }
    if config.groups.get(group).is_some_and(|it| it.site.is_some()) {
        return Err(CommandError::refused(format!(
            "baton has set up this site itself, so there is nothing to give back. To end it: baton group remove {group}"
        )));
    }
    if let Some(settings) = config.groups.get(group).filter(shows_files) {
        return give_directory_back(context, (group, settings), config_file, &current, &state_dir)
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
    if settings.second.is_some() {
        return Err(CommandError::refused(format!(
            "{group} has two slots here. When `baton rollout show -g {group}` shows only slot 1 for this server, remove \
             second_port from {}, run `baton config reload`, and repeat this command. `baton restart` changes the slot",
            config_file.display()
        )));
    }
    let mut leaving = None;
    // Before the first deployment, the service runs from its own files.
    if ServiceKind::under_systemd(settings) == ServiceKind::Adopted && current.exists() {
        check_last(context, group, last).await?;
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
        let mark = UnadoptMarker::acquire(&state_dir).map_err(CommandError::error)?;
        let exit = give_back(context, group, unit, has_views, &current, &state_dir).await?;
        if exit != Exit::Done {
            return mark.remove().map(|()| exit).map_err(CommandError::error);
        }
        leaving = Some(mark);
    }
    leave_group(context, group, config_file).await?;
    leaving.map_or(Ok(()), UnadoptMarker::remove).map_err(CommandError::error)?;
    clean_up(settings, &current, &state_dir).await?;
    if last {
        allow_downtime(context, group, false).await?;
    }
    context.console.print(&match settings.container {
        None => format!("{} runs without baton, from {}", unit.name, unit.directory.display()),
        Some(_) if current.exists() => {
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
    current: &Path,
    state_dir: &Path,
) -> CommandResult {
    let status = context.client.status().await?;
    if status.group(group).and_then(|it| it.last_rollout.as_ref()).is_some_and(|it| !it.over)
        && !UnadoptMarker::exists(state_dir)
    {
        return Err(CommandError::refused(format!(
            "a rollout of {group} is under way, and would change the directory. To wait for its end: baton rollout show -g {group} --wait"
        )));
    }
    let (unit, notes) = (&settings.unit, DeployNotes::default());
    let directory = GroupDirectory::new(&unit.directory, &unit.persist).with_notes(&notes);
    let failed = interrupted(unit, group);
    let leaving = UnadoptMarker::acquire(state_dir).map_err(&failed)?;
    directory.make_plain().map_err(&failed)?;
    for name in &settings.reload {
        reload(name).await.map_err(|error| failed(std::io::Error::other(error)))?;
    }
    let workers =
        definition::current_spec(&context.data_dir, group).map(|it| it.workers).unwrap_or_default();
    if !workers.is_empty() {
        removal::remove_units(group).await.map_err(|error| failed(std::io::Error::other(error)))?;
        let names = Vec::from_iter(workers.keys().map(|it| it.as_str())).join(", ");
        context.console.print(&format!(
            "warning: these workers have stopped, and need units of your own now: {names}"
        ));
    }
    // Requests that started in a view are still reading it.
    tokio::time::sleep(VIEW_REMOVAL_DELAY).await;
    directory.delete_views(&current.canonicalize().map_err(&failed)?).map_err(&failed)?;
    notes.take().iter().for_each(|note| context.console.print(note));
    leave_group(context, group, config_file).await?;
    std::fs::remove_file(current).and_then(|()| leaving.remove()).map_err(CommandError::error)?;
    let path = unit.directory.display();
    context.console.print(&format!(
        "{path} is a plain directory, with the present release and the paths of `persist`"
    ));
    for home in directory.data_paths().iter().filter(|it| **it != unit.directory) {
        context
            .console
            .print(&format!("the files that made way for releases are in {}", home.display()));
    }
    Ok(Exit::Done)
}

fn interrupted(unit: &UnitConfig, group: &GroupName) -> impl Fn(std::io::Error) -> CommandError {
    move |error| {
        let directory = unit.directory.display();
        CommandError::error(format!(
            "{directory}: {error}. No file is lost. To go on: baton unadopt -g {group}"
        ))
    }
}

/// Checks that another server of the group serves while this one restarts, unless `last` allows
/// downtime. baton does not know the servers that were unadopted earlier.
async fn check_last(
    context: &ClientContext,
    group: &GroupName,
    last: bool,
) -> Result<(), CommandError> {
    if last {
        return allow_downtime(context, group, true).await;
    }
    let status = context.client.status().await?;
    let known = status.group(group);
    if known.is_some_and(|group| group.counted > 1) {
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
    let change = PolicyChange { allow_downtime: Some(allow), ..PolicyChange::default() };
    let request = GroupRequest { change, person: user_name() };
    context.client.set_group(&group, &request).await.map(drop)
}

/// Copies the files of the current release into the service's original directory, and restarts the
/// service there.
async fn give_back(
    context: &ClientContext,
    group: &GroupName,
    unit: &UnitConfig,
    has_views: bool,
    current: &Path,
    state_dir: &Path,
) -> CommandResult {
    let tree = std::fs::read_link(current).map_err(CommandError::error)?;
    let release = release_of_tree(&tree);
    let release = release
        .ok_or_else(|| CommandError::error(format!("{} is not a release", tree.display())))?;
    let replaced = unused_backup_path(&unit.directory);
    let failed = interrupted(unit, group);
    if has_views {
        let notes = dissolve_views(unit, current, &replaced).map_err(&failed)?;
        notes.iter().for_each(|note| context.console.print(note));
    }
    files::sync_to_release(&unit.directory, current, &persist::paths(unit), &replaced)
        .map_err(&failed)?;
    context
        .console
        .print(&format!("{} has the files of the present release", unit.directory.display()));
    if replaced.exists() {
        context
            .console
            .print(&format!("the files that were there before are in {}", replaced.display()));
    }
    let own = AdoptionRecord { release, is_unadopting: true };
    own.store(state_dir).map_err(CommandError::error)?;
    let restarted = restart_here(context, group).await;
    // After Ctrl-C, the restart continues, and a repeated command waits for it.
    if !matches!(restarted, Ok(Exit::Done) | Err(CommandError { exit: Exit::TimedOut, .. })) {
        AdoptionRecord { is_unadopting: false, ..own }
            .store(state_dir)
            .map_err(CommandError::error)?;
        context.console.print("baton keeps the service, because the restart has not succeeded");
    }
    restarted
}

/// Replaces the links to the views with the files of the release in `tree`. Files that are
/// overwritten move to `replaced`.
fn dissolve_views(unit: &UnitConfig, tree: &Path, replaced: &Path) -> std::io::Result<Vec<String>> {
    // No view has a `baton.toml`, so the one in the directory has never moved.
    let (except, notes) =
        ([persist::paths(unit), vec![SERVICE_FILE.into()]].concat(), DeployNotes::default());
    GroupDirectory::new(&unit.directory, &unit.persist)
        .with_notes(&notes)
        .unadopt(&tree.canonicalize()?, |plain, owner| {
            files::sync_to_release_as(plain, tree, &except, replaced, owner).map(drop)
        })?;
    Ok(notes.take())
}

/// Removes what baton has written for the service.
pub async fn clean_up(
    settings: &GroupConfig,
    current: &Path,
    state_dir: &Path,
) -> Result<(), CommandError> {
    let (unit, mut systemd) = (&settings.unit, Systemd::default());
    if ServiceKind::under_systemd(settings) == ServiceKind::Adopted {
        drop_in::remove_others(current, &[]).map_err(CommandError::error)?;
        let mut units = settings.worker_units().chain([unit.clone()]);
        units
            .try_for_each(|unit| drop_in::write_or_remove(&unit, None).map(drop))
            .map_err(CommandError::error)?;
        let _ = std::fs::remove_file(current);
        let _ = std::fs::remove_file(format!("{}{WORKERS_LINK}", current.display()));
    } else if !current.exists() {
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
