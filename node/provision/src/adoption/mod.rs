//! Adoption: baton takes over a service that runs under systemd or in a container, without a restart. [`give_back`] ends it.
//!
//! * `service`: what the unit and its processes say about the service; `kept`: its files that belong to the server
//! * `container`, `inspected`: the same from an engine; `subject`: either of the two

mod container;
pub mod give_back;
mod inspected;
mod kept;
mod service;
mod subject;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_base::id::{GroupName, ReleaseId};
use baton_rollout::cluster::command::RolloutDirection;
use baton_rollout::cluster::group::MemberState;
use give_back::clean_up;

use baton_api::caller::{Caller, person};
use baton_api::exit::{Exit, Failed, Outcome};
use baton_api::request::{ByPerson, SeedRequest, Which};
use baton_api::view::bytes;
use baton_deploy::wait::wait;
use baton_files::access::Access;
use baton_files::engine::Engine;
use baton_files::file::replace;
use baton_files::paths::DATA_DIR;
use baton_files::paths::current_link;
use baton_host::config::{Config, GroupConfig};
use baton_host::daemon;
use baton_host::keys::signer_here;
use baton_service::adopted::OwnFiles;
use baton_service::systemd::unit_file;
use baton_source::Temporary;
use baton_source::definition::files_of;
use subject::Subject;

/// Version of the files that a service had before its adoption.
const FIRST: &str = "0";

/// Interval at which the state of the node is polled.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How long the node may take to join the group. With a quorum this needs a second.
const JOINED_WITHIN: Duration = Duration::from_secs(30);

/// How long the release of the group may take to arrive on this server.
const FETCHED_WITHIN: Duration = Duration::from_secs(60 * 60);

/// How long the service may take to count as a member of the group, which needs `min_healthy` and a few seconds.
const COUNTED_WITHIN: Duration = Duration::from_secs(120);

/// Service that a person wants baton to take over.
#[derive(Clone, Debug)]
pub struct Request {
    /// Unit of the service, and then the units of workers that use the same files.
    pub units: Vec<String>,
    /// Further units that get requests, and so restart together with the service.
    pub together: Vec<String>,
    /// Container to adopt instead of a unit.
    pub container: Option<String>,
    /// Engine that runs the container, if both have one of this name: docker or podman.
    pub engine: Option<Engine>,
    /// Group of the servers that run this service.
    pub group: GroupName,
    /// Directory with the files of the service; by default the unit's WorkingDirectory.
    pub directory: Option<String>,
    /// Files and directories that belong to the server and not to a release, such as uploads.
    pub persist: Vec<String>,
    /// Port of the service; by default the port at which it listens.
    pub port: Option<u16>,
    /// HTTP path that answers with status 200 while the service is ready; by default /ready, /health, /healthz or /.
    pub ready: Option<String>,
    /// Header `Host` of the probe.
    pub host: Option<String>,
    /// If the files differ from the group's release, replace them by a restart under a permit.
    pub replace: bool,
    /// Print what would be written, and change nothing.
    pub dry_run: bool,
    /// Config file of this node.
    pub config: PathBuf,
}

impl Request {
    /// Returns the name of the service's unit or container.
    fn name(&self) -> &str {
        self.units.first().or(self.container.as_ref()).map_or("", String::as_str)
    }
}

/// File in the state of a group which says that `--replace` has not restarted the service yet.
const TO_REPLACE: &str = "to-replace";

/// Adoption on this server.
struct Adoption<'a> {
    caller: &'a Caller,
    group: &'a GroupName,
    subject: Subject,
    settings: GroupConfig,
    config_file: &'a Path,
    /// Config file before the adoption.
    before: String,
    /// Directory for the state of the group's service on this node.
    state: PathBuf,
    data_dir: PathBuf,
}

