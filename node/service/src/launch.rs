//! Combines a release with this node's settings into a [`Launch`]: everything that is needed to run
//! the release here.
//!
//! A service has one or two slots on a server. Each slot can run one instance, so that an old and a
//! new release can overlap.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{GroupName, PermitId, ReleaseId, TaskName, Version};
use baton_base::slot::{InstanceName, Slot};
use baton_protocol::node::settings::DecryptedRevision;
use baton_release::header::{ReadHeader as _, SourceKind};
use baton_rollout::job::state::RunId;
use baton_spec::container::ContainerSpec;
use baton_spec::service::{LISTEN_IP_VARIABLE, Readiness, ReadinessProbe, ServiceSpec, fill};

use super::container::Container;
use super::container::volumes::{self, Volumes};
use super::directory::{DeployNotes, ViewDraft};
use super::kind::{ServiceKind, StartMethod};
use super::mesh_settings::SharedMeshSettings;
use super::provisioning::PathOverlaps;
use super::secrets::SecretRedactor;
use super::worker_limits::SharedWorkerLimits;
use super::{runtime, systemd};
use baton_files::image::{self, ImageName};
use baton_host::config::{GroupConfig, SecondSlot};
use baton_host::store::Store;

/// Builds the [`Launch`] for one slot of a group, from the releases on disk and this node's
/// settings.
#[derive(Clone)]
pub struct Launcher {
    pub(crate) group: GroupName,
    pub(crate) slot: Slot,
    pub(crate) kind: ServiceKind,
    pub(crate) config: GroupConfig,
    pub(crate) store: Arc<Store>,
    pub(crate) secrets: SecretRedactor,
    pub(crate) path_overlaps: PathOverlaps,
    pub(crate) notes: DeployNotes,
    pub(crate) view_draft: ViewDraft,
    pub(crate) mesh_settings: SharedMeshSettings,
    pub(crate) worker_limits: SharedWorkerLimits,
    pub(crate) site_surveys: crate::site_files::SiteSurveys,
}

/// Clients that may reach an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Visitors, whenever the balancers send them.
    Users,
    /// Only probes. An instance that will share a socket first starts on a separate one.
    Probes,
}

/// Returns the directory with the state of one slot of a group.
pub(crate) fn state_dir(run_dir: &Path, instance: &InstanceName) -> PathBuf {
    run_dir.join(instance.slot.pick([instance.name.to_string(), slot_link(instance)]))
}

/// Returns the name of the link to the release in one of two slots. Paths in unit files cannot have
/// a colon.
pub(crate) fn slot_link(instance: &InstanceName) -> String {
    format!("{}+{}", instance.name, instance.slot.pick([1, 2]))
}

/// Everything that is needed to run one release.
#[derive(Clone)]
pub struct Launch {
    pub(crate) release: ReleaseId,
    pub(crate) version: Version,
    pub(crate) kind: ServiceKind,
    pub(crate) source_kind: SourceKind,
    pub(crate) spec: ServiceSpec,
    /// Address whose connections are counted.
    pub(crate) listen_address: Option<SocketAddr>,
    pub(crate) tree: PathBuf,
    /// Container of the service, if the release is an image.
    pub(crate) container: Option<Container>,
    /// Settings of the group. They are already applied to `spec`.
    pub(crate) revision: Arc<DecryptedRevision>,
}

impl Launch {
    /// Returns the container if it has a network of its own.
    pub(crate) fn isolated_container(&self) -> Option<&Container> {
        self.container.as_ref().filter(|container| !container.config.has_host_network())
    }

    /// Makes sure that the engine has the image, if the release is one. It may have been pruned.
    pub(crate) async fn load_image(&self) -> Result<(), String> {
        let Some(container) = &self.container else { return Ok(()) };
        image::load(container.config.engine, &container.image, &self.tree).await
    }
}

/// Why a command of a release runs beside the service.
#[derive(Clone, Debug, derive_more::Display)]
pub enum TaskTrigger {
    /// A task of a rollout, with its permit.
    #[display("task {_1}")]
    Task(PermitId, TaskName),
    /// Run of a scheduled job.
    #[display("job {}", _0.job)]
    Job(RunId),
}

/// Everything that is needed to run a task, or one run of a job.
pub struct TaskLaunch {
    pub(crate) trigger: TaskTrigger,
    pub(crate) launch: Launch,
    pub(crate) command: Vec<String>,
    pub(crate) timeout: Duration,
}

