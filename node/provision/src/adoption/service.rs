//! Adoption of a systemd service: finds its directory, port and readiness probe from its unit and
//! its processes.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use baton_agent::port_owner::foreign_listener;
use baton_base::collect::CollectTree as _;
use baton_spec::service::{Readiness, ReadinessProbe};

use super::{AdoptOptions, persist_paths};
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_host::config::UnitConfig;
use baton_host::mounts;
use baton_host::tcp_table::{self, TcpState};
use baton_service::directory::GroupDirectory;
use baton_service::listener::{self, ServiceProcesses};
use baton_service::probe::probe;
use baton_service::secrets::SecretRedactor;
use baton_service::systemd::{Systemd, UnitSettings, UnitState};

/// Paths at which services usually say whether they are ready.
const READY_PATHS: [&str; 4] = ["/ready", "/health", "/healthz", "/"];

/// Path that no service has.
const UNKNOWN_PATH: &str = "/baton-adopt-asks-for-no-such-page";

/// Parts of the names of units that usually serve several sites.
const SHARED_UNITS: [&str; 4] = ["fpm", "nginx", "apache2", "httpd"];

pub(super) struct InspectedService {
    pub(super) unit: UnitConfig,
    pub(super) workers: Vec<String>,
    pub(super) together: Vec<String>,
    /// If set, only the service's own units can see its releases, for this reason.
    pub(super) private_reason: Option<String>,
    pub(super) port: u16,
    /// Another process that listens on the port.
    pub(super) port_owner: Option<String>,
    user: String,
    ready: ReadinessProbe,
    host: Option<String>,
    /// Names of the WAR files, whose unpacked copies belong neither to a release nor to the server.
    pub(super) archives: Vec<String>,
}

impl InspectedService {
    /// Queries systemd and the kernel for everything that the request does not specify.
    pub(super) async fn inspect(options: &AdoptOptions) -> Result<Self, CommandError> {
        let (name, workers) =
            (options.name(), options.units.iter().skip(1).cloned().collect::<Vec<_>>());
        let mut systemd = Systemd::default();
        let pid = main_pid(&mut systemd, name).await?;
        for other_unit in workers.iter().chain(&options.together) {
            main_pid(&mut systemd, other_unit).await?;
        }
        let settings = systemd.settings(name).await.map_err(CommandError::error)?;
        let directory = service_directory(options, &settings)?;
        let mut persist = match options.persist.as_slice() {
            [] => persist_paths::propose(&directory, pid, settings.started_at),
            given_paths => given_paths.to_vec(),
        };
        // systemd reads these files at their path on the server, before the unit sees its release.
        // A release may not contain them.
        for unit in options.units.iter().chain(&options.together) {
            for file in systemd.environment_files(unit).await.map_err(CommandError::error)? {
                let Ok(relative_path) = file.strip_prefix(&directory) else { continue };
                if file.exists()
                    && !persist
                        .iter()
                        .any(|persisted_path| relative_path.starts_with(persisted_path))
                {
                    persist.push(relative_path.display().to_string());
                }
            }
        }
        let unit =
            UnitConfig::adopted(name, &directory, &persist).map_err(CommandError::refused)?;
        if let Some(missing) = unit.persist.iter().find(|it| !unit.directory.join(it).exists()) {
            let text = format!("--persist {}: is not in {directory}", missing.display());
            return Err(CommandError::refused(text));
        }
        let port = choose_port(options, &cgroup_ports(&settings.cgroup))?;
        let other_units = [workers.as_slice(), &options.together].concat();
        let listeners = listener::listeners_on_port(
            port,
            &ServiceProcesses::Units { main_pid: pid, other_units },
        )
        .map_err(CommandError::refused)?;
        let port_owner =
            foreign_listener(&listeners, None).map(|(_, it)| it.port_owner_value().to_owned());
        let archives = persist_paths::web_archives(&unit.directory);
        let ready = find_probe(options, port, &archives).await?;
        let user = if settings.user.is_empty() { "root".to_owned() } else { settings.user };
        let (together, private_because) =
            (options.together.clone(), private_reason(options, &unit)?);
        Ok(Self {
            unit,
            workers,
            together,
            private_reason: private_because,
            port,
            port_owner,
            user,
            ready,
            host: options.host.clone(),
            archives,
        })
    }

    pub(super) fn describe(&self) -> String {
        let ready = describe_probe(&self.ready);
        let persist: Vec<_> = self.unit.persist.iter().map(|it| it.display().to_string()).collect();
        let persist_text = match persist.as_slice() {
            [] => "nothing in it belongs to the server".to_owned(),
            paths => format!("paths that stay on the server: {}", paths.join(", ")),
        };
        let warning = shared_unit_advice(&self.unit.name)
            .map(|it| format!("\nwarning: {it}"))
            .unwrap_or_default();
        let together = match self.together.as_slice() {
            [] => String::new(),
            units => format!("\nrestarted together with it: {}", units.join(", ")),
        };
        let visibility = match &self.private_reason {
            None => "\nfrom the first deployment on, nginx, cron and a shell see the release in that directory, too".to_owned(),
            Some(reason) => format!("\nwarning: nginx, cron and a shell will go on seeing the present files, and no release, because {reason}"),
        };
        let owner = self.port_owner.as_ref().map(|it| format!(" of {it}")).unwrap_or_default();
        format!(
            "{}: {}, user {}, port {}{owner}, {ready}; {persist_text}{together}{visibility}{warning}",
            self.unit.name,
            self.unit.directory.display(),
            self.user,
            self.port
        )
    }