/// Adopts the service on this server, unless that is done already.
pub async fn run(caller: &Caller, request: &Request) -> Outcome {
    if is_adopted(request)? {
        caller.console.print(&format!("{} was adopted here already", request.name()));
        let config = load(&request.config)?;
        let state = config.run_dir.join(request.group.as_str());
        if state.join(TO_REPLACE).exists()
            && !current_link(&config.data_dir, &request.group).exists()
        {
            return replace_files(caller, &request.group, &state).await;
        }
        return Ok(Exit::Done);
    }
    adopt(caller, request).await
}

/// Whether an earlier adoption of this service was completed. Refuses a group whose service baton runs already.
fn is_adopted(request: &Request) -> Result<bool, Failed> {
    let (group, config) = (&request.group, load(&request.config)?);
    let Some(GroupConfig { unit, container, workers, together, .. }) = config.groups.get(group)
    else {
        return Ok(false);
    };
    let name = container.as_ref().and_then(|it| it.name.as_ref()).unwrap_or(&unit.name);
    let is_done =
        name == request.name() && OwnFiles::load(&config.run_dir.join(group.as_str())).is_some();
    let has_release = current_link(&config.data_dir, group).exists();
    if !is_done && !unit.is_adopted() && has_release && unit_file::path(unit).exists() {
        let text = format!("{group} is the group of {}, which runs here already", unit.name);
        return Err(Failed::refused(text));
    }
    if let Some(other) = request.together.iter().find(|it| is_done && !together.contains(it)) {
        return Err(Failed::refused(format!(
            "{name} was adopted without {other}. In {}, write together = {:?}, and run: baton config reload",
            request.config.display(),
            request.together
        )));
    }
    match request.units.iter().skip(1).find(|worker| is_done && !workers.contains(worker)) {
        Some(worker) => Err(Failed::refused(format!(
            "{name} was adopted without {worker}. In {}, write units = {:?}, and run: baton config reload",
            request.config.display(),
            request.units
        ))),
        None => Ok(is_done),
    }
}

async fn adopt(caller: &Caller, request: &Request) -> Outcome {
    let Request { group, config: config_file, .. } = request;
    let subject = Subject::inspect(request).await?;
    let status = caller.client.status().await?;
    let known = status.group(group);
    let version = known.and_then(|group| group.version.clone());
    let before = baton_host::config::read(config_file).map_err(|error| {
        Failed::refused(format!("{}: {error}; name it with --config", config_file.display()))
    })?;
    let after = subject.config(&before, group);
    let after =
        after.map_err(|error| Failed::refused(format!("{}: {error}", config_file.display())))?;
    let definition = subject.missing_definition().filter(|_| version.is_none());
    caller.console.print(&subject.in_words());
    if request.dry_run {
        caller.console.print(&format!("\nwould write {}:\n\n{after}", config_file.display()));
        if let Some((path, text)) = &definition {
            caller.console.print(&format!("would write {}:\n\n{text}", path.display()));
        }
        caller.console.print(&subject.preview());
        return Ok(Exit::Done);
    }
    if version.is_none() && signer_here(caller)?.is_none() {
        return Err(Failed::refused(format!(
            "{group} has no release yet, and this server has no key to make one. Adopt the service on the server that founded the mesh first, and then repeat this command. If that server is lost: baton recover"
        )));
    }
    if !caller.console.confirm("Adopt it like this? To change something: baton adopt --help") {
        return Err(Failed::refused("nothing was changed"));
    }
    if let Some((path, text)) = definition {
        write(&path, &text)?;
    }
    write(config_file, &after)?;
    let config = match load(config_file) {
        Ok(config) => config,
        Err(failed) => {
            write(config_file, &before)?;
            return Err(failed);
        }
    };
    let adoption = Adoption {
        caller,
        group,
        subject,
        settings: config
            .groups
            .get(group)
            .cloned()
            .ok_or_else(|| Failed::error("the group was not written"))?,
        config_file,
        before,
        state: config.run_dir.join(group.as_str()),
        data_dir: config.data_dir,
    };
    let adopted = adoption.complete(version, request.replace).await;
    // After a timeout or Ctrl-C, a restart may still be under way. The server must stay in the group until it is over.
    if adopted.as_ref().is_err_and(|failed| failed.exit != Exit::TimedOut) {
        adoption.undo().await?;
    }
    adopted
}

