//! Counts each server's requests from the access log that nginx writes for baton. The log is a
//! file: with a socket, nginx would fill its error log while the daemon is stopped.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use baton_files::access::FileAccess;
use baton_guard::request_counts::{Details, RequestCount};
use baton_guard::routes::counts::{self, RequestOutcome};
use rustix::fs::{Mode, OFlags};

use super::journal::LINES_MAX;
use super::site_template::OTHER_RELEASE_PREFIX;

/// Size at which the file is truncated. Lines that arrive in that instant are not counted.
const LOG_BYTES_MAX: u64 = 1024 * 1024;

/// Bytes that one poll reads: about 100,000 requests.
pub(super) const READ_BYTES_MAX: u64 = 8 * LOG_BYTES_MAX;

/// An aborted request counts as hung if the client waited at least this long. Browsers cancel many
/// requests sooner.
const HUNG_THRESHOLD_SECONDS: f64 = 1.0;

/// Requests that one server has finished: in total, and by route and outcome.
#[derive(Debug, Default)]
pub(super) struct FinishedRequests {
    pub(super) count: RequestCount,
    pub(super) routes: BTreeMap<(String, RequestOutcome), u32>,
    /// The first few requests with a status from 500 on, or that hung: `POST /orders 500`.
    pub(super) failures: Vec<String>,
    pub(super) failure_count: usize,
}

#[derive(Debug, Default)]
pub(super) struct AccessLogReader {
    /// Inode of the file, and the bytes of it that have been counted.
    position: Option<(u64, u64)>,
}

impl AccessLogReader {
    /// Returns the requests that have finished since the last call. The first call finds none.
    pub(super) fn read(
        &mut self,
        path: &Path,
        upstream: &str,
    ) -> io::Result<BTreeMap<SocketAddr, FinishedRequests>> {
        let mut file = open(path)?;
        let metadata = file.metadata()?;
        close_to_others(&file, path)?;
        let start = match self.position {
            None => metadata.len(),
            Some((inode, counted_bytes))
                if inode == metadata.ino() && counted_bytes <= metadata.len() =>
            {
                counted_bytes
            }
            Some(_) => 0, // it was rotated
        };
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(start))?;
        (&file).take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
        bytes.truncate(bytes.iter().rposition(|it| *it == b'\n').map_or(0, |at| at + 1));
        let end = start + bytes.len() as u64;
        let is_emptied = metadata.len() >= LOG_BYTES_MAX && file.set_len(0).is_ok();
        self.position = Some((metadata.ino(), if is_emptied { 0 } else { end }));
        Ok(count_lines(&String::from_utf8_lossy(&bytes), upstream))
    }
}

/// Creates the log before nginx does, which would let every user read it.
pub(super) fn create(path: &Path) -> io::Result<()> {
    FileAccess::Public.ensure_directory(path.with_file_name(""))?;
    match FileAccess::Public.create_new_file(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        file => close_to_others(&file?, path),
    }
}

/// The log has the path of each request. As with Debian's logs, only the group of the directory may
/// read it.
fn close_to_others(file: &File, path: &Path) -> io::Result<()> {
    if file.metadata()?.mode() & 0o007 == 0 {
        return Ok(());
    }
    std::os::unix::fs::fchown(file, None, Some(path.with_file_name("").metadata()?.gid()))?;
    baton_host::acl::grant(file, &[], baton_host::acl::OtherUsers::Close)
}

pub(super) fn open(path: &Path) -> io::Result<File> {
    // nginx's user may own the directory.
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.nlink() != 1 {
        return Err(io::Error::other("it is no plain file"));
    }
    Ok(file)
}

/// Splits the value of an `$upstream_…` variable into one item per attempt.
pub(super) fn split_list(list: &str) -> impl Iterator<Item = &str> {
    list.split(' ').filter(|it| *it != ":").map(|it| it.trim_end_matches(','))
}