    /// Returns a `baton.toml` for the service.
    pub(super) fn definition(&self) -> String {
        let name = self.unit.name.split(['.', '@']).next().unwrap_or_default();
        let mut text = base_definition(name, &self.ready, self.port);
        if !self.archives.is_empty() {
            let unpacked_directories =
                toml::Value::from(Vec::from_iter(self.archives.iter().map(|it| format!("/{it}/"))));
            text = text.replacen(
                "\n\n[ready]",
                &format!("\nexclude = {unpacked_directories}\n\n[ready]"),
                1,
            );
        }
        let host = self.host.as_deref().filter(|_| matches!(self.ready, ReadinessProbe::Http(_)));
        text + &host.map(|name| format!("host = {}\n", toml::Value::from(name))).unwrap_or_default()
    }
}

/// Returns why other processes cannot see releases in the directory, if they cannot. Rejects units
/// and files that belong to another group.
fn private_reason(
    options: &AdoptOptions,
    unit: &UnitConfig,
) -> Result<Option<String>, CommandError> {
    let config = super::load_config(&options.config)?;
    let mut reason = None;
    for (name, other_group) in &config.groups {
        if *name == options.group {
            continue;
        }
        // A unit has only one drop-in file from baton, so two groups would overwrite each other's.
        let (other_units, mut requested_units) =
            (other_group.unit_names(), options.units.iter().chain(&options.together));
        if let Some(taken_unit) = requested_units.find(|it| other_units.contains(it)) {
            return Err(CommandError::refused(format!(
                "{taken_unit} belongs to the group {name} already. To end that: {}",
                suggest(Fix::unadopt(name))
            )));
        }
        let other_shows_releases =
            GroupDirectory::new(&other_group.unit.directory, &other_group.unit.persist).has_views();
        if other_shows_releases && other_group.unit.covers(unit) {
            return Err(CommandError::refused(format!(
                "{} is among the files of the group {name}. If {} runs from the same files, add it to units or together in [groups.{name}]",
                unit.directory.display(),
                unit.name
            )));
        }
        if unit.covers(&other_group.unit) || other_group.unit.covers(unit) {
            reason = Some(format!("the group {name} uses the same files"));
        }
    }
    let is_mounted = mounts::points().is_ok_and(|mount_points| {
        unit.directory.canonicalize().is_ok_and(|it| mount_points.contains(&it))
    });
    let is_on_other_mount =
        is_mounted || !GroupDirectory::new(&unit.directory, &unit.persist).can_have_views();
    Ok(reason
        .or(is_on_other_mount
            .then(|| "the directory is on another mount than its parent".to_owned())))
}

/// If the unit looks like a web server or PHP-FPM, returns advice on what to do instead of adopting
/// it.
fn shared_unit_advice(unit: &str) -> Option<String> {
    SHARED_UNITS.iter().any(|it| unit.contains(it)).then(|| {
        format!(
            "each deployment would restart {unit} for all its sites. Leave the unit \
             alone instead: give the group a directory in node.toml, and write [files] in baton.toml (baton new)"
        )
    })
}

/// Returns the port on which the service receives requests. `listening_ports` are the ports on
/// which its own processes listen.
fn choose_port(
    options: &AdoptOptions,
    listening_ports: &BTreeSet<u16>,
) -> Result<u16, CommandError> {
    let (name, is_probe_named) =
        (options.name(), options.ready.is_some() || options.host.is_some());
    let port = match options.port {
        Some(port) if listening_ports.contains(&port) || is_probe_named => Ok(port),
        Some(port) => Err(CommandError::refused(format!(
            "{name} does not listen at port {port}, so a page there may be of another site, and stay well when a release is \
             broken. Name a page that needs {name}: --ready PATH, and --host NAME if the web server has several sites"
        ))),
        None => only_port(listening_ports),
    };
    port.map_err(|error| match shared_unit_advice(name) {
        Some(advice) => CommandError::refused(format!("{}\nBesides, {advice}", error.message)),
        None => error,
    })
}

async fn main_pid(systemd: &mut Systemd, name: &str) -> Result<u32, CommandError> {
    match systemd.state(name).await.map_err(CommandError::error)? {
        UnitState::Running { process, .. } => Ok(process),
        _ => Err(CommandError::refused(format!(
            "{name} does not run: systemctl status {name}. A new server needs no adoption, only the unit and the node.toml of the others"
        ))),
    }
}

