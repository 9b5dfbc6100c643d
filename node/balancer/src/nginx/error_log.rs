//! Reads the lines of nginx's error logs that concern a group. baton uses the existing logs,
//! because adding its own `error_log` would disable the inherited ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use rustix::fs::{Mode, OFlags};

use super::binary::NginxBinary;
use super::files::GroupPaths;
use super::layout::{self, GroupLayout};
use super::syntax;

/// Bytes at the end of a log that one poll reads.
const READ_BYTES_MAX: u64 = 256 * 1024;

/// Age at which the configuration is read again: the first if there are new log lines, the second
/// in any case.
const ACTIVE_CONFIG_TTL: Duration = Duration::from_secs(30);
const IDLE_CONFIG_TTL: Duration = Duration::from_secs(600);

/// Messages that mean that nginx's own machine is faulty or out of resources. The numbers are
/// `ENOMEM`, `EMFILE`, `EROFS` and `EADDRNOTAVAIL`. Any client can cause other lines of the same
/// log levels. A full disk is left to the disk check.
const FAULT_MESSAGES: [&str; 6] = [
    "worker_connections are not enough",
    "exited on signal",
    "failed (12: ",
    "failed (24: ",
    "failed (30: ",
    "failed (99: ",
];

#[derive(Debug, PartialEq, Eq)]
pub struct ErrorLine {
    /// The line, starting at its level.
    pub text: String,
    /// If nginx itself is at fault, the message without the request details.
    pub fault: Option<String>,
}

/// Identifies the log lines of one group's sites.
#[derive(Debug, Default)]
struct SiteFilter {
    /// First `server_name` of each site, which is the one that nginx logs.
    names: BTreeSet<String>,
    /// Name of the upstream, and addresses of its servers.
    targets: BTreeSet<String>,
}

#[derive(Debug)]
pub struct ErrorLogReader {
    groups: BTreeMap<GroupName, SiteFilter>,
    /// Inode of each log, and the bytes of it that have been read.
    positions: BTreeMap<PathBuf, Option<(u64, u64)>>,
    config_read_at: Option<Instant>,
}

impl ErrorLogReader {
    pub fn new(groups: &BTreeSet<GroupName>) -> Self {
        let groups =
            groups.iter().map(|group| (group.clone(), SiteFilter::default())).collect_map();
        Self { groups, positions: BTreeMap::new(), config_read_at: None }
    }

    /// Returns the lines of each group since the last call. The first call finds none. Does
    /// blocking I/O.
    pub fn read(&mut self) -> Vec<(GroupName, Vec<ErrorLine>)> {
        self.refresh_config(IDLE_CONFIG_TTL);
        let text = String::from_iter(
            self.positions
                .iter_mut()
                .filter_map(|(path, position)| read_new_lines(path, position).ok()),
        );
        if !text.is_empty() {
            self.refresh_config(ACTIVE_CONFIG_TTL);
        }
        let lines_for = |sites: &SiteFilter| {
            text.lines().filter_map(|line| sites.parse_if_relevant(line)).collect()
        };
        self.groups.iter().map(|(group, sites)| (group.clone(), lines_for(sites))).collect()
    }

    /// Reads the configuration, unless the last read is younger than `max_age`. A configuration
    /// that nginx rejects is ignored, because it is not in use.
    fn refresh_config(&mut self, max_age: Duration) {
        if self.config_read_at.is_some_and(|at| at.elapsed() < max_age) {
            return;
        }
        self.config_read_at = Some(Instant::now());
        let Ok(binary) = NginxBinary::find() else { return };
        let Ok(texts) = binary.test() else { return };
        let config = syntax::parse(&texts);
        let mut logs = config
            .children_named("error_log")
            .map(|log| log.word(1))
            .chain(binary.default_error_log())
            .collect_set();
        for (group, sites) in &mut self.groups {
            let paths = GroupPaths::for_group(group);
            let Some(upstream) =
                GroupLayout::from_config(&config, &paths, binary.default_log()).upstream
            else {
                continue;
            };
            let blocks = layout::proxying_blocks(&config, &upstream);
            logs.extend(
                blocks
                    .iter()
                    .flat_map(|block| block.effective_directives("error_log", |_| true))
                    .map(|log| log.word(1)),
            );
            let names = blocks.iter().map(|block| {
                block.site().children_named("server_name").next().map_or("", |name| name.word(1))
            });
            let servers = config
                .descendants()
                .into_iter()
                .filter(|line| line.file == paths.servers && line.word(0) == "server");
            sites.names =
                names.map(|name| name.trim_start_matches('.').to_lowercase()).collect_set();
            sites.targets =
                servers.map(|line| line.word(1).to_owned()).chain([upstream]).collect_set();
        }
        let logs = logs
            .into_iter()
            .map(PathBuf::from)
            .filter(|path| path.is_absolute() && !path.starts_with("/dev"));
        self.positions = logs
            .map(|path| (path.clone(), self.positions.get(&path).copied().flatten()))
            .collect_map();
    }
}

