//! A group's table in nftables. Any table can drop a packet, so this one works beside ufw, firewalld and
//! an admin's rules, and opens nothing that they close. It sees a packet before an engine redirects it
//! to a container.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use baton_api::systemctl::systemctl;
use baton_base::id::GroupName;
use baton_files::access::FileAccess;
use baton_traffic::balancer::external::IpNetwork;

use crate::systemd::{UNIT_DIR, unit_file};

const DIRECTORY: &str = "/etc/baton/ports";

/// Unit that loads the tables at boot, and after nftables has flushed its rules. No group's unit has
/// an underscore in this place.
const UNIT: &str = "baton_ports.service";

const CLIENTS_PREFIX: &str = "# Clients:";

/// Both slots of a group update its filter.
static UPDATE: Mutex<()> = Mutex::new(());

pub(super) struct PortFilter {
    pub(super) group: GroupName,
    pub(super) ports: BTreeSet<u16>,
}

impl PortFilter {
    fn file(&self) -> PathBuf {
        Path::new(DIRECTORY).join(format!("{}.nft", self.group))
    }

    /// Returns the machines that are let in; `None` if the ports are open.
    pub(super) fn clients(&self) -> Option<Vec<IpNetwork>> {
        let text = std::fs::read_to_string(self.file()).ok()?;
        let list = text.lines().find_map(|line| line.strip_prefix(CLIENTS_PREFIX))?;
        Some(list.split_whitespace().filter_map(|client| client.parse().ok()).collect())
    }

    /// Fails if nftables is missing, or the kernel refuses the table. Does blocking I/O.
    pub(super) fn check(&self) -> Result<(), String> {
        nft(&["--check", &self.render(&BTreeSet::new()).1])
    }

    /// Does blocking I/O.
    pub(super) fn close(&self, clients: &BTreeSet<IpNetwork>) -> Result<(), String> {
        let _update = UPDATE.lock().unwrap_or_else(PoisonError::into_inner);
        let ((chain, text), file) = (self.render(clients), self.file());
        if std::fs::read_to_string(&file).ok().as_ref() != Some(&text) {
            install_unit()?;
            (FileAccess::Public.ensure_directory(DIRECTORY))
                .and_then(|()| baton_files::file::replace(&file, &text))
                .map_err(|error| format!("{}: {error}", file.display()))?;
        }
        nft(&["list", "chain", "inet", &self.table(), &chain])
            .or_else(|_| nft(&["--file", &file.to_string_lossy()]))
    }

    /// Does blocking I/O.
    pub(super) fn open(&self) -> Result<(), String> {
        let _update = UPDATE.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.file().exists() {
            return Ok(());
        }
        nft(&[&format!("add table inet {0}; delete table inet {0}", self.table())])?;
        std::fs::remove_file(self.file())
            .map_err(|error| format!("{}: {error}", self.file().display()))
    }

    fn table(&self) -> String {
        format!("baton-{}", self.group)
    }

    /// Returns the name of the chain, which tells its content, and the text that replaces the table.
    ///
    /// Only the first packet of a connection is judged, so open connections go on. It is dropped
    /// without an answer, so a balancer that is let in a moment late gets through with its repetition.
    /// The server's own containers count as the server.
    fn render(&self, clients: &BTreeSet<IpNetwork>) -> (String, String) {
        let clients = Vec::from_iter(clients.iter().map(IpNetwork::to_string));
        let accept = |client: &String| {
            format!(
                "    {} saddr {client} accept\n",
                if client.contains(':') { "ip6" } else { "ip" }
            )
        };
        let ports = Vec::from_iter(self.ports.iter().map(u16::to_string)).join(", ");
        let rules = format!(
            "    type filter hook prerouting priority -150; policy accept;\n\
             \x20   meta l4proto != tcp accept\n\
             \x20   tcp dport != {{ {ports} }} accept\n\
             \x20   tcp flags & (syn | ack) != syn accept\n\
             \x20   fib daddr type != local accept\n\
             \x20   iifname {{ \"lo\", \"docker0\" }} accept\n\
             \x20   iifname \"podman*\" accept\n\
             \x20   iifname \"cni-podman*\" accept\n\
             \x20   iifname \"br-*\" ip saddr 172.16.0.0/12 accept\n\
             {}    counter drop\n",
            String::from_iter(clients.iter().map(accept))
        );
        let (table, chain) =
            (self.table(), format!("ports-{:.8}", blake3::hash(rules.as_bytes()).to_hex()));
        let text = format!(
            "# baton writes this file, and replaces any edit.\n{CLIENTS_PREFIX} {}\n\
             add table inet {table}\ndelete table inet {table}\n\
             table inet {table} {{\n  chain {chain} {{\n{rules}  }}\n}}\n",
            clients.join(" ")
        );
        (chain, text)
    }
}

/// Opens the ports of the groups that this server no longer runs, which another program may need. Does
/// blocking I/O.
pub(crate) fn open_all_except(stays_closed: impl Fn(&GroupName) -> bool) {
    let files = Path::new(DIRECTORY).read_dir().into_iter().flatten().flatten();
    let groups =
        files.filter_map(|file| file.file_name().to_str()?.strip_suffix(".nft")?.parse().ok());
    for group in groups.filter(|group| !stays_closed(group)) {
        let filter = PortFilter { group, ports: BTreeSet::new() };
        if let Err(error) = filter.open() {
            tracing::warn!(group = %filter.group, error, "the ports of a former group stay closed");
        }
    }
}

fn executable() -> Result<PathBuf, String> {
    baton_host::executable::find("nft").ok_or_else(|| "nftables is not installed".to_owned())
}

fn nft(args: &[&str]) -> Result<(), String> {
    let output = Command::new(executable()?).args(args).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("nft: {error}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| format!("nft: {}", stderr.lines().next().unwrap_or_default()))
}

fn install_unit() -> Result<(), String> {
    let load = format!("{} 'include \"{DIRECTORY}/*.nft\"'", executable()?.display());
    let text = format!(
        "# Written by baton.\n\
         [Unit]\n\
         Description=Ports that only the balancers of baton's groups may reach\n\
         DefaultDependencies=no\n\
         After=local-fs.target nftables.service\n\
         Wants=network-pre.target\n\
         Before=network-pre.target\n\
         PartOf=nftables.service\n\
         ReloadPropagatedFrom=nftables.service\n\
         ConditionDirectoryNotEmpty=/etc/baton\n\
         \n\
         [Service]\n\
         Type=oneshot\n\
         RemainAfterExit=yes\n\
         ExecStart={load}\n\
         ExecReload={load}\n\
         \n\
         [Install]\n\
         WantedBy=sysinit.target nftables.service\n"
    );
    let is_enabled = Path::new(UNIT_DIR).join("sysinit.target.wants").join(UNIT).is_symlink();
    let has_changed = unit_file::write(UNIT, &text).map_err(|error| format!("{UNIT}: {error}"))?;
    if has_changed || !is_enabled {
        systemctl(&["enable", "--now", "--no-block", UNIT])
    } else {
        Ok(())
    }
}
