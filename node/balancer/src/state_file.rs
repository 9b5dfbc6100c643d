//! Maintains HAProxy's server-state file, so that drained servers stay drained across a restart or
//! reload (configuration manual, "load-server-state-from-file").
//!
//! Without the file, HAProxy gives every server its full weight until the server's agent has
//! responded. HAProxy 2 also warns if the file is missing, and with `zero-warning` it then does not
//! start. So the file always exists, even if it lists no server.

use baton_files::access::FileAccess;
use baton_files::file::AtomicWriter;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_base::slot::ServerName;
use baton_traffic::balancer::reading::{AgentCheckState, BackendServer};

/// First line of the file: the version of its format.
const VERSION: &str = "1";

/// Positions of the fields in a line of this version (management guide, section 9.3, "show servers
/// state").
const BACKEND: usize = 1;
const NAME: usize = 3;
const ADDRESS: usize = 4;
const WEIGHT: usize = 7;
const CONFIGURED_WEIGHT: usize = 8;
const PORT: usize = 18;

/// Number of fields that HAProxy requires. The later fields would override settings for TLS and for
/// checks.
const FIELD_COUNT: usize = 20;

/// Directory of the rules by which systemd creates files at boot, before it starts any service
/// (tmpfiles.d(5)).
const TMPFILES_DIRECTORY: &str = "/etc/tmpfiles.d";

/// Returns the path of a group's file. It lies beside HAProxy's socket, where HAProxy may read it.
pub fn path(socket: &Path, group: &GroupName) -> PathBuf {
    socket.with_file_name(format!("baton-{group}.state"))
}

/// Creates a state file without servers, unless the file exists.
pub fn create(path: &Path) -> io::Result<()> {
    match FileAccess::Public.create_new_file(path) {
        Ok(mut file) => writeln!(file, "{VERSION}"),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// Makes systemd create the state file at each boot, because a boot empties `/run`. HAProxy may
/// start before the daemon, or without it.
pub fn create_at_boot(path: &Path, group: &GroupName) -> io::Result<()> {
    let rules = Path::new(TMPFILES_DIRECTORY).join(format!("baton-{group}.conf"));
    let path = baton_api::systemctl::quote_argument(&path.to_string_lossy());
    let text = format!(
        "# Written by baton. With zero-warning, HAProxy does not start without its server-state file.\n\
         f {path} 0644 - - - {VERSION}\\n\n"
    );
    if fs::read_to_string(&rules).is_ok_and(|current| current == text) {
        return Ok(());
    }
    FileAccess::Public.ensure_directory(TMPFILES_DIRECTORY)?;
    baton_host::store::write_atomically_with(FileAccess::Public, &rules, text.as_bytes())
        .map_err(io::Error::other)
}

/// Port that each server will have after the next reload, by its name in HAProxy. It includes the
/// slots that this reload adds.
pub type NextPorts = BTreeMap<String, u16>;

/// Changes that a reload is about to make to a backend.
pub(crate) struct PendingChanges<'a> {
    pub(crate) backend: &'a str,
    pub(crate) ports: &'a NextPorts,
    /// Response of the running HAProxy to `show servers state`.
    pub(crate) states: &'a str,
}

/// Writes the changes into the file before a reload. Otherwise the reload would restore the old
/// ports, and send users to idle slots.
pub(crate) fn write_pending(path: &Path, pending: &PendingChanges<'_>) -> io::Result<()> {
    match fs::read_to_string(path) {
        Ok(text) if !pending.ports.is_empty() => replace(path, &pending.apply_to(&text)),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

impl PendingChanges<'_> {
    fn apply_to(&self, text: &str) -> String {
        let with_next_port = |line: &str| {
            let mut fields = Vec::from_iter(line.split(' ').map(str::to_owned));
            let next_port = fields.get(NAME).and_then(|name| self.ports.get(name));
            if let Some((next, port)) = next_port.zip(fields.get_mut(PORT)) {
                *port = next.to_string();
            }
            fields.join(" ") + "\n"
        };
        let lines = text.lines().chain(self.states.lines()).map(|it| Vec::from_iter(it.split(' ')));
        let backend_rows =
            Vec::from_iter(lines.filter(|it| it.get(BACKEND) == Some(&self.backend)));
        let new_rows = self.ports.iter().filter_map(|(name, port)| {
            let is_new = backend_rows.iter().all(|fields| fields.get(NAME) != Some(&name.as_str()));
            // HAProxy warns if this id differs from the backend's.
            let backend_id = backend_rows.first()?.first().filter(|_| is_new)?;
            // The server starts as up, with weight 0 of 100, until its agent has responded.
            Some(format!(
                "{backend_id} {} 0 {name} - 2 0 0 100 0 6 3 4 6 22 0 0 - {port} -\n",
                self.backend
            ))
        });
        text.lines().map(with_next_port).chain(new_rows).collect()
    }
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    AtomicWriter { access: Some(FileAccess::Public), is_durable: false }
        .write(path, text.as_bytes())
}

/// State file of one backend. Dropping this value empties the file, because stale states do harm.
pub(super) struct StateFile {
    path: PathBuf,
    /// Content that was written last.
    last_written_text: String,
    last_write_failed: bool,
}

impl StateFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, last_written_text: String::new(), last_write_failed: false }
    }

    /// Updates the file from a response to `show servers state`. A persistent error is logged once.
    pub(super) fn update(
        &mut self,
        states: &str,
        backend: &str,
        servers: &BTreeMap<ServerName, BackendServer>,
        ports: &NextPorts,
    ) {
        let text =
            PendingChanges { backend, ports, states }.apply_to(&render(states, backend, servers));
        if text == self.last_written_text && !self.last_write_failed && self.path.exists() {
            return;
        }
        let result = replace(&self.path, &text);
        if let (Err(error), false) = (&result, self.last_write_failed) {
            let path = self.path.display();
            tracing::warn!(%path, %error, "a restart of HAProxy will reset the weights for a second");
        }
        (self.last_written_text, self.last_write_failed) = (text, result.is_err());
    }

    /// Makes sure that the file exists while HAProxy does not respond. Errors are ignored, because
    /// the directory may be missing then.
    pub(super) fn ensure_exists(&self) {
        let _ = create(&self.path);
    }
}