pub(super) fn describe_probe(ready: &ReadinessProbe) -> String {
    match ready {
        ReadinessProbe::Http(url) => format!("ready at {url}"),
        _ => "ready when it accepts connections".to_owned(),
    }
}

/// Returns the part of a `baton.toml` that every service needs.
pub(super) fn base_definition(name: &str, ready: &ReadinessProbe, port: u16) -> String {
    let port = format!(":{port}");
    let ready = match ready {
        ReadinessProbe::Http(url) => format!("http = \"{}\"", url.replacen(&port, ":${port}", 1)),
        _ => "tcp = \"127.0.0.1:${port}\"".to_owned(),
    };
    format!(
        "# Each release needs this file. `baton config example baton.toml` explains every key.\n\
             service = \"{name}\"\n\n[ready]\n{ready}\n"
    )
}

fn service_directory(
    options: &AdoptOptions,
    settings: &UnitSettings,
) -> Result<String, CommandError> {
    if !settings.root.is_empty() {
        let text = format!("{} has a RootDirectory, which is not supported", options.name());
        return Err(CommandError::refused(text));
    }
    let chosen_directory = options.directory.clone().or_else(|| {
        let directory = settings.directory.trim_start_matches('!');
        (!directory.is_empty() && directory != "~").then(|| directory.to_owned())
    });
    chosen_directory.ok_or_else(|| {
        let text = format!("{} has no WorkingDirectory: name it with --directory", options.name());
        CommandError::refused(text)
    })
}

/// Returns the ports at which the processes of a control group accept connections.
pub(super) fn cgroup_ports(cgroup: &str) -> BTreeSet<u16> {
    // With cgroup v1, as on Red Hat 8 and Ubuntu 20.04, systemd has a hierarchy of its own.
    let read =
        |hierarchy| fs::read_to_string(format!("/sys/fs/cgroup{hierarchy}{cgroup}/cgroup.procs"));
    let processes = read("").or_else(|_| read("/systemd"));
    processes.unwrap_or_default().lines().flat_map(str::parse).flat_map(process_ports).collect_set()
}

pub(super) fn only_port(ports: &BTreeSet<u16>) -> Result<u16, CommandError> {
    match (ports.first(), ports.len()) {
        (Some(port), 1) => Ok(*port),
        (None, _) => {
            Err(CommandError::refused("the service listens at no TCP port: name one with --port"))
        }
        _ => Err(CommandError::refused(format!(
            "the service listens at {ports:?}: name one with --port"
        ))),
    }
}

fn process_ports(process: u32) -> Vec<u16> {
    let inodes = baton_host::processes::sockets(process).unwrap_or_default();
    let sockets = tcp_table::read(process, TcpState::Listen).unwrap_or_default();
    sockets.iter().filter(|it| inodes.contains(&it.inode)).map(|it| it.local.port()).collect()
}

/// Returns a probe that the service passes now. `archives` are the names of its WAR files.
pub(super) async fn find_probe(
    options: &AdoptOptions,
    port: u16,
    archives: &[String],
) -> Result<ReadinessProbe, CommandError> {
    // Tomcat's default page says nothing about an application.
    let application = archives.first().filter(|_| !archives.iter().any(|it| it == "ROOT"));
    let path =
        options.ready.clone().or(application.map(|name| format!("/{}/", name.replace('#', "/"))));
    let path = path.as_deref();
    let paths = path.map_or_else(|| READY_PATHS.to_vec(), |path| vec![path]);
    let probe_at = |path| ReadinessProbe::Http(format!("http://127.0.0.1:{port}{path}"));
    // No secrets need masking, because only root on this server sees the responses.
    let secrets = SecretRedactor::default();
    let run_probe = async |candidate: &ReadinessProbe| {
        let mut ready = Readiness::with_probe(candidate.clone());
        ready
            .http_options
            .headers
            .extend(options.host.clone().map(|host| ("host".to_owned(), host)));
        probe(&ready, Path::new("/"), None, &secrets).await.map_err(|failure| failure.to_string())
    };
    // A service that responds at every path has no dedicated readiness path, and its next version
    // may reject a guessed one.
    if path.is_none() && run_probe(&probe_at(UNKNOWN_PATH)).await.is_ok() {
        return Ok(probe_at("/"));
    }
    let mut last_error = String::new();
    for path in paths {
        let ready = probe_at(path);
        match run_probe(&ready).await {
            Ok(()) => return Ok(ready),
            Err(error) => last_error = error,
        }
    }
    match path {
        Some(path) => Err(CommandError::refused(format!(
            "the service is not ready at {path}: {last_error}\nName a page that answers with --ready"
        ))),
        None => Ok(ReadinessProbe::Tcp(format!("127.0.0.1:{port}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_come_only_from_listening_sockets_of_the_service() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let ports = process_ports(std::process::id());
        assert!(ports.contains(&listener.local_addr().unwrap().port()));
        assert!(!ports.contains(&client.local_addr().unwrap().port()));
    }
}
