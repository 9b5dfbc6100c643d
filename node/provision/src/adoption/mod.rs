//! Adoption: baton takes over a service that already runs under systemd or in a container, without
//! a restart. [`unadopt`] reverses it. If a restart is needed after all, it waits for a permit (the
//! mesh's permission to take this server out of service).
//!
//! - `service` inspects a systemd unit and its processes. `persist_paths` finds the files that
//!   belong to the server and not to a release.
//! - `container` and `container_inspect` inspect a container.
//! - `target` is the common interface to both.

mod container;
mod container_inspect;
mod persist_paths;
mod service;
mod target;
pub mod unadopt;

use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_api::wait::{Unmet, require, wait_until};
use baton_base::id::{GroupName, ReleaseId};
use baton_release::header::SourceKind;
use baton_rollout::group::state::MemberState;
use baton_rollout::rollout::state::RolloutDirection;
use unadopt::clean_up;

use baton_api::context::{ClientContext, user_name};
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::{AdminRequest, RolloutQuery, SeedRequest};
use baton_api::shell::suggest;
use baton_api::view::format_bytes;
use baton_deploy::wait::wait;
use baton_files::access::FileAccess;
use baton_files::engine::ContainerEngine;
use baton_files::file::replace;
use baton_files::paths::{DATA_DIR, current_link};
use baton_host::config::{Config, GroupConfig};
use baton_host::daemon;
use baton_host::keys::local_signer;
use baton_service::adopted::AdoptionRecord;
use baton_service::systemd::unit_file;
use baton_source::CheckoutDir;
use baton_source::definition::release_tree_path;
use target::AdoptionTarget;

/// Version of the files that a service had before its adoption.
const FIRST_VERSION: &str = "0";

/// How long the node may take to join the group. With a quorum this needs a second.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the release of the group may take to arrive on this server.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// How long the service may take to count as a member of the group, which needs `min_healthy` and a
/// few seconds.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(120);

/// Options of `baton adopt`.
#[derive(Clone, Debug)]
pub struct AdoptOptions {
    /// Unit of the service, and then the units of workers that use the same files.
    pub units: Vec<String>,
    /// Further units that get requests, and so restart together with the service.
    pub together: Vec<String>,
    /// Container to adopt instead of a unit.
    pub container: Option<String>,
    /// Engine that runs the container, if both have one of this name: docker or podman.
    pub engine: Option<ContainerEngine>,
    /// Group of the servers that run this service.
    pub group: GroupName,
    /// Directory with the files of the service; by default the unit's WorkingDirectory.
    pub directory: Option<String>,
    /// Files and directories that belong to the server and not to a release, such as uploads.
    pub persist: Vec<String>,
    /// Port of the service; by default the port at which it listens.
    pub port: Option<u16>,
    /// HTTP path that answers with status 200 while the service is ready; by default /ready,
    /// /health, /healthz or /.
    pub ready: Option<String>,
    /// `Host` header of the readiness probe.
    pub host: Option<String>,
    /// If the files differ from the group's release, replace them by a restart under a permit.
    pub replace: bool,
    /// Print what would be written, and change nothing.
    pub dry_run: bool,
    /// Config file of this node.
    pub config: PathBuf,
}

impl AdoptOptions {
    /// Returns the name of the service's unit or container.
    fn name(&self) -> &str {
        self.units.first().or(self.container.as_ref()).map_or("", String::as_str)
    }
}

/// File in a group's state directory. It exists while `--replace` has not restarted the service
/// yet.
const REPLACE_MARKER: &str = "to-replace";

/// Adoption on this server.
struct Adoption<'a> {
    context: &'a ClientContext,
    group: &'a GroupName,
    target: AdoptionTarget,
    settings: GroupConfig,
    config_file: &'a Path,
    /// Text of the config file before the adoption.
    original_config: String,
    /// Directory for the state of the group's service on this node.
    state_dir: PathBuf,
    data_dir: PathBuf,
}

/// Adopts the service on this server, unless that is done already.
pub async fn run(context: &ClientContext, options: &AdoptOptions) -> CommandResult {
    if is_adopted(options)? {
        context.console.print(&format!("{} was adopted here already", options.name()));
        let config = load_config(&options.config)?;
        let state_dir = config.run_dir.join(options.group.as_str());
        if state_dir.join(REPLACE_MARKER).exists()
            && !current_link(&config.data_dir, &options.group).exists()
        {
            return replace_files(context, &options.group, &state_dir).await;
        }
        return Ok(Exit::Done);
    }
    adopt(context, options).await
}

