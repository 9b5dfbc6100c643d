//! Loop of the node beside nginx. A reading says only what nginx has loaded, and never what the node wishes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_rollout::agent::balancer::BalancerStatus;
use baton_rollout::agent::server_list::ServerList;
use futures::future::join_all;

use super::group::{EmptyList, Group};
use super::program::Program;
use super::syntax::Texts;
use super::workers::{Held, Workers};
use crate::configuration::mandate;
use crate::configuration::relist::Relisting;
use crate::stalled::Connections;
use crate::{Balancer, Sight};
use baton_host::shutdown;

/// Pause after a test or a reload has failed.
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// Least pause between two counts of the connections, also in multiples of a count's own time. A busy machine has many.
const COUNT_EVERY: Duration = Duration::from_secs(1);
const COUNT_PAUSE_FACTOR: u32 = 200;

/// nginx as a [`Balancer`].
pub struct Steering {
    data_dir: PathBuf,
    groups: Vec<Group>,
    /// Program, and the file that names its master process.
    nginx: Option<(Program, PathBuf)>,
    /// Files and directories of the configuration, as they were when nginx last accepted it.
    tested: BTreeMap<PathBuf, Option<SystemTime>>,
    /// Whether the files are ahead of nginx. An earlier daemon may have ended before its reload.
    needs_reload: bool,
    /// Workers that are known to have the present files.
    loaded_by: BTreeSet<u32>,
    /// Servers to which each worker sends.
    targets: BTreeMap<u32, BTreeSet<SocketAddr>>,
    failure: Option<(Instant, String)>,
    /// Whether the machine is known to shut down.
    is_ending: bool,
    /// Time from which the connections are counted again.
    count_from: Instant,
}

/// Lets nginx test its configuration. If that fails, baton's own files may be the cause: they are written anew if that helps.
/// The caller has no lock.
pub(super) fn test_or_renew(
    program: &Program,
    groups: &[Group],
    data_dir: &Path,
) -> Result<Texts, String> {
    program.test().or_else(|why| {
        // nginx names the file of a mistake, except for a variable that nothing defines, and for buffers that do not fit each other.
        if !why.contains("baton") && !why.ends_with(" variable") && !why.contains("\"proxy_") {
            return Err(why);
        }
        let _lock = mandate::lock(data_dir).map_err(|error| error.to_string())?;
        let plain = Vec::from_iter(groups.iter().flat_map(|it| it.plain_files(program)));
        // A person's own mistake is the one to tell, also if one of baton's came before it.
        let texts = program.change(&plain, |_| Ok(()))?;
        tracing::warn!(
            why,
            "nginx has refused its configuration, and accepts it with baton's files written anew"
        );
        Ok(texts)
    })
}

