//! Tracks leftovers: background processes that remain after the main process of a job run has
//! exited. They may continue until the job's timeout, alongside later runs.
//!
//! Each run has a record in its directory, so that leftovers are still known after a daemon
//! restart. Under systemd, a run takes the first unit of its job that no record holds.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_base::id::ReleaseId;
use baton_base::limits::JOB_STOP_TIMEOUT;
use baton_base::time::UnixTime;
use baton_rollout::job::agent::LeftoverProcesses;
use baton_rollout::job::state::RunId;
use serde::{Deserialize, Serialize};

use super::shim::SOCKET_FILE;
use super::shim::client::{ServiceHandle, ShimCommand};
use super::systemd::Systemd;
use super::systemd::task::TaskUnitState;
use baton_files::access::FileAccess;
use baton_host::clock;
use baton_host::store::write_atomically;

/// Directory for job runs, next to the state directories of the services. No group can have this
/// name.
pub(super) const JOBS_DIR: &str = ".jobs";

const RECORD_FILE: &str = "run.json";

/// Limit per job. It is enough for a job that runs every minute with the default timeout of an
/// hour.
const RUNS_WITH_LEFTOVERS_MAX: usize = 64;

/// How long killed leftovers stay listed, so that their report survives an election or a daemon
/// restart. The history of a job covers at least ten minutes, which keeps the log from accepting
/// the report twice.
const KILLED_RETENTION_SECS: u64 = 300;

/// A run counts as finished this long after its timeout, even if no daemon has observed its exit.
const UNOBSERVED_EXIT_DELAY_SECS: u64 = 3 * JOB_STOP_TIMEOUT.as_secs();

pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct RunRecord {
    run: RunId,
    release: ReleaseId,
    /// Unit of the run; `None` under a shim.
    unit: Option<String>,
    timeout: Duration,
    begun_at: UnixTime,
    #[serde(rename = "state")]
    phase: RunPhase,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum RunPhase {
    /// The main process runs, or is about to.
    Begun,
    /// The main process has exited, and background processes remain.
    Left,
    Killed {
        at: UnixTime,
        reason: String,
    },
    /// No process remains, and nothing is left to report.
    Over,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProcessStatus {
    Running,
    Finished,
    /// An admin has stopped the unit, or the machine has rebooted.
    Stopped,
}

/// Returns the directory of a run.
pub(super) fn directory(run_dir: &Path, RunId { group, job, due }: &RunId) -> PathBuf {
    run_dir.join(JOBS_DIR).join(group.as_str()).join(job.as_str()).join(due.0.to_string())
}

/// Returns the paths in a directory; none if it does not exist.
pub(super) fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns whether the run in a directory still has processes, or a report to make.
pub(super) fn is_active(dir: &Path) -> bool {
    RunRecord::read(dir)
        .is_some_and(|record| matches!(record.phase, RunPhase::Left | RunPhase::Killed { .. }))
}

/// Returns the units that runs of the same job as `dir` still hold.
pub(super) fn held_units(dir: &Path) -> Vec<String> {
    let active_runs = entries(dir.parent().unwrap_or(dir)).filter(|it| is_active(it));
    active_runs.filter_map(|it| RunRecord::read(&it)?.unit).collect()
}

/// Returns the unit of the run in a directory.
pub(super) fn unit_in(dir: &Path) -> Option<String> {
    RunRecord::read(dir)?.unit
}

/// Forgets a run whose processes were stopped together with their group.
pub(super) fn forget(dir: &Path) {
    let _ = fs::remove_file(dir.join(RECORD_FILE));
}

/// Records a run that is about to start in `dir`.
pub(super) fn record_start(
    dir: &Path,
    run: &RunId,
    release: ReleaseId,
    unit: Option<&str>,
    timeout: Duration,
) -> Result<(), String> {
    FileAccess::Private
        .ensure_directory(dir)
        .map_err(|error| format!("{}: {error}", dir.display()))?;
    let (run, unit) = (run.clone(), unit.map(str::to_owned));
    RunRecord { run, release, unit, timeout, begun_at: clock::wall(), phase: RunPhase::Begun }
        .write(dir)
}

impl RunRecord {
    fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(dir.join(RECORD_FILE)).ok()?).ok()
    }

    fn write(&self, dir: &Path) -> Result<(), String> {
        let text = serde_json::to_vec(self).map_err(|it| it.to_string())?;
        write_atomically(&dir.join(RECORD_FILE), &text).map_err(|it| it.to_string())
    }

    fn set_phase(mut self, dir: &Path, phase: RunPhase) {
        if let RunPhase::Killed { reason, .. } = &phase {
            tracing::warn!(group = %self.run.group, job = %self.run.job, "{reason}");
        }
        self.phase = phase;
        if let Err(error) = self.write(dir) {
            tracing::warn!(group = %self.run.group, job = %self.run.job, error, "the state of a run is not recorded");
        }
    }

    fn is_past_timeout(&self, now: UnixTime, extra_seconds: u64) -> bool {
        now.0 > self.begun_at.0.saturating_add(self.timeout.as_secs()).saturating_add(extra_seconds)
    }
}

/// Leftovers of all jobs on this server.
pub struct Leftovers {
    run_dir: PathBuf,
    shim: ShimCommand,
    systemd: Systemd,
}