impl Launcher {
    pub(crate) fn instance(&self) -> InstanceName {
        self.slot.with_name(&self.group)
    }

    /// Returns the name under which balancers check this instance.
    pub(crate) fn balancer_name(&self) -> InstanceName {
        self.shared_socket().map_or(self.slot, |_| Slot::First).with_name(&self.group)
    }

    /// Returns the name of the link to the release that this slot runs.
    pub(crate) fn link_name(&self) -> String {
        self.config
            .second_slot
            .map_or_else(|| self.group.to_string(), |_| slot_link(&self.instance()))
    }

    /// Returns the settings of the slots, if their instances share a socket.
    pub(crate) fn shared_socket(&self) -> Option<SecondSlot> {
        self.config.second_slot.filter(|second| second.shares_socket)
    }

    /// Returns the value of the variable `port`.
    pub(crate) fn port(&self, audience: Audience) -> Option<String> {
        let slot =
            if audience == Audience::Probes { Slot::Second } else { self.balancer_name().slot };
        let port = self.config.second_slot.map(|second| slot.pick(second.ports).to_string());
        port.or_else(|| self.config.vars.get("port").cloned())
    }

    pub(crate) fn load_task(
        &self,
        trigger: TaskTrigger,
        release: ReleaseId,
    ) -> Result<TaskLaunch, String> {
        let launch = self.load(release)?;
        self.check_variables(&launch)?;
        let ServiceSpec { tasks, jobs, .. } = &launch.spec;
        let command_and_timeout = match &trigger {
            TaskTrigger::Task(_, name) => tasks
                .iter()
                .find(|it| it.summary.name == *name)
                .map(|it| (it.command.clone(), it.timeout)),
            TaskTrigger::Job(run) => {
                let job = jobs.iter().find(|it| it.summary.name == run.job);
                job.map(|it| (it.command.clone(), it.summary.timeout))
            }
        };
        let (command, timeout) =
            command_and_timeout.ok_or_else(|| format!("its baton.toml has no {trigger}"))?;
        Ok(TaskLaunch { trigger, launch, command, timeout })
    }

    /// Rejects a release whose probe is the same for both slots. The old instance would respond in
    /// place of the new one.
    pub(crate) fn check_probe(&self, release: ReleaseId) -> Result<(), String> {
        let first_slot_launcher = Self { slot: Slot::First, ..self.clone() };
        let readiness_for = |audience| {
            first_slot_launcher.load_for(release, audience).map(|launch| launch.spec.ready)
        };
        // A release that predates the second slot hard-codes the first port, and a rollback can
        // still start it there.
        let first_port = format!(":{}", self.port(Audience::Users).unwrap_or_default());
        let uses_first_port = match readiness_for(Audience::Users)?.probe {
            ReadinessProbe::Http(_)
                if readiness_for(Audience::Users)?.http_options.socket.is_some() =>
            {
                false
            }
            ReadinessProbe::Http(address)
            | ReadinessProbe::Tcp(address)
            | ReadinessProbe::Grpc(address) => {
                address.split('/').any(|part| part.ends_with(&first_port))
            }
            ReadinessProbe::Command(_) => self.load(release)?.isolated_container().is_some(),
            ReadinessProbe::Nothing(()) => true,
        };
        // A unix socket takes the place of the address.
        let target = |it: Readiness| it.http_options.socket.ok_or(it.probe);
        if target(readiness_for(Audience::Users)?) == target(readiness_for(Audience::Probes)?)
            && (!uses_first_port || self.shared_socket().is_some())
        {
            return Err("the server has a second_port, so [ready] in baton.toml must use ${port}"
                .to_owned());
        }
        Ok(())
    }

    /// Returns the [`Launch`] of `release` for visitors.
    pub(crate) fn load(&self, release: ReleaseId) -> Result<Launch, String> {
        self.load_for(release, Audience::Users)
    }