/// Returns whether this service was adopted completely before. Rejects a group whose service baton
/// runs already.
fn is_adopted(options: &AdoptOptions) -> Result<bool, CommandError> {
    let (group, config) = (&options.group, load_config(&options.config)?);
    let Some(GroupConfig { unit, container, workers, together, .. }) = config.groups.get(group)
    else {
        return Ok(false);
    };
    let name = container.as_ref().and_then(|it| it.name.as_ref()).unwrap_or(&unit.name);
    let is_fully_adopted = name == options.name()
        && AdoptionRecord::load(&config.run_dir.join(group.as_str())).is_some();
    let has_release = current_link(&config.data_dir, group).exists();
    if !is_fully_adopted && !unit.is_adopted() && has_release && unit_file::path(unit).exists() {
        let text = format!("{group} is the group of {}, which runs here already", unit.name);
        return Err(CommandError::refused(text));
    }
    if let Some(missing_unit) =
        options.together.iter().find(|unit| is_fully_adopted && !together.contains(unit))
    {
        return Err(CommandError::refused(format!(
            "{name} was adopted without {missing_unit}. In {}, write together = {:?}, and run: {}",
            options.config.display(),
            options.together,
            suggest(Fix::reload_config())
        )));
    }
    match options.units.iter().skip(1).find(|worker| is_fully_adopted && !workers.contains(worker))
    {
        Some(worker) => Err(CommandError::refused(format!(
            "{name} was adopted without {worker}. In {}, write units = {:?}, and run: {}",
            options.config.display(),
            options.units,
            suggest(Fix::reload_config())
        ))),
        None => Ok(is_fully_adopted),
    }
}

async fn adopt(context: &ClientContext, options: &AdoptOptions) -> CommandResult {
    let AdoptOptions { group, config: config_file, .. } = options;
    let target = AdoptionTarget::inspect(options).await?;
    let status = context.client.status().await?;
    let group_status = status.group(group);
    let version = group_status.and_then(|group| group.version.clone());
    let original_config = baton_host::config::read(config_file).map_err(|error| {
        CommandError::refused(format!("{}: {error}; name it with --config", config_file.display()))
    })?;
    let updated_config = target.updated_config(&original_config, group);
    let updated_config = updated_config
        .map_err(|error| CommandError::refused(format!("{}: {error}", config_file.display())))?;
    let definition = target.missing_definition().filter(|_| version.is_none());
    context.console.print(&target.describe());
    if options.dry_run {
        context
            .console
            .print(&format!("\nwould write {}:\n\n{updated_config}", config_file.display()));
        if let Some((path, text)) = &definition {
            context.console.print(&format!("would write {}:\n\n{text}", path.display()));
        }
        context.console.print(&target.preview());
        return Ok(Exit::Done);
    }
    if version.is_none() && local_signer(context)?.is_none() {
        return Err(CommandError::refused(format!(
            "{group} has no release yet, and this server has no key to make one. Adopt the service on the server that founded the mesh first, and then repeat this command. If that server is lost: {}",
            suggest(Fix::recover())
        )));
    }
    if !context.console.confirm("Adopt it like this? To change something: baton adopt --help") {
        return Err(CommandError::refused("nothing was changed"));
    }
    if let Some((path, text)) = definition {
        write(&path, &text)?;
    }
    write(config_file, &updated_config)?;
    let config = match load_config(config_file) {
        Ok(config) => config,
        Err(error) => {
            write(config_file, &original_config)?;
            return Err(error);
        }
    };
    let adoption = Adoption {
        context,
        group,
        target,
        settings: config
            .groups
            .get(group)
            .cloned()
            .ok_or_else(|| CommandError::error("the group was not written"))?,
        config_file,
        original_config,
        state_dir: config.run_dir.join(group.as_str()),
        data_dir: config.data_dir,
    };
    let result = adoption.complete(version, options.replace).await;
    // After a timeout or Ctrl-C, a restart may still be under way. The server must stay in the
    // group until it is over.
    if result.as_ref().is_err_and(|error| error.exit != Exit::TimedOut) {
        adoption.undo().await?;
    }
    result
}

