//! `baton adopt`: takes over a service that runs under systemd, without a restart.
//!
//! * `service`: what the unit and its processes say about the service

pub mod changes;
mod others;
mod service;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_node::adoption::OwnFiles;
use baton_node::adoption::files::{self, Difference};
use baton_node::api::request::{Accepted, ByPerson, RestartRequest, SeedRequest};
use baton_node::api::view::{ReleaseView, RolloutView, SeededView, Status};
use baton_node::config::{Config, UnitConfig, edit};
use baton_node::runtime::systemd::{drop_in, unit_file};
use baton_protocol::fleet::command::Direction;
use baton_protocol::fleet::group::Standing;
use baton_protocol::id::{GroupName, ReleaseId};

use crate::commands::definition::{SERVICE_FILE, files_of};
use crate::commands::node::DEFAULT_CONFIG;
use crate::commands::rollout::{follow, start};
use crate::commands::unadopt::clean_up;
use crate::commands::{daemon, join};
use crate::context::{DATA_DIR, Shared, person};
use crate::exit::{Exit, Failed, Outcome};
use crate::file::replace;
use crate::output::{is_confirmed, print_line};
use crate::ssh::destination;
use others::Others;
use service::Service;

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

/// Differences that are named. Further ones are counted.
const NAMED_MAX: usize = 10;

/// Adopt a service that runs under systemd, without a restart.
///
/// The files of the service become the first release of the group. The unit keeps its user, limits, environment and
/// log, and from now on `baton deploy` replaces the files. The other servers of the group need the same command:
/// --with runs it there over ssh. --balancer lets HAProxy drain the servers before each restart.
///
/// Example:  baton adopt shop.service -g web --with web2 --balancer lb1
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Unit of the service.
    unit: String,
    /// Group of the servers that run this service.
    #[arg(short, long)]
    group: GroupName,
    /// Directory with the files of the service [default: the unit's WorkingDirectory].
    #[arg(long)]
    directory: Option<String>,
    /// Files and directories that belong to the server and not to a release, such as uploads.
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    persist: Vec<String>,
    /// Port of the service [default: the port at which it listens].
    #[arg(long)]
    port: Option<u16>,
    /// HTTP path that answers with status 200 while the service is ready [default: /ready, /health, /healthz or /].
    #[arg(long, value_name = "PATH")]
    ready: Option<String>,
    /// If the files differ from the group's release, replace them by a restart under a permit.
    #[arg(long)]
    replace: bool,
    /// Server on which to adopt the same service over ssh; may be given more than once.
    #[arg(long, value_name = "HOST", value_parser = destination)]
    with: Vec<String>,
    /// Server with the HAProxy in front of the group, to be configured over ssh.
    #[arg(long, value_name = "HOST", value_parser = destination)]
    balancer: Option<String>,
    /// Print what would be written, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Config file of this node.
    #[arg(long, default_value = DEFAULT_CONFIG)]
    config: PathBuf,
}

/// Adoption on this server.
struct Adoption<'a> {
    shared: &'a Shared,
    group: &'a GroupName,
    unit: UnitConfig,
    config_file: &'a Path,
    /// Config file before the adoption.
    before: String,
    /// Directory for the state of the group's service on this node.
    state: PathBuf,
    data_dir: PathBuf,
}

/// Adopts the service, here and on the other servers.
pub async fn run(shared: &Shared, arguments: Arguments) -> Outcome {
    let others = Others::connect(&arguments)?;
    let exit = if is_adopted(&arguments)? {
        print_line(&format!("{} was adopted here already", arguments.unit));
        Exit::Done
    } else {
        adopt(shared, &arguments).await?
    };
    if exit == Exit::Done && !arguments.dry_run {
        others.adopt(&arguments)?;
    }
    Ok(exit)
}