impl Leftovers {
    pub(super) fn new(run_dir: PathBuf, shim: ShimCommand) -> Self {
        Self { run_dir, shim, systemd: Systemd::default() }
    }

    /// Returns the runs of each job, the newest first.
    fn jobs(&self) -> Vec<Vec<(PathBuf, RunRecord)>> {
        let runs = |job: PathBuf| {
            let mut runs = Vec::from_iter(
                entries(&job).filter_map(|dir| RunRecord::read(&dir).map(|it| (dir, it))),
            );
            runs.sort_by_key(|(_, it)| std::cmp::Reverse(it.run.due));
            runs
        };
        entries(&self.run_dir.join(JOBS_DIR)).flat_map(|group| entries(&group)).map(runs).collect()
    }

    pub fn list(&self) -> Vec<LeftoverProcesses> {
        let leftover = |(_, RunRecord { run, release, phase: state, .. })| match state {
            RunPhase::Begun | RunPhase::Left => {
                Some(LeftoverProcesses { run, release, kill_reason: None })
            }
            RunPhase::Killed { reason, .. } => {
                Some(LeftoverProcesses { run, release, kill_reason: Some(reason) })
            }
            RunPhase::Over => None,
        };
        self.jobs().into_iter().flatten().filter_map(leftover).collect()
    }

    /// Records whether a run has left processes behind. Call it after the main process has exited.
    pub(super) async fn record_exit(&mut self, run: &RunId) {
        let dir = directory(&self.run_dir, run);
        if let Some(record) = RunRecord::read(&dir).filter(|it| it.phase == RunPhase::Begun) {
            let has_leftovers =
                self.poll(&dir, &record).await.is_none_or(|it| it == ProcessStatus::Running);
            record.set_phase(&dir, if has_leftovers { RunPhase::Left } else { RunPhase::Over });
        }
    }

    /// Forgets the leftovers that have finished, and kills those whose time is up.
    pub async fn reap(&mut self) {
        for runs in self.jobs() {
            let mut leftover_run_count = 0;
            for (dir, record) in runs {
                leftover_run_count += usize::from(record.phase == RunPhase::Left);
                self.reap_run(&dir, record, leftover_run_count > RUNS_WITH_LEFTOVERS_MAX).await;
            }
        }
    }

    async fn reap_run(&mut self, dir: &Path, record: RunRecord, is_over_limit: bool) {
        let now = clock::wall();
        match record.phase {
            RunPhase::Over => return,
            RunPhase::Begun if record.is_past_timeout(now, UNOBSERVED_EXIT_DELAY_SECS) => {
                return self.record_exit(&record.run).await;
            }
            RunPhase::Begun => return,
            RunPhase::Left | RunPhase::Killed { .. } => {}
        }
        let killed = |cause: &str| RunPhase::Killed {
            at: now,
            reason: format!("processes that the run had started in the background {cause}"),
        };
        let next_phase = match (&record.phase, self.poll(dir, &record).await) {
            (RunPhase::Killed { .. }, Some(ProcessStatus::Running)) => {
                return self.stop(dir, &record).await;
            }
            (RunPhase::Killed { at, .. }, Some(_))
                if now.0.abs_diff(at.0) > KILLED_RETENTION_SECS =>
            {
                RunPhase::Over
            }
            (RunPhase::Left, Some(ProcessStatus::Finished)) => RunPhase::Over,
            (RunPhase::Left, Some(ProcessStatus::Stopped)) => {
                killed("were stopped by a person, or the server went down")
            }
            (RunPhase::Left, Some(ProcessStatus::Running)) if record.is_past_timeout(now, 0) => {
                killed(&format!("were killed after the job's timeout of {:?}", record.timeout))
            }
            (RunPhase::Left, Some(ProcessStatus::Running)) if is_over_limit => killed(&format!(
                "were killed, because {RUNS_WITH_LEFTOVERS_MAX} later runs have left processes, too"
            )),
            _ => return,
        };
        record.set_phase(dir, next_phase);
    }

    /// Returns `None` if systemd or the shim does not respond.
    async fn poll(&mut self, dir: &Path, record: &RunRecord) -> Option<ProcessStatus> {
        let count = match &record.unit {
            Some(unit) if self.systemd.task_state(unit).await.ok()? == TaskUnitState::Unknown => {
                return Some(ProcessStatus::Stopped);
            }
            Some(unit) => self.systemd.process_count(unit).await.ok()?,
            // A shim stays for as long as any process is left.
            None if !dir.join(SOCKET_FILE).exists() => 0,
            None => {
                ServiceHandle::new(dir, self.shim.for_jobs()).stray_count().await.ok()? as usize
            }
        };
        Some(if count > 0 { ProcessStatus::Running } else { ProcessStatus::Finished })
    }

    /// Ignores errors, because the next poll finds the processes again.
    async fn stop(&mut self, dir: &Path, record: &RunRecord) {
        match &record.unit {
            Some(unit) => _ = self.systemd.clear(unit).await,
            None => {
                _ = ServiceHandle::new(dir, self.shim.for_jobs())
                    .stop(libc::SIGTERM, JOB_STOP_TIMEOUT)
                    .await
            }
        }
    }
}