/// Counts lines such as `10.0.0.1:80, 10.0.0.2:80|502, 200 |-, 0.1|0.1, 0.2|200|shop|GET /`. Each
/// attempt counts for its server. An attempt that the client aborted has no status. The log has the
/// requests of all upstreams, which may share servers.
pub(super) fn count_lines(lines: &str, upstream: &str) -> BTreeMap<SocketAddr, FinishedRequests> {
    let mut counts = BTreeMap::<_, FinishedRequests>::new();
    for line in lines.lines() {
        let mut fields = line.splitn(7, '|');
        let [addresses, statuses, header_times, extra, client_status, last_upstream, request] =
            [(); 7].map(|()| fields.next().unwrap_or_default());
        let (durations, markers) = extra.split_once(';').unwrap_or((extra, ""));
        let has_waited = || {
            split_list(durations).any(|length| {
                length.parse().is_ok_and(|seconds: f64| seconds >= HUNG_THRESHOLD_SECONDS)
            })
        };
        // After an internal redirect, a colon separates the attempts of the different upstreams.
        // `last_upstream` names only the upstream of the last location.
        let is_other_release = last_upstream.starts_with(OTHER_RELEASE_PREFIX)
            && last_upstream.ends_with(&format!("-of-{upstream}"));
        // A 404 is not counted if the other release has the file. A file that both releases lack
        // counts once, for the first server.
        let other_release_has_file =
            is_other_release && client_status.parse().is_ok_and(|status: u16| status < 400);
        let skipped_attempts = if other_release_has_file {
            split_list(addresses).count().saturating_sub(1)
        } else {
            0
        };
        let addresses = match other_release_has_file
            || matches!(last_upstream, "-" | "")
            || last_upstream.eq_ignore_ascii_case(upstream)
        {
            true => addresses,
            false => addresses.rsplit_once(" : ").unwrap_or_default().0,
        };
        let header_times = split_list(header_times)
            .map(|it| it.parse::<f64>().ok())
            .chain(std::iter::repeat(None));
        for ((address, status), seconds) in
            split_list(addresses).zip(split_list(statuses)).zip(header_times).skip(skipped_attempts)
        {
            let Ok(address) = address.parse() else { continue };
            let timing = seconds
                .map(|elapsed| Details::timed(1, (elapsed * 1_000.0).round() as u64))
                .unwrap_or_default();
            let served = |refused, redirected| RequestCount {
                served: 1,
                failed: 0,
                refused,
                details: Details { redirected, ..timing },
            };
            let count = match status.parse::<u16>() {
                // nginx logs 499 if the client has aborted the request.
                Err(_) if client_status == "499" => {
                    Details { unanswered: 1, ..Details::default() }.into()
                }
                Err(_) => continue,
                Ok(500..) => RequestCount::new(0, 1),
                Ok(400..) => served(1, 0),
                Ok(304 | ..300) => served(0, 0),
                Ok(_) => served(0, 1),
            };
            let finished = counts.entry(address).or_default();
            finished.count += count;
            let outcome = match status.parse::<u16>() {
                Ok(status @ 400..) => RequestOutcome::Error(status),
                Ok(_) if count.details.redirected > 0 && markers.starts_with("cookie") => {
                    RequestOutcome::CookieRedirect
                }
                Ok(_) => RequestOutcome::Served,
                Err(_) if has_waited() => RequestOutcome::Hung,
                Err(_) => continue,
            };
            let failure = match outcome {
                RequestOutcome::Error(500..) => Some(status),
                RequestOutcome::Hung => Some("without a response"),
                _ => None,
            };
            finished.failure_count += usize::from(failure.is_some());
            if let Some(failure) = failure.filter(|_| finished.failures.len() < LINES_MAX) {
                finished.failures.push(format!("{request} {failure}"));
            }
            *finished.routes.entry((counts::normalize(request), outcome)).or_default() += 1;
        }
    }
    counts
}
