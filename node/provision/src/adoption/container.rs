//! Adoption of a running container: derives its config and its first release from what the engine
//! reports.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_spec::container::check_variable;
use baton_spec::service::{self, ReadinessProbe};
use serde_json::Value;

use super::AdoptOptions;
use super::container_inspect::{InspectedContainer, field_text, field_values};
use super::service::{base_definition, cgroup_ports, describe_probe, find_probe, only_port};
use baton_api::exit::CommandError;
use baton_files::access::{self, FileAccess};
use baton_files::image::config_file;
use baton_files::runnable::{SERVICE_FILE, read_service_file};
use baton_host::config::{ContainerConfig, UnitConfig};
use baton_service::systemd::{Systemd, container, unit_file};
use baton_source::CheckoutDir;
use baton_source::{image, temporary_directory};

/// Directories in a container that hold nothing to keep, or that engines write themselves.
const SCRATCH_DIRECTORIES: [&str; 7] =
    ["/dev", "/proc", "/run", "/sys", "/tmp", "/var/cache", "/var/tmp"];

/// Number of the container's files that a warning lists.
const LISTED_FILES_MAX: usize = 5;

pub(super) struct RunningContainer {
    pub(super) config: ContainerConfig,
    pub(super) port: u16,
    /// File for its variables. They may be secret, so they stay on this server.
    pub(super) env_file: PathBuf,
    name: String,
    ready: ReadinessProbe,
    inspected: InspectedContainer,
    /// Files that the container has written outside of its volumes.
    unpersisted_files: Vec<String>,
}

impl RunningContainer {
    /// Queries the engine for everything that the request does not specify.
    pub(super) async fn inspect(options: &AdoptOptions, name: &str) -> Result<Self, CommandError> {
        let (engine, container) = image::inspect(options.engine, "container", name).await?;
        let image = image::inspect(Some(engine), "image", &field_text(&container, "/Image")).await;
        // Docker's containerd store drops the image of a running container when another one gets
        // its tag.
        let (_, image) = image.map_err(|error| CommandError {
            message: format!(
                "{}\nThe image of {name} becomes release 0. If {engine} no longer has it, create the container again from a present image",
                error.message
            ),
            ..error
        })?;
        let inspected = InspectedContainer { engine, container, image };
        check_adoptable(&inspected, name)?;
        let port = options.port.map_or_else(|| only_port(&ports(&inspected)), Ok)?;
        let (config, ready) = (inspected.config(port), find_probe(options, port, &[]).await?);
        if config.has_proxy() && matches!(ready, ReadinessProbe::Tcp(_)) {
            return Err(CommandError::refused(format!(
                "no usual path answers at http://127.0.0.1:{port}: name one with --ready"
            )));
        }
        let changes =
            engine.query(&["container", "diff", name]).await.map_err(CommandError::error)?;
        let added_paths = changes.lines().filter_map(|line| line.strip_prefix("A "));
        let is_scratch = |path: &str| {
            path == "/etc" || SCRATCH_DIRECTORIES.iter().any(|it| Path::new(path).starts_with(it))
        };
        let unpersisted_files = added_paths
            .filter(|path| !is_scratch(path) && !inspected.is_mounted(path))
            .map(str::to_owned)
            .collect();
        let name = config.name.clone().unwrap_or_default();
        let env_file = options.config.with_file_name(format!("container-{name}.env"));
        Ok(Self { config, port, env_file, name, ready, inspected, unpersisted_files })
    }

    pub(super) fn describe(&self) -> String {
        let Self { name, config, port, .. } = self;
        let volumes =
            if config.volumes.is_empty() { "none".to_owned() } else { config.volumes.join(", ") };
        let mut lines = vec![
            format!(
                "{name}: {} in {}, port {port}, {}; volumes: {volumes}",
                field_text(&self.inspected.container, "/Config/Image"),
                config.engine,
                describe_probe(&self.ready)
            ),
            format!("its variables stay on this server, in {}", self.env_file.display()),
        ];
        let dropped_settings = self.inspected.dropped_settings();
        if !dropped_settings.is_empty() {
            lines.push(format!(
                "warning: later containers will not have: {}. See: {} inspect {name}. If the service needs one, add its option to \
                 `arguments` in node.toml",
                dropped_settings.join(", "),
                config.engine
            ));
        }
        if let Some(example_files) = self.unpersisted_files.chunks(LISTED_FILES_MAX).next() {
            lines.push(format!(
                "these files are in no volume, so a deployment stops if they are data: {}. See: {} diff {name}",
                example_files.join(", "),
                config.engine
            ));
        }
        if !field_values(&self.inspected.container, "/Config/Labels/com.docker.compose.project")
            .is_empty()
        {
            lines.push(
                "warning: remove this service from its Compose file after the first deployment"
                    .to_owned(),
            );
        }
        lines.join("\n")
    }