impl Adoption<'_> {
    /// Lets the daemon take over. `version` is that of the group's release, if it has one.
    async fn complete(&self, version: Option<String>, replace: bool) -> CommandResult {
        if let AdoptionTarget::Container(container) = &self.target {
            container.start_watcher(&self.settings.unit, &self.data_dir).await?;
        }
        restart_daemon(self.context).await?;
        match version {
            None => self.adopt_as_first().await,
            Some(version) => self.join_existing_group(&version, replace).await,
        }
    }

    /// Makes the files of this server the first release of the group.
    async fn adopt_as_first(&self) -> CommandResult {
        self.wait_until_joined().await?;
        let client = &self.context.client;
        let releases = client.releases().await?;
        // An earlier adoption may have left a release 0. The new release is then named after the
        // time.
        let is_taken = releases.iter().any(|release| release.version == FIRST_VERSION);
        let version =
            (!is_taken).then(|| FIRST_VERSION.parse()).transpose().map_err(CommandError::error)?;
        let (directory, image) = (&self.settings.unit.directory, self.export_image_files().await?);
        let source = image.as_ref().map_or(directory.as_path(), CheckoutDir::path).to_owned();
        let seed_request = SeedRequest {
            source,
            service: None,
            version,
            origin: None,
            build: None,
            job: None,
            source_kind: SourceKind::Project,
            upload: None,
        };
        let seeded = client.seed(&seed_request).await?;
        if let Some(reason) = seeded.obstacle {
            return Err(CommandError { message: reason, exit: Exit::NoQuorum });
        }
        let release = parse_release_id(&seeded.release)?;
        self.record_adoption(release)?;
        let content = match image {
            Some(_) => format!("the image of the container ({})", format_bytes(seeded.size_bytes)),
            None => format!("{} ({} files)", directory.display(), seeded.files),
        };
        self.context
            .console
            .print(&format!("release {} = {content}; nothing was restarted", seeded.version));
        let started = baton_deploy::start_rollout(
            self.context,
            self.group.clone(),
            seeded.release,
            RolloutDirection::Forward,
            (false, false),
        )
        .await?;
        wait(self.context, self.group, started.rollout, MEMBERSHIP_TIMEOUT).await
    }

    async fn export_image_files(&self) -> Result<Option<CheckoutDir>, CommandError> {
        let AdoptionTarget::Container(container) = &self.target else { return Ok(None) };
        self.context.console.print("reading the image");
        container.export_release_files().await.map(Some)
    }

    /// Adds this server to a group that has a release.
    async fn join_existing_group(&self, version: &str, replace: bool) -> CommandResult {
        let (release, tree) = self.wait_for_release(version).await?;
        let difference = self.target.difference(&tree, version)?;
        if let Some(difference) = difference.as_ref().filter(|_| !replace) {
            return Err(CommandError::refused(format!(
                "{difference}\nThe service was not touched. To replace it by a restart under a permit, add --replace"
            )));
        }
        if difference.is_some() {
            let marker_result = FileAccess::Private
                .ensure_directory(&self.state_dir)
                .and_then(|()| FileAccess::Private.write(self.state_dir.join(REPLACE_MARKER), ""));
            marker_result.map_err(CommandError::error)?;
            self.record_adoption(release)?;
            self.context
                .console
                .print(&format!("restarting with release {version} under a permit"));
            return replace_files(self.context, self.group, &self.state_dir).await;
        }
        let _ = std::fs::remove_file(self.state_dir.join(REPLACE_MARKER)); // of an adoption that was undone
        self.record_adoption(release)?;
        wait_until_counted(self.context, self.group).await?;
        self.context
            .console
            .print(&format!("identical to release {version}; nothing was restarted"));
        Ok(Exit::Done)
    }

    /// Waits until the log has the group, which this node joins after the start of its daemon.
    async fn wait_until_joined(&self) -> Result<(), CommandError> {
        wait_until(JOIN_TIMEOUT, || async {
            let status = self.context.client.status().await?;
            require(status.group(self.group).is_some_and(|view| view.members > 0), || {
                let message = format!("the mesh has no quorum: {}", suggest(Fix::status()));
                CommandError { message, exit: Exit::NoQuorum }
            })
        })
        .await
    }

    /// Waits for the group's release, and returns it with the directory of its files.
    async fn wait_for_release(&self, version: &str) -> Result<(ReleaseId, PathBuf), CommandError> {
        let check = || async {
            let status = self.context.client.status().await?;
            let group = status.group(self.group);
            let service = group.and_then(|group| group.service.clone());
            let releases = self.context.client.releases().await?;
            let local_release = releases.iter().find(|release| {
                release.staged_here
                    && release.version == version
                    && Some(&release.service) == service.as_ref()
            });
            let local_release = local_release.ok_or_else(|| {
                Unmet::NotYet(CommandError::error(format!(
                    "release {version} has not arrived here"
                )))
            })?;
            Ok((
                parse_release_id(&local_release.id)?,
                release_tree_path(&self.data_dir, local_release),
            ))
        };
        wait_until(FETCH_TIMEOUT, check).await
    }

    /// Records which release the service's existing files correspond to, so that the daemon knows
    /// what runs.
    fn record_adoption(&self, release: ReleaseId) -> Result<(), CommandError> {
        AdoptionRecord { release, is_unadopting: false }
            .store(&self.state_dir)
            .map_err(CommandError::error)
    }

    /// Takes this server out of the group again. The service was not touched.
    async fn undo(&self) -> Result<(), CommandError> {
        leave(self.context, self.group, self.config_file, &self.original_config).await?;
        let current = current_link(&self.data_dir, self.group);
        clean_up(&self.settings, &current, &self.state_dir).await
    }
}

