//! Builds the `docker run` or `podman run` command line from a release and this server's
//! configuration.

use std::path::PathBuf;
use std::time::Duration;

use baton_base::id::ReleaseId;
use baton_spec::container::ContainerSpec;
use baton_spec::service::ProcessSpec;
use tokio::time::timeout;

use super::limits;
use super::volumes::Volumes;
use baton_files::image::ImageName;
use baton_host::config::ContainerConfig;

/// Option that names the release of a container.
const RELEASE_LABEL: &str = "--label=baton.release=";

/// Short, because supervision of the service is blocked during the lookup.
const PID_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Everything needed to run one process of a release in a container.
#[derive(Clone, Debug)]
pub struct Container {
    /// Name in the engine.
    pub name: String,
    pub image: ImageName,
    /// Path of the `docker` or `podman` binary.
    pub client: PathBuf,
    /// Settings of the release.
    pub spec: ContainerSpec,
    /// Settings of the server, with its variables filled in.
    pub config: ContainerConfig,
    /// Named volumes that baton manages.
    pub volumes: Volumes,
}

impl Container {
    /// Returns a container for a worker or task. It has neither the service's addresses nor its
    /// labels, because some proxies discover services by label.
    pub(crate) fn auxiliary(&self, name: String) -> Self {
        let config = ContainerConfig {
            ports: Vec::new(),
            ip: None,
            aliases: Vec::new(),
            arguments: self
                .config
                .arguments
                .iter()
                .filter(|it| !it.starts_with("--label="))
                .cloned()
                .collect(),
            ..self.config.clone()
        };
        // Both engines treat an empty entrypoint as none.
        let bypass = self.spec.bypass_entrypoint.then(String::new);
        let entrypoint = bypass.or_else(|| self.spec.entrypoint.clone());
        Self {
            name,
            config,
            spec: ContainerSpec { entrypoint, ..self.spec.clone() },
            ..self.clone()
        }
    }

    pub(crate) fn without_volumes(&self, paths: &[PathBuf]) -> Self {
        let mut container = self.clone();
        container.volumes.kept.retain(|it| !paths.contains(&it.path));
        container
    }

    /// Returns the `run` command line, up to but excluding the image. The server's settings come
    /// last, so they take precedence.
    pub(crate) fn run_command(&self, run: &ProcessSpec) -> Vec<String> {
        let Self { name, image, client, spec, config, volumes } = self;
        let mut args =
            vec![client.display().to_string(), "run".to_owned(), "--pull=never".to_owned()];
        args.extend([format!("{RELEASE_LABEL}{}", image.release), format!("--name={name}")]);
        args.push(format!("--stop-timeout={}", run.stop_timeout.as_millis().div_ceil(1000)));
        args.extend(run.stop_signal.map(|signal| format!("--stop-signal={signal}")));
        let release_options = [
            ("entrypoint", &spec.entrypoint),
            ("user", &spec.user),
            ("memory", &spec.memory),
            ("cpus", &spec.cpus),
        ];
        args.extend(
            release_options
                .iter()
                .filter_map(|(option, value)| Some(format!("--{option}={}", value.as_ref()?))),
        );
        args.extend(volumes.options());
        let arguments = [spec.arguments.as_slice(), &config.arguments].concat();
        args.extend(limits::options(config.engine, &arguments));
        args.into_iter().chain(spec.arguments.clone()).chain(config.options()).collect()
    }

    /// Returns a command that runs `command` in this container.
    pub(crate) fn exec_command(&self, command: &[String]) -> Vec<String> {
        [&[self.client.display().to_string(), "exec".to_owned(), self.name.clone()], command]
            .concat()
    }

    /// Returns the id of the container's init process, which is not a child of the engine's client.
    pub(crate) async fn pid(&self) -> Option<u32> {
        let args = ["container", "inspect", "--format={{.State.Pid}}", &self.name];
        timeout(PID_LOOKUP_TIMEOUT, self.config.engine.query(&args)).await.ok()?.ok()?.parse().ok()
    }
}

/// Returns the release that a `docker run` or `podman run` process runs, or `None` for any other
/// process.
///
/// # Errors
/// The process has exited.
pub fn release_of_client(process: u32) -> std::io::Result<Option<ReleaseId>> {
    let args = std::fs::read(format!("/proc/{process}/cmdline"))?;
    if args.is_empty() {
        return Err(std::io::ErrorKind::NotFound.into());
    }
    Ok(String::from_utf8_lossy(&args)
        .split('\0')
        .find_map(|arg| arg.strip_prefix(RELEASE_LABEL)?.parse().ok()))
}