/// Whether an earlier adoption of this service was completed. Refuses a group whose service baton runs already.
fn is_adopted(arguments: &Arguments) -> Result<bool, Failed> {
    let (group, config) = (&arguments.group, load(&arguments.config)?);
    let Some(present) = config.groups.get(group).map(|group| &group.unit) else { return Ok(false) };
    if !present.is_adopted() && unit_file::path(present).exists() {
        let text = format!("{group} is the group of {}, which runs here already", present.name);
        return Err(Failed::refused(text));
    }
    let state = config.run_dir.join(group.as_str());
    Ok(present.name == arguments.unit && OwnFiles::load(&state).is_some())
}

async fn adopt(shared: &Shared, arguments: &Arguments) -> Outcome {
    let Arguments { group, config: config_file, .. } = arguments;
    let service = Service::inspect(arguments).await?;
    let status: Status = shared.client().get("/v1/status").await?;
    let known = status.groups.iter().find(|it| it.name == group.as_str());
    let version = known.and_then(|group| group.version.clone());
    let before = std::fs::read_to_string(config_file).map_err(|error| {
        Failed::refused(format!("{}: {error}; name it with --config", config_file.display()))
    })?;
    let after = edit::with_unit(&before, group, &service.unit, service.port);
    let after =
        after.map_err(|error| Failed::refused(format!("{}: {error}", config_file.display())))?;
    let definition = service.unit.directory.join(SERVICE_FILE);
    let definition = (version.is_none() && !definition.exists()).then_some(definition);
    print_line(&service.in_words());
    if arguments.dry_run {
        print_line(&format!("\nwould write {}:\n\n{after}", config_file.display()));
        if let Some(path) = &definition {
            print_line(&format!("would write {}:\n\n{}", path.display(), service.definition()));
        }
        let drop_in = (drop_in::path(&service.unit), drop_in::text(&service.unit, None));
        print_line(&format!("would write {}:\n\n{}", drop_in.0.display(), drop_in.1));
        return Ok(Exit::Done);
    }
    if !is_confirmed("Adopt it like this? To change something: baton adopt --help") {
        return Err(Failed::refused("nothing was changed"));
    }
    if let Some(path) = definition {
        write(&path, &service.definition())?;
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
        shared,
        group,
        unit: service.unit.clone(),
        config_file,
        before,
        state: config.run_dir.join(group.as_str()),
        data_dir: config.data_dir,
    };
    restart_daemon(shared).await?;
    let adopted = match version {
        None => adoption.first().await,
        Some(version) => adoption.further(&version, arguments.replace).await,
    };
    // After a timeout or Ctrl-C, a restart may still be under way. The server must stay in the group until it is over.
    if adopted.as_ref().is_err_and(|failed| failed.exit != Exit::TimedOut) {
        adoption.undo().await?;
    }
    adopted
}

