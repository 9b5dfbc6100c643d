//! The scrub: a thread that slowly rereads the stored files to find corruption. The check before a
//! service starts trusts earlier hashes, so nothing else would notice a faulty disk.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::sleep;
use std::time::Duration;

use baton_agent::releases::{CheckScope, StoreEvent};
use baton_base::id::{GroupName, ReleaseId};
use baton_files::file::replace_private;
use baton_host::modified_files::ModifiedFiles;
use baton_host::store::Store;
use baton_protocol::node::Input;
use baton_service::services::Services;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::storage::find_damage;

/// Leaves the disk to the services that start after a boot.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(600);

/// Measured from the end of one pass to the start of the next.
const PASS_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// A small cloud disk delivers about thirty times as much.
const BYTES_PER_SECOND_MAX: u64 = 4 * 1024 * 1024;

/// A smaller read counts as this size, which also limits reads to 128 a second.
const READ_BYTES_MIN: u64 = 32 * 1024;

/// File in the data directory that stores the report, so that a restart of the daemon does not
/// clear its problems.
const REPORT_FILE: &str = "scrub.json";

/// Differences that the last pass found and did not repair.
#[derive(Debug, Default, Serialize, Deserialize)]
struct ScrubReport {
    store: Vec<ModifiedFiles>,
    directories: BTreeMap<GroupName, ModifiedFiles>,
}

/// The thread exits when the last handle is dropped.
#[derive(Clone)]
pub(crate) struct ScrubHandle {
    report: Arc<Mutex<ScrubReport>>,
    wake_tx: SyncSender<()>,
    crash_request_at: Arc<Mutex<Option<std::time::Instant>>>,
    store: Weak<Store>,
    services: Weak<Services>,
    inputs: mpsc::WeakSender<Input>,
}

impl ScrubHandle {
    pub(super) fn start(
        data_dir: &Path,
        store: &Arc<Store>,
        services: &Arc<Services>,
        result_tx: mpsc::Sender<Input>,
    ) -> io::Result<Self> {
        let file = data_dir.join(REPORT_FILE);
        let (report, (wake, wake_rx)) = (Arc::new(Mutex::new(load(&file))), sync_channel(1));
        // A sleeping thread must not keep the lock of the store.
        let (store, services) = (Arc::downgrade(store), Arc::downgrade(services));
        let handle = Self {
            report: Arc::clone(&report),
            wake_tx: wake,
            crash_request_at: Arc::default(),
            store: store.clone(),
            services: services.clone(),
            inputs: result_tx.downgrade(),
        };
        let scrubber = Scrubber { store, services, result_tx, report, file };
        let run = move || {
            let mut pause = FIRST_PASS_DELAY;
            while wake_rx.recv_timeout(pause) != Err(RecvTimeoutError::Disconnected)
                && scrubber.run_pass().is_some()
            {
                pause = PASS_INTERVAL;
            }
        };
        std::thread::Builder::new().name("scrub".to_owned()).spawn(run)?;
        Ok(handle)
    }

    pub(crate) fn is_usable(&self, release: ReleaseId) -> bool {
        self.store.upgrade().is_some_and(|store| store.is_usable(release))
    }

    /// Reads a stored release at the speed of the disk, and returns its damage, which the node then repairs.
    pub(crate) fn check_release(&self, release: ReleaseId, scope: CheckScope) -> Option<String> {
        let store = self.store.upgrade()?;
        let damage = find_damage(&store, release, scope).filter(|_| store.is_staged(release))?;
        let event = StoreEvent::Checked { release, damage: Some(damage.clone()) };
        self.inputs.upgrade()?.blocking_send(Input::Store(event)).ok()?;
        Some(damage)
    }

    /// See [`Services::repair_directory`].
    pub(crate) fn repair_directory(
        &self,
        group: &GroupName,
    ) -> Option<(ReleaseId, Result<Option<PathBuf>, String>)> {
        self.services.upgrade()?.repair_directory(group)
    }

    /// Starts a pass at once, or after the current one.
    pub(crate) fn request_pass(&self) {
        // A full queue means that a pass is already requested.
        let _ = self.wake_tx.try_send(());
    }

    /// Starts a pass, because a deleted or damaged file may have caused a crash. A crash loop starts
    /// one pass in ten minutes.
    pub(crate) fn request_pass_after_crash(&self) {
        let mut last_request = self.crash_request_at.lock().unwrap_or_else(PoisonError::into_inner);
        if last_request.is_none_or(|at| at.elapsed() >= FIRST_PASS_DELAY) {
            *last_request = Some(std::time::Instant::now());
            self.request_pass();
        }
    }

    /// Returns one file that still differs for the store, and one for each group's directory.
    /// Does blocking I/O.
    pub(crate) fn differing_files(&self) -> Vec<(Option<GroupName>, PathBuf)> {
        let first_difference = |group: Option<&GroupName>, differences: &ModifiedFiles| {
            Some((group.cloned(), differences.first_still_modified()?))
        };
        let ScrubReport { store, directories } = &*lock(&self.report);
        let store_file = store.iter().find_map(|files| first_difference(None, files));
        let directory_files =
            directories.iter().filter_map(|(group, files)| first_difference(Some(group), files));
        store_file.into_iter().chain(directory_files).collect()
    }
}

struct Scrubber {
    store: Weak<Store>,
    services: Weak<Services>,
    result_tx: mpsc::Sender<Input>,
    report: Arc<Mutex<ScrubReport>>,
    file: PathBuf,
}

impl Scrubber {
    /// Returns `None` if the node has stopped. The service directories come first, because their
    /// files are served to users.
    fn run_pass(&self) -> Option<()> {
        let throttle = &mut |bytes: u64| {
            let micros = bytes.max(READ_BYTES_MIN) * 1_000_000 / BYTES_PER_SECOND_MAX;
            sleep(Duration::from_micros(micros));
        };
        let directories = self.services.upgrade()?.scrub_directories(throttle);
        // A directory that cannot be read keeps its earlier differences.
        self.update(|report| report.directories.extend(directories));
        let result = self.store.upgrade()?.scrub(throttle);
        for release in result.corrupt {
            self.result_tx.blocking_send(Input::Store(StoreEvent::Corrupt { release })).ok()?;
        }
        self.update(|report| report.store = result.modified);
        Some(())
    }

    fn update(&self, change: impl FnOnce(&mut ScrubReport)) {
        let mut report = lock(&self.report);
        change(&mut report);
        report.store.retain(|files| files.first_still_modified().is_some());
        report.directories.retain(|_, files| files.first_still_modified().is_some());
        let text = serde_json::to_string(&*report).map_err(io::Error::from);
        if let Err(error) = text.and_then(|text| replace_private(&self.file, &text)) {
            tracing::warn!(%error, "cannot store the result of the scrub");
        }
    }
}

fn load(file: &Path) -> ScrubReport {
    let read_result = std::fs::read(file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    read_result.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, "cannot read the result of the last scrub");
        }
        ScrubReport::default()
    })
}

fn lock(report: &Mutex<ScrubReport>) -> MutexGuard<'_, ScrubReport> {
    report.lock().unwrap_or_else(PoisonError::into_inner)
}