impl Steering {
    /// Takes up the servers that the files of these groups have.
    pub fn new(data_dir: &Path, groups: &BTreeSet<GroupName>) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            groups: groups.iter().map(Group::new).collect(),
            nginx: None,
            tested: BTreeMap::new(),
            needs_reload: true,
            loaded_by: BTreeSet::new(),
            targets: BTreeMap::new(),
            failure: None,
            is_ending: false,
            count_from: Instant::now(),
        }
    }

    /// Counts the connections of this machine to each address, if that is due.
    fn connections(&mut self) -> Option<Connections> {
        let began = Some(Instant::now()).filter(|it| *it >= self.count_from)?;
        let counts = Connections::count().ok()?;
        self.count_from = began + (began.elapsed() * COUNT_PAUSE_FACTOR).max(COUNT_EVERY);
        Some(counts)
    }

    /// Brings nginx to the wanted servers, and returns the connections of its old workers.
    async fn steer(&mut self) -> Result<BTreeMap<u32, Held>, String> {
        let (program, pid_file) = match &mut self.nginx {
            Some(nginx) => nginx,
            none => {
                let program = Program::find()?;
                let pid_file =
                    program.pid_file(&test_or_renew(&program, &self.groups, &self.data_dir)?);
                none.insert((program, pid_file))
            }
        };
        let workers = Workers::find(pid_file);
        let present = workers.as_ref().map(|it| it.present.clone()).unwrap_or_default();
        let is_reloaded = present != self.loaded_by || self.tested.is_empty();
        if is_reloaded {
            self.groups.iter_mut().for_each(Group::was_reloaded);
        }
        // A person's mistake must hold up the next permit, and not only the next drain.
        if is_reloaded || self.tested.iter().any(|(path, changed)| *changed != changed_at(path)) {
            // After a renewal, the person's reload has failed, and a group must not write the refused files again.
            let tested = program.test();
            let is_refused = tested.is_err();
            let texts = tested.or_else(|_| test_or_renew(program, &self.groups, &self.data_dir))?;
            self.needs_reload |= is_refused;
            let paths = texts.iter().flat_map(|(file, _)| [file.clone(), file.with_file_name("")]);
            let paths = paths.chain(self.groups.iter().map(Group::own_directory));
            self.tested = paths.map(|path| (path.clone(), changed_at(&path))).collect_map();
            if is_reloaded || is_refused {
                *pid_file = program.pid_file(&texts);
                self.groups.iter_mut().for_each(|it| it.read_layout(program, &texts));
            }
        }
        for worker in &present {
            self.targets
                .entry(*worker)
                .or_insert_with(|| self.groups.iter().flat_map(Group::targets).collect_set());
        }
        let empty = |is_ending: bool| match workers.is_ok() && !is_ending {
            true => EmptyList::Allowed,
            false => EmptyList::Forbidden,
        };
        self.needs_reload |=
            self.groups.iter().any(|it| it.is_behind(program, empty(self.is_ending)));
        let workers = if self.needs_reload {
            if !self.is_ending && self.groups.iter().any(Group::differs_from_disk) {
                self.is_ending = shutdown::has_begun().await;
            }
            let empty = empty(self.is_ending);
            let _lock = mandate::lock(&self.data_dir).map_err(|error| error.to_string())?;
            let reloaded = async {
                let is_due =
                    |it: &&mut Group| it.differs_from_disk() || it.is_behind(program, empty);
                for group in self.groups.iter_mut().filter(is_due) {
                    group.write(program, &self.data_dir, empty)?;
                }
                Workers::find(pid_file)?.reload().await
            };
            let reloaded = reloaded.await;
            self.groups.iter().try_for_each(|it| it.rest(program))?;
            reloaded?
        } else {
            workers?
        };
        self.needs_reload = false;
        self.targets.retain(|id, _| workers.present.contains(id) || workers.old.contains(id));
        self.loaded_by.clone_from(&workers.present);
        workers.held()
    }
}

fn changed_at(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|it| it.modified()).ok()
}

impl Balancer for Steering {
    async fn look(&mut self) -> Vec<Sight> {
        join_all(self.groups.iter_mut().map(|it| it.ask(&self.data_dir))).await;
        let open = self.connections();
        self.groups.iter_mut().for_each(|it| it.count(open.as_ref()));
        let held = match &self.failure {
            Some((at, why)) if at.elapsed() < RETRY_AFTER => Err(why.clone()),
            _ => {
                let held = self.steer().await;
                if let Err(error) = &held
                    && self.failure.as_ref().is_none_or(|(_, earlier)| earlier != error)
                {
                    tracing::error!(error, "nginx does not follow the servers");
                }
                self.failure = held.as_ref().err().map(|why| (Instant::now(), why.clone()));
                held
            }
        };
        if let Ok(held) = &held {
            self.groups.iter_mut().for_each(|group| group.follow_closure(held));
        }
        let reading = |group: &Group| {
            let servers = held
                .as_ref()
                .map_err(Clone::clone)
                .and_then(|held| group.seen(held, &self.targets));
            let status = servers
                .map_or_else(|reason| BalancerStatus::Unreadable { reason }, BalancerStatus::Seen);
            Sight {
                group: group.name.clone(),
                status,
                remarks: group.remarks.clone(),
                site: group.site(),
                closure: group.closure,
            }
        };
        self.groups.iter().map(reading).collect()
    }

    /// The next look writes the list. A new server gets users only after a check, so the change cannot harm the others.
    async fn relist(backend: &mut Relisting<'_>, next: &ServerList) -> Result<(), String> {
        backend.mandate.list.clone_from(next);
        backend.store()
    }
}