impl Adoption<'_> {
    /// Makes the files of this server the first release of the group.
    async fn first(&self) -> Outcome {
        self.joined().await?;
        let client = self.shared.client();
        let releases: Vec<ReleaseView> = client.get("/v1/releases").await?;
        // After an earlier adoption there is another release 0. The new one is named after the time.
        let is_taken = releases.iter().any(|release| release.version == FIRST);
        let version = (!is_taken).then(|| FIRST.parse()).transpose().map_err(Failed::error)?;
        let source = self.unit.directory.clone();
        let request = SeedRequest { source, service: None, version, origin: None };
        let seeded: SeededView = client.post("/v1/seed", &request).await?;
        if let Some(why) = seeded.obstacle {
            return Err(Failed { message: why, exit: Exit::NoQuorum });
        }
        let release = parsed(&seeded.release)?;
        self.record(release)?;
        print_line(&format!(
            "release {} = {} ({} files); nothing was restarted",
            seeded.version,
            self.unit.directory.display(),
            seeded.files
        ));
        let started =
            start(self.shared, self.group.clone(), seeded.release, Direction::Forward).await?;
        follow(self.shared, self.group, started, false, COUNTED_WITHIN).await
    }

    /// Adds this server to a group that has a release.
    async fn further(&self, version: &str, replace: bool) -> Outcome {
        let (release, tree) = self.fetched(version).await?;
        let differences = files::compare(&self.unit.directory, &tree, &self.unit.persist);
        let differences = differences.map_err(Failed::error)?;
        if !differences.is_empty() && !replace {
            return Err(Failed::refused(format!(
                "the files in {} are not those of release {version}:\n{}\nThe service was not touched. To replace \
                 the files by a restart under a permit, add --replace",
                self.unit.directory.display(),
                in_words(&differences)
            )));
        }
        self.record(release)?;
        self.counted().await?;
        if differences.is_empty() {
            print_line(&format!("identical to release {version}; nothing was restarted"));
            return Ok(Exit::Done);
        }
        print_line(&format!("replacing {} files under a permit", differences.len()));
        restart_here(self.shared, self.group).await
    }

    /// Waits until the log has the group, which this node joins after the start of its daemon.
    async fn joined(&self) -> Result<(), Failed> {
        let until = Instant::now() + JOINED_WITHIN;
        loop {
            let status: Status = self.shared.client().get("/v1/status").await?;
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
            let status: Status = self.shared.client().get("/v1/status").await?;
            let group = status.groups.iter().find(|it| it.name == self.group.as_str());
            let service = group.and_then(|group| group.service.clone());
            let releases: Vec<ReleaseView> = self.shared.client().get("/v1/releases").await?;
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

    /// Waits until the service counts as a member of the group.
    async fn counted(&self) -> Result<(), Failed> {
        let until = Instant::now() + COUNTED_WITHIN;
        let me = join::admitted(self.shared).await?;
        loop {
            let path = format!("/v1/rollouts/{}", self.group);
            let rollout: RolloutView = self.shared.client().get(&path).await?;
            let here = rollout.nodes.iter().find(|node| node.name == me);
            if here.is_some_and(|node| node.standing == Standing::Counted) {
                return Ok(());
            }
            if Instant::now() >= until {
                let condition = here.and_then(|node| node.condition.clone()).unwrap_or_default();
                let text =
                    format!("the service is not a member of {} yet: {condition}", self.group);
                return Err(Failed::error(text));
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
        leave(self.shared, self.group, self.config_file, &self.before).await?;
        let current = self.data_dir.join("current").join(self.group.as_str());
        clean_up(&self.unit, &current, &self.state).await
    }
}

/// Restarts the service on this server alone, under a permit.
pub async fn restart_here(shared: &Shared, group: &GroupName) -> Outcome {
    let node = join::admitted(shared).await?.parse().map_err(Failed::error)?;
    let path = format!("/v1/groups/{group}/restart");
    let request = RestartRequest { node: Some(node), person: person() };
    let started = shared.client().post(&path, &request).await?;
    follow(shared, group, started, false, FETCHED_WITHIN).await
}

/// Takes this server out of a group. The config must not name the group any more, or the node would join it again.
pub async fn leave(
    shared: &Shared,
    group: &GroupName,
    config_file: &Path,
    config: &str,
) -> Result<(), Failed> {
    write(config_file, config)?;
    restart_daemon(shared).await?;
    let path = format!("/v1/groups/{group}/leave");
    let request = ByPerson { person: person() };
    shared.client().post(&path, &request).await.map(|_: Accepted| ())
}

/// Makes the daemon read its config file. The services go on.
async fn restart_daemon(shared: &Shared) -> Result<(), Failed> {
    if !daemon::restart(shared)? {
        let text = format!("this needs the daemon under systemd, with its data in {DATA_DIR}");
        return Err(Failed::refused(text));
    }
    join::admitted(shared).await.map(drop)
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

fn in_words(differences: &BTreeSet<Difference>) -> String {
    let line = |difference: &Difference| match difference {
        Difference::Changed(path) => format!("  differs      {}", path.display()),
        Difference::Added(path) => format!("  only here    {}", path.display()),
        Difference::Missing(path) => format!("  missing here {}", path.display()),
    };
    let mut lines: Vec<_> = differences.iter().take(NAMED_MAX).map(line).collect();
    if differences.len() > NAMED_MAX {
        lines.push(format!("  and {} more", differences.len() - NAMED_MAX));
    }
    lines.join("\n")
}