/// Waits until the service counts as a healthy member of the group.
async fn wait_until_counted(
    context: &ClientContext,
    group: &GroupName,
) -> Result<(), CommandError> {
    let local_name = daemon::await_admission(context).await?;
    let check = || async {
        let rollout = context.client.rollout(&group, &RolloutQuery::default()).await?;
        let local_node = rollout.nodes.iter().find(|node| node.name == local_name);
        require(local_node.is_some_and(|node| node.standing == MemberState::Counted), || {
            let condition = local_node.and_then(|node| node.condition.clone()).unwrap_or_default();
            CommandError::error(format!("the service is not a member of {group} yet: {condition}"))
        })
    };
    wait_until(MEMBERSHIP_TIMEOUT, check).await
}

/// Completes an adoption whose files differ from the release, by restarting the service with the
/// release.
async fn replace_files(
    context: &ClientContext,
    group: &GroupName,
    state_dir: &Path,
) -> CommandResult {
    wait_until_counted(context, group).await?;
    let exit = restart_here(context, group).await?;
    let _ = std::fs::remove_file(state_dir.join(REPLACE_MARKER)); // a second command may have done so
    Ok(exit)
}

/// Restarts the service on this server alone, under a permit.
pub async fn restart_here(context: &ClientContext, group: &GroupName) -> CommandResult {
    let node = daemon::await_admission(context).await?.parse().map_err(CommandError::error)?;
    let started = baton_deploy::restart(context, group, Some(node)).await?;
    wait(context, group, started.rollout, FETCH_TIMEOUT).await
}

/// Takes this server out of a group, and writes `config`. That text must not name the group, or the
/// node would join it again.
pub async fn leave(
    context: &ClientContext,
    group: &GroupName,
    config_file: &Path,
    config: &str,
) -> Result<(), CommandError> {
    write(config_file, config)?;
    restart_daemon(context).await?;
    let options = AdminRequest { person: user_name() };
    context.client.leave_group(&group, &options).await.map(drop)
}

/// Restarts the daemon, so that it reads its config file. The services keep running.
async fn restart_daemon(context: &ClientContext) -> Result<(), CommandError> {
    if !daemon::restart(context)? {
        let text = format!("this needs the daemon under systemd, with its data in {DATA_DIR}");
        return Err(CommandError::refused(text));
    }
    daemon::await_admission(context).await.map(drop)
}

pub fn load_config(file: &Path) -> Result<Config, CommandError> {
    Config::load(Some(file), |key| std::env::var(key).ok(), |_| None).map_err(CommandError::refused)
}

fn write(path: &Path, text: &str) -> Result<(), CommandError> {
    replace(path, text).map_err(|error| CommandError::error(format!("{}: {error}", path.display())))
}

fn parse_release_id(release: &str) -> Result<ReleaseId, CommandError> {
    release.parse().map_err(CommandError::error)
}
