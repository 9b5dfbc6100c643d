//! Facts about a running service, from its unit and its processes.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use baton_protocol::artifact::service::Probe;

use super::Request;
use crate::config::UnitConfig;
use crate::exit::Failed;
use crate::service::probe::probe;
use crate::service::secrets::Secrets;
use crate::service::systemd::{Systemd, UnitSettings, UnitState};

/// Paths at which services usually say whether they are ready.
const READY_PATHS: [&str; 4] = ["/ready", "/health", "/healthz", "/"];

/// Path that no service has.
const UNKNOWN_PATH: &str = "/baton-adopt-asks-for-no-such-page";

/// Time limit for the answer to a probe.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// State of a listening socket in `/proc/net/tcp`.
const LISTENS: &str = "0A";

/// Service that is to be adopted.
pub(super) struct Service {
    pub(super) unit: UnitConfig,
    pub(super) workers: Vec<String>,
    pub(super) port: u16,
    user: String,
    ready: Probe,
}

impl Service {
    /// Asks systemd and the kernel for everything that the request leaves open.
    pub(super) async fn inspect(request: &Request) -> Result<Self, Failed> {
        let (name, workers) =
            (request.name(), request.units.iter().skip(1).cloned().collect::<Vec<_>>());
        let mut systemd = Systemd::default();
        let process = process_of(&mut systemd, name).await?;
        for worker in &workers {
            process_of(&mut systemd, worker).await?;
        }
        let settings = systemd.settings(name).await.map_err(Failed::error)?;
        let directory = directory(request, &settings)?;
        let persist = match request.persist.as_slice() {
            [] => kept_by_server(&directory, process),
            named => named.to_vec(),
        };
        let unit = UnitConfig::adopted(name, &directory, &persist).map_err(Failed::refused)?;
        if let Some(missing) = unit.persist.iter().find(|it| !unit.directory.join(it).exists()) {
            let text = format!("--persist {}: is not in {directory}", missing.display());
            return Err(Failed::refused(text));
        }
        let port = match request.port {
            Some(port) => port,
            None => only_port(&ports_in(&settings.cgroup))?,
        };
        let ready = readiness(request.ready.as_deref(), port).await?;
        let user = if settings.user.is_empty() { "root".to_owned() } else { settings.user };
        Ok(Self { unit, workers, port, user, ready })
    }

    pub(super) fn in_words(&self) -> String {
        let ready = ready_in_words(&self.ready);
        let persist: Vec<_> = self.unit.persist.iter().map(|it| it.display().to_string()).collect();
        let kept = match persist.as_slice() {
            [] => "nothing in it belongs to the server".to_owned(),
            paths => format!("paths that stay on the server: {}", paths.join(", ")),
        };
        format!(
            "{}: {}, user {}, port {}, {ready}; {kept}",
            self.unit.name,
            self.unit.directory.display(),
            self.user,
            self.port
        )
    }

    /// Returns a `baton.toml` for the service.
    pub(super) fn definition(&self) -> String {
        let name = self.unit.name.split(['.', '@']).next().unwrap_or_default();
        definition(name, &self.ready, self.port)
    }
}

async fn process_of(systemd: &mut Systemd, name: &str) -> Result<u32, Failed> {
    match systemd.state(name).await.map_err(Failed::error)? {
        UnitState::Running { process, .. } => Ok(process),
        _ => Err(Failed::refused(format!(
            "{name} does not run: systemctl status {name}. A new server needs no adoption, only the unit and the node.toml of the others"
        ))),
    }
}

pub(super) fn ready_in_words(ready: &Probe) -> String {
    match ready {
        Probe::Http(url) => format!("ready at {url}"),
        _ => "ready when it accepts connections".to_owned(),
    }
}

/// Returns the part of a `baton.toml` that every service needs.
pub(super) fn definition(name: &str, ready: &Probe, port: u16) -> String {
    let port = format!(":{port}");
    let ready = match ready {
        Probe::Http(url) => format!("http = \"{}\"", url.replacen(&port, ":${port}", 1)),
        _ => "tcp = \"127.0.0.1:${port}\"".to_owned(),
    };
    format!(
        "# Each release needs this file. `baton config example baton.toml` explains every key.\n\
             service = \"{name}\"\n\n[ready]\n{ready}\n"
    )
}

fn directory(request: &Request, settings: &UnitSettings) -> Result<String, Failed> {
    if !settings.root.is_empty() {
        let text = format!("{} has a RootDirectory, which is not supported", request.name());
        return Err(Failed::refused(text));
    }
    let named = request.directory.clone().or_else(|| {
        let directory = settings.directory.trim_start_matches('!');
        (!directory.is_empty() && directory != "~").then(|| directory.to_owned())
    });
    named.ok_or_else(|| {
        let text = format!("{} has no WorkingDirectory: name it with --directory", request.name());
        Failed::refused(text)
    })
}