    /// Returns a `baton.toml` for the container.
    pub(super) fn definition(&self) -> String {
        let escape_placeholders = |word: String| toml::Value::from(word.replace("${", "$${"));
        let line = |key: &str, value: Option<toml::Value>| {
            value.map(|it| format!("{key} = {it}\n")).unwrap_or_default()
        };
        let (entrypoint, command) = self.inspected.command();
        let signal = self.inspected.stop_signal().map(|signal| {
            signal.parse::<i64>().map_or_else(|_| signal.as_str().into(), Into::into)
        });
        let timeout = field_values(&self.inspected.container, "/Config/StopTimeout")
            .pop()
            .filter(|it| !it.starts_with('-'));
        let port_binding = self
            .inspected
            .published_ports()
            .into_iter()
            .find(|[_, host_port, _]| *host_port == self.port.to_string());
        format!(
            "{}\n[container]\n{}{}\n[run]\n{}{}{}",
            base_definition(&self.name, &self.ready, self.port),
            line(
                "port",
                port_binding.and_then(|[.., port]| port.parse::<i64>().ok()).map(Into::into)
            ),
            line("entrypoint", entrypoint.map(Into::into)),
            line(
                "command",
                (!command.is_empty()).then(|| command
                    .into_iter()
                    .map(escape_placeholders)
                    .collect::<Vec<_>>()
                    .into())
            ),
            line("stop_signal", signal),
            line("stop_timeout", timeout.map(|seconds| format!("{seconds}s").into())),
        )
    }

    /// Creates a temporary directory with the files of the first release.
    pub(super) async fn export_release_files(&self) -> Result<CheckoutDir, CommandError> {
        let files = temporary_directory()?;
        FileAccess::Public
            .write(files.path().join(SERVICE_FILE), self.definition())
            .map_err(CommandError::error)?;
        image::add_to_release(
            &field_text(&self.inspected.container, "/Image"),
            Some(self.config.engine),
            files.path(),
            async {
                Ok(baton_service::requirements::missing::supported_architectures()
                    .into_iter()
                    .next())
            },
        )
        .await?;
        Ok(files)
    }

    /// Describes how the container differs from a release.
    pub(super) fn difference(&self, tree: &Path) -> Option<String> {
        let config: Value = image::read_json(&config_file(tree)).unwrap_or_default();
        let fields = [
            ("/rootfs/diff_ids", "/RootFS/Layers"),
            ("/config/Env", "/Config/Env"),
            ("/config/Cmd", "/Config/Cmd"),
            ("/config/Entrypoint", "/Config/Entrypoint"),
        ];
        if fields.iter().any(|(release_pointer, image_pointer)| {
            field_values(&config, release_pointer)
                != field_values(&self.inspected.image, image_pointer)
        }) {
            return Some("  it runs another image".to_owned());
        }
        let parse_command = |text: &str| {
            service::parse(text)
                .ok()?
                .spec
                .and_then(|spec| Some((spec.container?.entrypoint, spec.run.command)))
        };
        let release_definition = read_service_file(tree).ok().flatten().unwrap_or_default();
        (parse_command(&release_definition) != parse_command(&self.definition()))
            .then(|| "  it runs another command".to_owned())
    }

    /// Stores the variables, and starts the unit that watches the container.
    pub(super) async fn start_watcher(
        &self,
        unit: &UnitConfig,
        data_dir: &Path,
    ) -> Result<(), CommandError> {
        self.store_variables().map_err(|error| {
            CommandError::error(format!("{}: {error}", self.env_file.display()))
        })?;
        let text = container::render_watcher(unit, self.config.engine, &self.name, data_dir)
            .map_err(CommandError::error)?;
        unit_file::install(unit, &text).map_err(CommandError::error)?;
        let mut systemd = Systemd::default();
        systemd.reload().await.map_err(CommandError::error)?;
        systemd.start(&unit.name).await.map_err(CommandError::error)
    }

    /// Writes the variables to a file that only root can read.
    fn store_variables(&self) -> std::io::Result<()> {
        let mut file =
            access::temporary_file(self.env_file.parent().unwrap_or(Path::new("/")), ".baton-")?;
        self.inspected.variables().iter().try_for_each(|line| writeln!(file, "{line}"))?;
        file.as_file().sync_all()?;
        file.persist(&self.env_file).map(drop).map_err(Into::into)
    }
}

fn check_adoptable(inspected: &InspectedContainer, name: &str) -> Result<(), CommandError> {
    if field_values(&inspected.container, "/State/Running").is_empty() {
        return Err(CommandError::refused(format!(
            "{name} does not run: {} start {name}",
            inspected.engine
        )));
    }
    if let Some(setting) = inspected.blocker() {
        return Err(CommandError::refused(format!(
            "{name} cannot be adopted, because it has {setting}. Nothing was changed. To set the group up by hand, see \
             [groups.web.container] in: baton config example node.toml"
        )));
    }
    let variables = inspected.variables();
    variables
        .iter()
        .filter_map(|line| line.split_once('='))
        .try_for_each(|(name, value)| check_variable(name, value))
        .map_err(CommandError::refused)
}

/// Returns the TCP ports of the server at which the container accepts connections.
fn ports(inspected: &InspectedContainer) -> BTreeSet<u16> {
    if field_text(&inspected.container, "/HostConfig/NetworkMode") == "host" {
        let cgroups = std::fs::read_to_string(format!(
            "/proc/{}/cgroup",
            field_text(&inspected.container, "/State/Pid")
        ));
        return cgroups
            .unwrap_or_default()
            .lines()
            .filter_map(|line| {
                line.strip_prefix("0::").or_else(|| Some(line.split_once(":name=systemd:")?.1))
            })
            .flat_map(cgroup_ports)
            .collect_set();
    }
    // Only ports other than TCP have a suffix, such as `/udp`.
    let tcp_bindings = inspected
        .published_ports()
        .into_iter()
        .filter(|[.., container_port]| !container_port.contains('/'));
    tcp_bindings.filter_map(|[_, host_port, _]| host_port.parse().ok()).collect_set()
}