impl SiteFilter {
    /// Parses a line, if it is an error of these sites or a fault of nginx as a whole.
    fn parse_if_relevant(&self, line: &str) -> Option<ErrorLine> {
        // A line looks like `DATE [level] PID#TID: *CONNECTION message, client: …`.
        let text = line.get(line.find('[')?..)?;
        let (level, rest) = text.split_once(' ')?;
        let message = rest.split_once(": ")?.1;
        let message = message
            .strip_prefix('*')
            .and_then(|rest| rest.split_once(' '))
            .map_or(message, |(_, rest)| rest);
        let (message, request) = message.split_once(", client: ").unwrap_or((message, ""));
        let is_fault = match level {
            "[error]" => message.starts_with("upstream sent too big header"),
            // A quoted path may come from a client, so only the text after it counts.
            "[crit]" | "[alert]" | "[emerg]" => message.rsplit('"').next().is_some_and(|end| {
                FAULT_MESSAGES.iter().any(|fault| end.contains(fault))
                    || (message.starts_with("open() ") && end.contains("failed (13: "))
            }),
            _ => return None,
        };
        let field =
            |name: &str| request.split_once(name).and_then(|(_, rest)| rest.split(',').next());
        let is_relevant = match (field(", upstream: \""), field(", server: ")) {
            (Some(url), _) => {
                url.split(['/', '"']).nth(2).is_some_and(|target| self.targets.contains(target))
            }
            (None, Some(name)) => self.names.contains(name),
            (None, None) => is_fault,
        };
        is_relevant.then(|| ErrorLine {
            text: text.to_owned(),
            fault: is_fault.then(|| message.to_owned()),
        })
    }
}

fn read_new_lines(path: &Path, position: &mut Option<(u64, u64)>) -> io::Result<String> {
    // nginx's user may own the directory.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let mut file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.nlink() != 1 {
        return Err(io::Error::other("it is no plain file"));
    }
    let start = match *position {
        None => metadata.len(),
        Some((inode, read_bytes)) if inode == metadata.ino() && read_bytes <= metadata.len() => {
            read_bytes
        }
        Some(_) => 0, // it was rotated
    };
    let (start, mut bytes) = (start.max(metadata.len().saturating_sub(READ_BYTES_MAX)), Vec::new());
    file.seek(SeekFrom::Start(start))?;
    file.take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
    bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1));
    *position = Some((metadata.ino(), start + bytes.len() as u64));
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_gets_only_its_errors_and_clients_cannot_fake_a_fault() {
        let sites = SiteFilter {
            names: ["shop".to_owned()].into(),
            targets: ["10.0.0.1:80".to_owned()].into(),
        };
        for (level, message, is_fault) in [
            ("alert", "768 worker_connections are not enough", Some(true)),
            (
                "crit",
                r#"*1 open() "/body/1" failed (13: Permission denied), client: ::1, server: shop, request: "POST /""#,
                Some(true),
            ),
            (
                "error",
                r#"*1 upstream timed out, client: ::1, server: shop, upstream: "http://10.0.0.1:80/""#,
                Some(false),
            ),
            (
                "crit",
                r#"*1 stat() "/exited on signal" failed (36: File name too long), client: ::1, server: shop"#,
                Some(false),
            ),
            (
                "error",
                r#"*1 upstream timed out, client: ::1, server: shop, upstream: "http://10.0.0.1:81/""#,
                None,
            ),
            ("error", "*1 client intended to send too large body, client: ::1, server: blog", None),
            ("crit", "*1 SSL_do_handshake() failed, client: ::1, server: 0.0.0.0:443", None),
            ("notice", "signal process started", None),
        ] {
            let line =
                sites.parse_if_relevant(&format!("2027/01/02 03:04:05 [{level}] 7#7: {message}"));
            assert_eq!(line.map(|line| line.fault.is_some()), is_fault, "{message}");
        }
    }
}
