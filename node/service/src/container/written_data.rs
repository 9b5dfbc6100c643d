//! Tells the data among the files that a container has written from those that nobody misses: caches,
//! logs, files of the system, and whatever each start writes anew.
//!
//! A start ends when the service first passes its probe, because no user reaches it earlier. The
//! daemon records that time, and the rescue reads it without a daemon.

use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;

use super::inspection::ContainerInfo;
use baton_files::access::FileAccess;
use baton_files::engine::ContainerEngine;
use baton_files::paths::is_transient;

/// No container outlives a boot, and neither does this directory.
const READY_DIR: &str = "/run/baton-ready";

/// Longest time that counts as the start, also of a worker, which has no probe.
const START_MAX: Duration = Duration::from_secs(120);

/// Paths that change when an admin installs a tool in a container, or that web servers use as buffers.
const SYSTEM_PATHS: [&str; 22] = [
    "/bin",
    "/dev",
    "/etc",
    "/lib",
    "/lib64",
    "/run",
    "/sbin",
    "/usr/bin",
    "/usr/include",
    "/usr/lib",
    "/usr/libexec",
    "/usr/local/bin",
    "/usr/local/lib",
    "/usr/local/tomcat/work",
    "/usr/sbin",
    "/usr/share/doc",
    "/usr/share/man",
    "/var/lib/apt",
    "/var/lib/dpkg",
    "/var/lib/nginx",
    "/var/run",
    "/var/spool/nginx",
];

/// Sessions, whose loss costs a login, and Laravel's compiled views.
const RUNTIME_DIRECTORIES: [&str; 2] = ["sessions", "storage/framework"];

/// Hidden files of shells and editors, which `docker exec` leaves behind, and Celery's last run times.
const TRACE_NAMES: [&str; 4] = ["_history", ".viminfo", ".lesshst", "celerybeat-schedule"];

/// Decides which files of one container are data.
#[derive(Clone, Copy)]
pub(super) struct DataFilter {
    pub(super) started_until: Timestamp,
}

impl DataFilter {
    /// Does blocking I/O.
    pub(super) fn for_container(name: &str, container: &ContainerInfo) -> Self {
        let created_at: Timestamp = container.created.parse().unwrap_or_default();
        let latest = created_at.saturating_add(START_MAX).unwrap_or(created_at);
        Self { started_until: ready_time(name, container).map_or(latest, |at| at.min(latest)) }
    }

    /// Returns whether a file that is no database counts as data.
    pub(super) fn is_data(self, path: &Path, modified_at: Timestamp) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        modified_at > self.started_until
            && !is_transient(path)
            && !path
                .ancestors()
                .any(|parent| RUNTIME_DIRECTORIES.iter().any(|it| parent.ends_with(it)))
            && !SYSTEM_PATHS.iter().any(|system_path| path.starts_with(system_path))
            && !TRACE_NAMES.iter().any(|trace| name.contains(trace))
    }
}

fn record_path(name: &str) -> PathBuf {
    Path::new(READY_DIR).join(name)
}

fn ready_time(name: &str, container: &ContainerInfo) -> Option<Timestamp> {
    let record = std::fs::read_to_string(record_path(name)).ok()?;
    record.strip_prefix(&container.id)?.trim().parse().ok()
}

/// Records that a container has passed its probe at `time`, unless it has done so before.
pub(crate) async fn record_ready(engine: ContainerEngine, name: String, time: Timestamp) {
    let record = async {
        let container = ContainerInfo::inspect(engine, &name).await?;
        if ready_time(&name, &container).is_some() {
            return Ok(());
        }
        (FileAccess::Private.ensure_directory(Path::new(READY_DIR)))
            .and_then(|()| {
                FileAccess::Private.write(record_path(&name), format!("{} {time}", container.id))
            })
            .map_err(|error| error.to_string())
    };
    if let Err(error) = record.await {
        tracing::warn!(name, error, "the end of the container's start is not recorded");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_serving_container_writes_outside_of_caches_and_logs_is_data() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let filter = DataFilter { started_until: at(10) };
        for path in ["/app/uploads/cat.jpg", "/usr/src/app/orders.json", "/usr/share/nginx/html/a"]
        {
            assert!(filter.is_data(Path::new(path), at(11)), "{path}");
            assert!(!filter.is_data(Path::new(path), at(9)), "{path}");
        }
        for path in [
            "/var/cache/nginx/proxy_temp/1",
            "/tmp/upload",
            "/app/__pycache__/app.cpython-313.pyc",
            "/root/.npm/_update-notifier-last-checked",
            "/app/storage/framework/views/a.php",
            "/app/error.log",
            "/etc/nginx/conf.d/default.conf",
            "/root/.ash_history",
        ] {
            assert!(!filter.is_data(Path::new(path), at(11)), "{path}");
        }
    }
}
