//! Thread that slowly reads the stored files again. The check before a start trusts their earlier
//! hashes, so nothing else would notice a faulty disk.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::thread::sleep;
use std::time::Duration;

use baton_host::differences::Differences;
use baton_host::store::Store;
use baton_protocol::agent::releases::StoreEvent;
use baton_protocol::id::GroupName;
use baton_protocol::node::Input;
use baton_service::services::Services;
use tokio::sync::{mpsc, watch};

/// Pause before the first pass, which leaves the disk to services that start after a boot.
const FIRST_PAUSE: Duration = Duration::from_secs(600);

/// Pause between the end of a pass and the next one.
const PAUSE: Duration = Duration::from_secs(24 * 3600);

/// Highest rate. A small cloud disk delivers about thirty times as much.
const BYTES_PER_SECOND_MAX: u64 = 4 * 1024 * 1024;

/// Size that a smaller read counts as. This also limits the reads, to 128 a second.
const READ_BYTES_MIN: u64 = 32 * 1024;

/// Differences that the last pass has left alone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScrubReport {
    pub(crate) store: Vec<Differences>,
    pub(crate) directories: BTreeMap<GroupName, Differences>,
}

/// Starts the thread. It ends with the node.
pub(super) fn start(
    store: &Arc<Store>,
    services: &Arc<Services>,
    tell: mpsc::Sender<Input>,
    reports: watch::Sender<ScrubReport>,
) -> std::io::Result<()> {
    // A sleeping thread must not keep the lock of the store.
    let (store, services) = (Arc::downgrade(store), Arc::downgrade(services));
    let run = move || {
        sleep(FIRST_PAUSE);
        while let Some(report) = pass(&store, &services, &tell) {
            reports.send_replace(report);
            sleep(PAUSE);
        }
    };
    std::thread::Builder::new().name("scrub".to_owned()).spawn(run).map(drop)
}

fn pass(
    store: &Weak<Store>,
    services: &Weak<Services>,
    tell: &mpsc::Sender<Input>,
) -> Option<ScrubReport> {
    let pace = &mut |bytes: u64| {
        sleep(Duration::from_micros(bytes.max(READ_BYTES_MIN) * 1_000_000 / BYTES_PER_SECOND_MAX));
    };
    let result = store.upgrade()?.scrub(pace);
    for release in result.corrupt {
        tell.blocking_send(Input::Store(StoreEvent::Corrupt { release })).ok()?;
    }
    let directories = services.upgrade()?.scrub_directories(pace);
    Some(ScrubReport { store: result.differences, directories })
}