    pub(crate) fn load_for(
        &self,
        release: ReleaseId,
        audience: Audience,
    ) -> Result<Launch, String> {
        let manifest = self.store.manifest(release).map_err(|it| it.to_string())?;
        let spec = manifest.service();
        let spec = spec.ok_or("its baton.toml says nothing of how it is run ([run], [ready])")?;
        let revision = self.mesh_settings.for_release(release);
        let mut vars = revision.vars.clone();
        vars.extend(self.config.vars.clone());
        vars.extend(self.port(audience).map(|port| ("port".to_owned(), port)));
        if self.mesh_settings.needs_ipv6() {
            vars.entry(LISTEN_IP_VARIABLE.to_owned()).or_insert_with(|| "::".to_owned());
        }
        let completed_spec = self
            .conversion()?
            .filter(|_| spec.needs_custom_unit())
            .map(|conversion| conversion.with_former_commands(spec));
        let is_converted = self.config.converted.is_some();
        let mut spec =
            fill(completed_spec.as_ref().unwrap_or(spec), &vars).map_err(|it| it.to_string())?;
        self.add_variables(&mut spec, &revision);
        let port = vars.get("port").and_then(|port| port.parse().ok());
        let listen = spec.drain.address().map_err(|it| it.to_string())?;
        let kind = self.kind.for_release(&spec);
        // The connections of a web server may be for other sites.
        let port = port.filter(|_| kind.has_process());
        let listen = listen.or(port.map(|port| (Ipv4Addr::UNSPECIFIED, port).into()));
        let tree = self.store.tree(release).map_err(|it| it.to_string())?;
        let runtime_root =
            if systemd::runs_this_process() { &self.config.unit.directory } else { &tree };
        if spec.has_runtime {
            runtime::use_bundled_runtimes(&mut spec, &tree, runtime_root);
        }
        // An adopted unit keeps its own search path, and PHP gets none.
        if !spec.run.command.is_empty()
            && kind.start_method() != StartMethod::DropIn
            && !is_converted
        {
            runtime::add_node_bin_dir(&mut spec, &tree, runtime_root);
        }
        let header = self.store.header(release).map_err(|it| it.to_string())?;
        let header = header.header().map_err(|it| it.to_string())?;
        let image = ImageName { service: header.service, release };
        let container =
            spec.container.clone().map(|it| self.container(image, it, &tree)).transpose()?;
        if let (Some(container), ReadinessProbe::Command(command)) =
            (&container, &mut spec.ready.probe)
        {
            *command = container.exec_command(command);
        }
        if let Some(socket) = &mut spec.ready.http_options.socket {
            *socket = self.config.unit.directory.join(&socket).display().to_string();
        }
        Ok(Launch {
            release,
            version: header.version,
            source_kind: header.source_kind,
            kind,
            spec,
            listen_address: listen,
            tree,
            container,
            revision,
        })
    }

    fn container(
        &self,
        image: ImageName,
        spec: ContainerSpec,
        tree: &Path,
    ) -> Result<Container, String> {
        let config = self.config.container.as_ref().ok_or_else(|| {
            format!(
                "the release is an image, and this server's node.toml names no engine. To add Docker, or podman: baton group create {} \
                 --kind docker",
                self.group
            )
        })?;
        let container_port = spec.port.map(|port| port.to_string());
        let config = self
            .port(Audience::Users)
            .map_or_else(|| config.clone(), |port| config.for_port(&port, container_port));
        let mount_points = [
            volumes::configured_mount_points(&config),
            volumes::mount_points_in_args(&spec.arguments),
        ]
        .concat();
        let volumes =
            Volumes::for_image(&self.group, tree, &self.config.mesh_persist_paths, &mount_points)?;
        Ok(Container {
            name: self.container_name(self.slot),
            image,
            client: config.engine.executable()?,
            spec,
            config,
            volumes,
        })
    }

    /// Returns the name of the service's container in a slot.
    pub(super) fn container_name(&self, slot: Slot) -> String {
        let configured_name = self
            .config
            .container
            .as_ref()
            .and_then(|it| it.name.clone())
            .filter(|_| slot == Slot::First);
        configured_name.unwrap_or_else(|| self.config.slot_unit(slot).container_name())
    }

    /// Rejects a TCP probe if another program accepts the connections, because that probe would
    /// always succeed.
    pub(crate) fn check_listener(&self, launch: &Launch) -> Result<(), String> {
        let reason = match launch.spec.ready.probe {
            ReadinessProbe::Tcp(_) if self.shared_socket().is_some() => {
                "systemd accepts every connection to a socket"
            }
            ReadinessProbe::Tcp(_)
                if launch.container.as_ref().is_some_and(|it| it.config.has_proxy()) =>
            {
                "Docker accepts every connection to a published port"
            }
            _ => return Ok(()),
        };
        Err(format!("{reason}, so [ready] in baton.toml needs http or command"))
    }
}
