//! Determines when this server got the binary that it runs. The mesh's level (the version of the
//! features that all its servers support) rises a week after the last server was upgraded.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use baton_base::level::Level;
use baton_base::time::UnixTime;

use baton_host::{clock, store};

/// File in the data directory with the daemon's level, and the time of its first start. Older
/// daemons ignore it.
const UPGRADE_FILE: &str = "upgraded";

/// Returns the later of two times: when a daemon of this level first started, and when the binary
/// was installed. The installation time also advances if an admin has downgraded the package in
/// between.
pub(super) fn load_or_record(data_dir: &Path) -> UnixTime {
    let path = data_dir.join(UPGRADE_FILE);
    let prefix = format!("level {} since ", Level::HIGHEST);
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let recorded_time = text.strip_prefix(&prefix).and_then(|time| time.trim().parse().ok());
    let first_start = recorded_time.unwrap_or_else(|| {
        let now = clock::wall().0;
        if let Err(error) = store::write_atomically(&path, format!("{prefix}{now}\n").as_bytes()) {
            tracing::warn!(%error, "each start of the daemon will delay the rise of the mesh's level");
        }
        now
    });
    let binary = std::fs::metadata("/proc/self/exe").ok();
    let installed_at = binary.and_then(|it| u64::try_from(it.ctime()).ok());
    UnixTime(first_start.max(installed_at.unwrap_or_default()))
}