/// Returns the entries of a directory that belong to the server and not to a release, as far as one can tell: those that
/// git ignores, that the service has written, or that only the service's user owns.
fn kept_by_server(directory: &str, process: u32) -> Vec<String> {
    let (owner, process) = (fs::metadata(directory), fs::metadata(format!("/proc/{process}")));
    let started = process.as_ref().ok().and_then(|it| it.modified().ok());
    let started = started.unwrap_or(SystemTime::now());
    let user = process.map(|process| process.uid()).ok();
    let user = user.filter(|user| *user != 0 && owner.is_ok_and(|owner| owner.uid() != *user));
    let ignored = ignored_by_git(directory);
    let belongs = |entry: &DirEntry, name: &str| {
        let is_own = entry.metadata().is_ok_and(|entry| Some(entry.uid()) == user);
        let is_kept = name == ".git" || name.starts_with(".env") || ignored.contains(name);
        is_kept || is_own || has_changed_since(&entry.path(), started)
    };
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let named = entries.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry)));
    let kept = named.filter(|(name, entry)| {
        !["__pycache__", "baton.toml"].contains(&name.as_str()) && belongs(entry, name)
    });
    let mut kept: Vec<_> = kept.map(|(name, _)| name).collect();
    kept.sort();
    kept
}

/// Returns the names in a directory that its git repository ignores; none if it has no repository.
fn ignored_by_git(directory: &str) -> BTreeSet<String> {
    // The repository may belong to another user than root.
    let mut git = Command::new("git");
    git.args(["-c", "safe.directory=*", "-C", directory, "ls-files", "--others", "--ignored"]);
    git.args(["--exclude-standard", "--directory", "-z"])
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    let found = git.output().map(|output| output.stdout).unwrap_or_default();
    let found = String::from_utf8_lossy(&found).into_owned();
    let names = found.split('\0').map(|path| path.trim_end_matches('/'));
    names.filter(|name| !name.is_empty() && !name.contains('/')).map(str::to_owned).collect()
}

fn has_changed_since(path: &Path, time: SystemTime) -> bool {
    let mut open: Vec<PathBuf> = vec![path.to_owned()];
    while let Some(path) = open.pop() {
        let Ok(metadata) = path.symlink_metadata() else { continue };
        if metadata.modified().is_ok_and(|modified| modified > time) {
            return true;
        }
        if metadata.is_dir() && path.file_name().is_none_or(|name| name != "__pycache__") {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            open.extend(entries.map(|entry| entry.path()));
        }
    }
    false
}

/// Returns the ports at which the processes of a control group accept connections.
pub(super) fn ports_in(cgroup: &str) -> BTreeSet<u16> {
    let processes = fs::read_to_string(format!("/sys/fs/cgroup{cgroup}/cgroup.procs"));
    processes.unwrap_or_default().lines().flat_map(ports_of).collect()
}

pub(super) fn only_port(ports: &BTreeSet<u16>) -> Result<u16, Failed> {
    match (ports.first(), ports.len()) {
        (Some(port), 1) => Ok(*port),
        (None, _) => {
            Err(Failed::refused("the service listens at no TCP port: name one with --port"))
        }
        _ => {
            Err(Failed::refused(format!("the service listens at {ports:?}: name one with --port")))
        }
    }
}

fn ports_of(process: &str) -> BTreeSet<u16> {
    let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    let links = files.filter_map(|file| fs::read_link(file.path()).ok());
    let sockets: BTreeSet<String> = links
        .filter_map(|link| {
            let link = link.to_str()?;
            Some(link.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned())
        })
        .collect();
    let table =
        |name| fs::read_to_string(format!("/proc/{process}/net/{name}")).unwrap_or_default();
    [table("tcp"), table("tcp6")].iter().flat_map(|table| listening(table, &sockets)).collect()
}

/// Returns the ports of listening `sockets` in a table such as `/proc/net/tcp` (proc(5)).
fn listening(table: &str, sockets: &BTreeSet<String>) -> Vec<u16> {
    let port = |line: &str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
        let (_, port) = local.rsplit_once(':')?;
        (*state == LISTENS && sockets.contains(*inode))
            .then(|| u16::from_str_radix(port, 16).ok())?
    };
    table.lines().filter_map(port).collect()
}

pub(super) async fn readiness(path: Option<&str>, port: u16) -> Result<Probe, Failed> {
    let paths = path.map_or_else(|| READY_PATHS.to_vec(), |path| vec![path]);
    let at = |path| Probe::Http(format!("http://127.0.0.1:{port}{path}"));
    // Only root on this server sees the answers.
    let secrets = Secrets::default();
    // A service that answers at every path has no path of its own for this, and its next version may refuse a guessed one.
    if path.is_none()
        && probe(&at(UNKNOWN_PATH), Path::new("/"), None, ANSWERS_WITHIN, &secrets).await.is_ok()
    {
        return Ok(at("/"));
    }
    let mut seen = String::new();
    for path in paths {
        let ready = at(path);
        match probe(&ready, Path::new("/"), None, ANSWERS_WITHIN, &secrets).await {
            Ok(()) => return Ok(ready),
            Err(error) => seen = error,
        }
    }
    match path {
        Some(path) => Err(Failed::refused(format!("the service is not ready at {path}: {seen}"))),
        None => Ok(Probe::Tcp(format!("127.0.0.1:{port}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listening_sockets_of_the_service_have_its_port() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
             0: 00000000:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000  0 0 51 1 0 100 0\n\
             1: 0100007F:1F91 00000000:0000 0A 00000000:00000000 00:00000000 00000000  0 0 52 1 0 100 0\n\
             2: 0100007F:1F90 0100007F:9C40 01 00000000:00000000 00:00000000 00000000  0 0 53 1 0 100 0\n";
        let own = ["51", "53"].map(str::to_owned).into();
        assert_eq!(listening(table, &own), [8080]);
    }
}