impl Adoption<'_> {
    /// Lets the daemon take over. `version` is that of the group's release, if it has one.
    async fn complete(&self, version: Option<String>, replace: bool) -> Outcome {
        if let Subject::Container(container) = &self.subject {
            container.watch(&self.settings.unit, &self.data_dir).await?;
        }
        restart_daemon(self.caller).await?;
        match version {
            None => self.first().await,
            Some(version) => self.further(&version, replace).await,
        }
    }

    /// Makes the files of this server the first release of the group.
    async fn first(&self) -> Outcome {
        self.joined().await?;
        let client = &self.caller.client;
        let releases = client.releases().await?;
        // After an earlier adoption there is another release 0. The new one is named after the time.
        let is_taken = releases.iter().any(|release| release.version == FIRST);
        let version = (!is_taken).then(|| FIRST.parse()).transpose().map_err(Failed::error)?;
        let (directory, image) = (&self.settings.unit.directory, self.image().await?);
        let source = image.as_ref().map_or(directory.as_path(), Temporary::path).to_owned();
        let request =
            SeedRequest { source, service: None, version, origin: None, build: None, job: None };
        let seeded = client.seed(&request).await?;
        if let Some(why) = seeded.obstacle {
            return Err(Failed { message: why, exit: Exit::NoQuorum });
        }
        let release = parsed(&seeded.release)?;
        self.record(release)?;
        let content = match image {
            Some(_) => format!("the image of the container ({})", bytes(seeded.size_bytes)),
            None => format!("{} ({} files)", directory.display(), seeded.files),
        };
        self.caller
            .console
            .print(&format!("release {} = {content}; nothing was restarted", seeded.version));
        let started = baton_deploy::start(
            self.caller,
            self.group.clone(),
            seeded.release,
            RolloutDirection::Forward,
            false,
        )
        .await?;
        wait(self.caller, self.group, started.rollout, COUNTED_WITHIN).await
    }

    async fn image(&self) -> Result<Option<Temporary>, Failed> {
        let Subject::Container(container) = &self.subject else { return Ok(None) };
        self.caller.console.print("reading the image");
        container.files().await.map(Some)
    }

    /// Adds this server to a group that has a release.
    async fn further(&self, version: &str, replace: bool) -> Outcome {
        let (release, tree) = self.fetched(version).await?;
        let difference = self.subject.difference(&tree, version)?;
        if let Some(difference) = difference.as_ref().filter(|_| !replace) {
            return Err(Failed::refused(format!(
                "{difference}\nThe service was not touched. To replace it by a restart under a permit, add --replace"
            )));
        }
        if difference.is_some() {
            let marked = Access::Private
                .directory(&self.state)
                .and_then(|()| Access::Private.write(self.state.join(TO_REPLACE), ""));
            marked.map_err(Failed::error)?;
            self.record(release)?;
            self.caller.console.print(&format!("restarting with release {version} under a permit"));
            return replace_files(self.caller, self.group, &self.state).await;
        }
        let _ = std::fs::remove_file(self.state.join(TO_REPLACE)); // of an adoption that was undone
        self.record(release)?;
        counted(self.caller, self.group).await?;
        self.caller
            .console
            .print(&format!("identical to release {version}; nothing was restarted"));
        Ok(Exit::Done)
    }

    /// Waits until the log has the group, which this node joins after the start of its daemon.
    async fn joined(&self) -> Result<(), Failed> {
        let until = Instant::now() + JOINED_WITHIN;
        loop {
            let status = self.caller.client.status().await?;
            if status.groups.iter().any(|it| it.name == self.group.as_str() && it.members > 0) {
                return Ok(());
            }
            if Instant::now() >= until {
                let message = "the mesh has no quorum: baton status".to_owned();
                return Err(Failed { message, exit: Exit::NoQuorum });
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Waits for the group's release, and returns it with the directory of its files.
    async fn fetched(&self, version: &str) -> Result<(ReleaseId, PathBuf), Failed> {
        let until = Instant::now() + FETCHED_WITHIN;
        loop {
            let status = self.caller.client.status().await?;
            let group = status.group(self.group);
            let service = group.and_then(|group| group.service.clone());
            let releases = self.caller.client.releases().await?;
            let staged = releases.iter().find(|it| {
                it.staged_here && it.version == version && Some(&it.service) == service.as_ref()
            });
            if let Some(staged) = staged {
                return Ok((parsed(&staged.id)?, files_of(&self.data_dir, staged)));
            }
            if Instant::now() >= until {
                return Err(Failed::error(format!("release {version} has not arrived here")));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Records which release the service's own files are. The daemon then knows what runs.
    fn record(&self, release: ReleaseId) -> Result<(), Failed> {
        OwnFiles { release, leaves: false }.store(&self.state).map_err(Failed::error)
    }

    /// Takes this server out of the group again. The service was not touched.
    async fn undo(&self) -> Result<(), Failed> {
        leave(self.caller, self.group, self.config_file, &self.before).await?;
        let current = current_link(&self.data_dir, self.group);
        clean_up(&self.settings, &current, &self.state).await
    }
}

/// Waits until the service counts as a member of the group.
async fn counted(caller: &Caller, group: &GroupName) -> Result<(), Failed> {
    let until = Instant::now() + COUNTED_WITHIN;
    let me = daemon::admitted(caller).await?;
    loop {
        let rollout = caller.client.rollout(&group, &Which::default()).await?;
        let here = rollout.nodes.iter().find(|node| node.name == me);
        if here.is_some_and(|node| node.standing == MemberState::Counted) {
            return Ok(());
        }
        if Instant::now() >= until {
            let condition = here.and_then(|node| node.condition.clone()).unwrap_or_default();
            let text = format!("the service is not a member of {group} yet: {condition}");
            return Err(Failed::error(text));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Ends an adoption whose files differ from the release.
async fn replace_files(caller: &Caller, group: &GroupName, state: &Path) -> Outcome {
    counted(caller, group).await?;
    let exit = restart_here(caller, group).await?;
    let _ = std::fs::remove_file(state.join(TO_REPLACE)); // a second command may have done so
    Ok(exit)
}

/// Restarts the service on this server alone, under a permit.
pub async fn restart_here(caller: &Caller, group: &GroupName) -> Outcome {
    let node = daemon::admitted(caller).await?.parse().map_err(Failed::error)?;
    let started = baton_deploy::restart(caller, group, Some(node)).await?;
    wait(caller, group, started.rollout, FETCHED_WITHIN).await
}

/// Takes this server out of a group. The config must not name the group any more, or the node would join it again.
pub async fn leave(
    caller: &Caller,
    group: &GroupName,
    config_file: &Path,
    config: &str,
) -> Result<(), Failed> {
    write(config_file, config)?;
    restart_daemon(caller).await?;
    let request = ByPerson { person: person() };
    caller.client.leave_group(&group, &request).await.map(drop)
}

/// Makes the daemon read its config file. The services go on.
async fn restart_daemon(caller: &Caller) -> Result<(), Failed> {
    if !daemon::restart(caller)? {
        let text = format!("this needs the daemon under systemd, with its data in {DATA_DIR}");
        return Err(Failed::refused(text));
    }
    daemon::admitted(caller).await.map(drop)
}

/// Loads the config file of this node.
pub fn load(file: &Path) -> Result<Config, Failed> {
    Config::load(Some(file), |key| std::env::var(key).ok(), |_| None).map_err(Failed::refused)
}

fn write(path: &Path, text: &str) -> Result<(), Failed> {
    replace(path, text).map_err(|error| Failed::error(format!("{}: {error}", path.display())))
}

fn parsed(release: &str) -> Result<ReleaseId, Failed> {
    release.parse().map_err(Failed::error)
}
