//! Finds the processes that listen on a port, and whether they belong to a service.

use std::collections::BTreeSet;

use baton_agent::port_owner::{ForeignProcess, Listener};
use baton_base::collect::CollectTree as _;

use baton_host::{processes, tcp_table};

/// Programs with which container engines publish a port. The container's own process holds no
/// socket on the host.
const PORT_FORWARDERS: [&str; 8] = [
    "docker-proxy",
    "dockerd",
    "conmon",
    "rootlessport",
    "rootlesskit",
    "slirp4netns",
    "pasta",
    "pasta.avx2",
];

/// Identifies the processes that belong to a service.
#[derive(Clone, Debug)]
pub enum ServiceProcesses {
    /// Processes in the control group of the main process, and those of the service's other units.
    Units {
        /// Main process of the service or of its container.
        main_pid: u32,
        /// Names of the other units.
        other_units: Vec<String>,
    },
    /// Descendants of the shim that has started this main process. The shim also becomes the parent
    /// of orphans.
    Shim(u32),
}

impl ServiceProcesses {
    /// Returns the ids of the processes; `None` if the main process has ended.
    fn members(&self, all_processes: &[u32]) -> Option<Vec<u32>> {
        let all_processes = all_processes.iter().copied();
        Some(match self {
            Self::Units { main_pid: main, other_units: others } => {
                let main_cgroup = processes::control_group(*main)?;
                let is_member = |process: &u32| {
                    processes::control_group(*process).is_some_and(|cgroup| {
                        cgroup.starts_with(&main_cgroup)
                            || cgroup.iter().any(|part| others.iter().any(|it| part == it.as_str()))
                    })
                };
                all_processes.filter(is_member).collect()
            }
            Self::Shim(main_pid) => {
                let shim = processes::parent(*main_pid)?;
                all_processes
                    .filter(|process| processes::ancestors(*process).any(|it| it == shim))
                    .collect()
            }
        })
    }
}

/// Returns the sockets that listen on `port`. Does blocking I/O. If a socket does not belong to the
/// service, this reads the file descriptors of all processes.
///
/// # Errors
/// The kernel's table cannot be read, or the service has exited.
pub fn listeners_on_port(port: u16, service: &ServiceProcesses) -> Result<Vec<Listener>, String> {
    let sockets = tcp_table::listening().map_err(|it| format!("the list of ports: {it}"))?;
    let port_sockets = sockets.into_iter().filter(|it| it.local.port() == port);
    let mut unmatched_sockets = port_sockets.map(|it| (it.inode, it.local)).collect_map();
    if unmatched_sockets.is_empty() {
        return Ok(Vec::new());
    }
    let all_processes = processes::all();
    let members = service.members(&all_processes).ok_or("its process has ended")?;
    let (mut listeners, mut has_hidden_member) = (Vec::new(), false);
    // The members come first, because systemd holds the socket of a service, too.
    for process in
        members.iter().chain(all_processes.iter().filter(|it| !members.contains(it))).copied()
    {
        let is_member = members.contains(&process);
        let sockets = processes::sockets(process);
        has_hidden_member |= is_member && sockets.is_none();
        for address in sockets.iter().flatten().filter_map(|inode| unmatched_sockets.remove(inode))
        {
            listeners.push(Listener {
                address,
                foreign_process: describe_process(process).filter(|_| !is_member),
            });
        }
        if unmatched_sockets.is_empty() {
            break;
        }
    }
    // A daemon that is not root cannot inspect a service whose executable has capabilities.
    let foreign_process = (!has_hidden_member).then_some(ForeignProcess::Hidden);
    listeners.extend(
        unmatched_sockets
            .into_values()
            .map(|address| Listener { address, foreign_process: foreign_process.clone() }),
    );
    Ok(listeners)
}

/// Returns the TCP ports at which a service listens. Does blocking I/O.
pub fn ports_of(service: &ServiceProcesses) -> BTreeSet<u16> {
    let members = service.members(&processes::all()).unwrap_or_default();
    let inodes = members.into_iter().filter_map(processes::sockets).flatten().collect_set();
    let sockets = tcp_table::listening().unwrap_or_default().into_iter();
    sockets.filter(|it| inodes.contains(&it.inode)).map(|it| it.local.port()).collect()
}

/// Returns `None` for a process that holds ports on behalf of others.
fn describe_process(process: u32) -> Option<ForeignProcess> {
    let Some(name) = processes::name(process) else { return Some(ForeignProcess::Hidden) };
    let holds_for_others =
        (process == 1 && name == "systemd") || PORT_FORWARDERS.contains(&name.as_str());
    let cgroup = processes::control_group(process).unwrap_or_default();
    let unit = cgroup.iter().filter_map(|it| it.to_str()).rfind(|it| it.ends_with(".service"));
    (!holds_for_others).then(|| ForeignProcess::Found {
        name,
        pid: process,
        unit: unit.map(str::to_owned),
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::fd::OwnedFd;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_port_belongs_to_the_service_only_if_one_of_its_processes_holds_it() {
        let [own, other] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let ports = [&own, &other].map(|it| it.local_addr().unwrap().port());
        // The test process acts both as the child's shim and as an unrelated program.
        let socket = Stdio::from(OwnedFd::from(own));
        let mut child = Command::new("sleep").arg("60").stdin(socket).spawn().unwrap();
        let found = ports.map(|port| listeners_on_port(port, &ServiceProcesses::Shim(child.id())));
        child.kill().unwrap();
        child.wait().unwrap();
        let [own, other] = found.map(|it| it.unwrap().remove(0).foreign_process);
        assert_eq!(own, None);
        let test_pid = std::process::id();
        assert!(
            matches!(other, Some(ForeignProcess::Found { pid: process, .. }) if process == test_pid)
        );
    }
}