impl Drop for StateFile {
    fn drop(&mut self) {
        let _ = replace(&self.path, &format!("{VERSION}\n"));
    }
}

/// Returns the content of the file. HAProxy prefers the addresses and ports in this file to those
/// in its configuration. So the file omits addresses, and lists only the servers whose weight an
/// agent has reduced, or whose machine is gone.
fn render(states: &str, backend: &str, servers: &BTreeMap<ServerName, BackendServer>) -> String {
    let row_to_keep = |line: &str| {
        let mut fields: [&str; FIELD_COUNT] =
            line.split(' ').take(FIELD_COUNT).collect::<Vec<_>>().try_into().ok()?;
        let server = servers.get(&fields[NAME].parse().ok()?)?;
        let is_limited =
            fields[WEIGHT] != fields[CONFIGURED_WEIGHT] || server.state == "DOWN (agent)";
        let is_gone =
            server.state.starts_with("DOWN") && server.agent_check == AgentCheckState::Unreachable;
        fields[ADDRESS] = "-";
        (fields[BACKEND] == backend && (is_limited || is_gone)).then(|| fields.join(" ") + "\n")
    };
    let lines = states.split_once('\n').filter(|(version, _)| *version == VERSION);
    let lines: String =
        lines.into_iter().flat_map(|(_, it)| it.lines()).filter_map(row_to_keep).collect();
    format!("{VERSION}\n{lines}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newly_added_slot_starts_with_weight_zero() {
        let ports = NextPorts::from([("a".to_owned(), 81), ("a:2".to_owned(), 82)]);
        let pending =
            PendingChanges { backend: "web", ports: &ports, states: "1\n5 web 1 a 10.0.0.1\n" };
        let text = pending.apply_to("1\n");
        assert_eq!(text, "1\n5 web 0 a:2 - 2 0 0 100 0 6 3 4 6 22 0 0 - 82 -\n");
        assert_eq!(pending.apply_to(&text), text);
    }

    #[test]
    fn only_states_set_by_agents_are_saved() {
        let line = |backend: &str, name: &str, weight: u8| {
            format!(
                "5 {backend} 1 {name} 10.0.0.1 2 0 {weight} 100 2 6 3 4 6 22 0 0 - 80 - 0 0 - - 7401\n"
            )
        };
        let lines = [
            line("web", "a", 5),
            line("web", "b", 100),
            line("web", "c", 100),
            line("api", "a", 7),
        ];
        let servers = [("a", "UP"), ("b", "DOWN"), ("c", "DOWN (agent)")];
        let servers = servers.map(|(name, state)| {
            (
                name.parse().unwrap(),
                BackendServer { state: state.to_owned(), ..BackendServer::up() },
            )
        });
        assert_eq!(
            render(
                &format!("1\n# be_id be_name\n{}5 web 1 a\n", lines.concat()),
                "web",
                &servers.into()
            ),
            "1\n5 web 1 a - 2 0 5 100 2 6 3 4 6 22 0 0 - 80 -\n5 web 1 c - 2 0 100 100 2 6 3 4 6 22 0 0 - 80 -\n"
        );
    }
}
