//! Running container that is to be adopted.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_spec::container::check_variable;
use baton_spec::service::{self, ReadinessProbe};
use serde_json::Value;

use super::Request;
use super::inspected::{Inspected, text, texts};
use super::service::{definition, only_port, ports_in, readiness, ready_in_words};
use baton_api::exit::Failed;
use baton_files::access::{self, Access};
use baton_files::image::config_file;
use baton_files::runnable::{SERVICE_FILE, read_service_file};
use baton_host::config::{ContainerConfig, UnitConfig};
use baton_service::systemd::{Systemd, container, unit_file};
use baton_source::Temporary;
use baton_source::{image, temporary_directory};

/// Directories in a container that hold nothing to keep, or that engines write themselves.
const SCRATCH: [&str; 7] = ["/dev", "/proc", "/run", "/sys", "/tmp", "/var/cache", "/var/tmp"];

/// Files of the container that a warning names.
const NAMED_MAX: usize = 5;

/// Container that is to be adopted.
pub(super) struct RunningContainer {
    pub(super) config: ContainerConfig,
    pub(super) port: u16,
    /// File for its variables. They may be secret, so they stay on this server.
    pub(super) env_file: PathBuf,
    name: String,
    ready: ReadinessProbe,
    inspected: Inspected,
    /// Files that the container has written outside of its volumes.
    written: Vec<String>,
}

impl RunningContainer {
    /// Asks the engine for everything that the request leaves open.
    pub(super) async fn inspect(request: &Request, name: &str) -> Result<Self, Failed> {
        let (engine, container) = image::inspect(request.engine, "container", name).await?;
        let image = image::inspect(Some(engine), "image", &text(&container, "/Image")).await;
        // Docker's containerd store drops the image of a running container when another one gets its tag.
        let (_, image) = image.map_err(|failed| Failed {
            message: format!(
                "{}\nThe image of {name} becomes release 0. If {engine} no longer has it, create the container again from a present image",
                failed.message
            ),
            ..failed
        })?;
        let inspected = Inspected { engine, container, image };
        check(&inspected, name)?;
        let port = request.port.map_or_else(|| only_port(&ports(&inspected)), Ok)?;
        let (config, ready) = (inspected.config(port), readiness(request, port, &[]).await?);
        if config.has_proxy() && matches!(ready, ReadinessProbe::Tcp(_)) {
            return Err(Failed::refused(format!(
                "no usual path answers at http://127.0.0.1:{port}: name one with --ready"
            )));
        }
        let changes = engine.ask(&["container", "diff", name]).await.map_err(Failed::error)?;
        let added = changes.lines().filter_map(|line| line.strip_prefix("A "));
        let is_scratch =
            |path: &str| path == "/etc" || SCRATCH.iter().any(|it| Path::new(path).starts_with(it));
        let written = added
            .filter(|path| !is_scratch(path) && !inspected.is_mounted(path))
            .map(str::to_owned)
            .collect();
        let name = config.name.clone().unwrap_or_default();
        let env_file = request.config.with_file_name(format!("container-{name}.env"));
        Ok(Self { config, port, env_file, name, ready, inspected, written })
    }

    pub(super) fn in_words(&self) -> String {
        let Self { name, config, port, .. } = self;
        let volumes =
            if config.volumes.is_empty() { "none".to_owned() } else { config.volumes.join(", ") };
        let mut lines = vec![
            format!(
                "{name}: {} in {}, port {port}, {}; volumes: {volumes}",
                text(&self.inspected.container, "/Config/Image"),
                config.engine,
                ready_in_words(&self.ready)
            ),
            format!("its variables stay on this server, in {}", self.env_file.display()),
        ];
        let left_out = self.inspected.left_out();
        if !left_out.is_empty() {
            lines.push(format!(
                "warning: later containers will not have: {}. See: {} inspect {name}. If the service needs one, add its option to \
                 `arguments` in node.toml",
                left_out.join(", "),
                config.engine
            ));
        }
        if let Some(named) = self.written.chunks(NAMED_MAX).next() {
            lines.push(format!(
                "warning: the first deployment deletes files that are in no volume, such as {}. See: {} diff {name}",
                named.join(", "),
                config.engine
            ));
        }
        if !texts(&self.inspected.container, "/Config/Labels/com.docker.compose.project").is_empty()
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
        let literal = |word: String| toml::Value::from(word.replace("${", "$${"));
        let line = |key: &str, value: Option<toml::Value>| {
            value.map(|it| format!("{key} = {it}\n")).unwrap_or_default()
        };
        let (entrypoint, command) = self.inspected.command();
        let signal = self
            .inspected
            .stop_signal()
            .map(|it| it.parse::<i64>().map_or_else(|_| it.as_str().into(), Into::into));
        let timeout = texts(&self.inspected.container, "/Config/StopTimeout")
            .pop()
            .filter(|it| !it.starts_with('-'));
        let inside = self
            .inspected
            .published()
            .into_iter()
            .find(|[_, outside, _]| *outside == self.port.to_string());
        format!(
            "{}\n[container]\n{}{}\n[run]\n{}{}{}",
            definition(&self.name, &self.ready, self.port),
            line("port", inside.and_then(|[.., port]| port.parse::<i64>().ok()).map(Into::into)),
            line("entrypoint", entrypoint.map(Into::into)),
            line(
                "command",
                (!command.is_empty()).then(|| command
                    .into_iter()
                    .map(literal)
                    .collect::<Vec<_>>()
                    .into())
            ),
            line("stop_signal", signal),
            line("stop_timeout", timeout.map(|seconds| format!("{seconds}s").into())),
        )
    }

    /// Returns a directory with the files of the first release.
    pub(super) async fn files(&self) -> Result<Temporary, Failed> {
        let files = temporary_directory()?;
        Access::Public
            .write(files.path().join(SERVICE_FILE), self.definition())
            .map_err(Failed::error)?;
        image::add(
            &text(&self.inspected.container, "/Image"),
            Some(self.config.engine),
            files.path(),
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
        if fields
            .iter()
            .any(|(theirs, ours)| texts(&config, theirs) != texts(&self.inspected.image, ours))
        {
            return Some("  it runs another image".to_owned());
        }
        let command = |text: &str| {
            service::parse(text)
                .ok()?
                .spec
                .and_then(|it| Some((it.container?.entrypoint, it.run.command)))
        };
        let theirs = read_service_file(tree).ok().flatten().unwrap_or_default();
        (command(&theirs) != command(&self.definition()))
            .then(|| "  it runs another command".to_owned())
    }

    /// Stores the variables, and starts the unit that watches the container.
    pub(super) async fn watch(&self, unit: &UnitConfig, data_dir: &Path) -> Result<(), Failed> {
        self.store_variables()
            .map_err(|error| Failed::error(format!("{}: {error}", self.env_file.display())))?;
        let text = container::watcher_text(unit, self.config.engine, &self.name, data_dir)
            .map_err(Failed::error)?;
        unit_file::put(unit, &text).map_err(Failed::error)?;
        let mut systemd = Systemd::default();
        systemd.reload().await.map_err(Failed::error)?;
        systemd.start(&unit.name).await.map_err(Failed::error)
    }

    /// Writes a file that only root can read.
    fn store_variables(&self) -> std::io::Result<()> {
        let mut file =
            access::temporary_file(self.env_file.parent().unwrap_or(Path::new("/")), ".baton-")?;
        self.inspected.variables().iter().try_for_each(|line| writeln!(file, "{line}"))?;
        file.as_file().sync_all()?;
        file.persist(&self.env_file).map(drop).map_err(Into::into)
    }
}

fn check(inspected: &Inspected, name: &str) -> Result<(), Failed> {
    if texts(&inspected.container, "/State/Running").is_empty() {
        return Err(Failed::refused(format!(
            "{name} does not run: {} start {name}",
            inspected.engine
        )));
    }
    if let Some(setting) = inspected.obstacle() {
        return Err(Failed::refused(format!(
            "{name} cannot be adopted, because it has {setting}. Nothing was changed. To set the group up by hand, see \
             [groups.web.container] in: baton config example node.toml"
        )));
    }
    let variables = inspected.variables();
    variables
        .iter()
        .filter_map(|line| line.split_once('='))
        .try_for_each(|(name, value)| check_variable(name, value))
        .map_err(Failed::refused)
}

/// Returns the TCP ports of the server at which the container accepts connections.
fn ports(inspected: &Inspected) -> BTreeSet<u16> {
    if text(&inspected.container, "/HostConfig/NetworkMode") == "host" {
        let groups = std::fs::read_to_string(format!(
            "/proc/{}/cgroup",
            text(&inspected.container, "/State/Pid")
        ));
        return groups
            .unwrap_or_default()
            .lines()
            .filter_map(|line| {
                line.strip_prefix("0::").or_else(|| Some(line.split_once(":name=systemd:")?.1))
            })
            .flat_map(ports_in)
            .collect_set();
    }
    let published = inspected.published().into_iter().filter(|[.., inside]| !inside.contains('/'));
    published.filter_map(|[_, outside, _]| outside.parse().ok()).collect_set()
}
