//! Runs a container engine, Docker or podman, through the commands that both support.

use crate::access::FileAccess;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::str::FromStr;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

/// Directories in which packages install an engine. They are searched after `PATH`.
const INSTALL_DIRECTORIES: [&str; 3] = ["/usr/local/bin", "/usr/bin", "/snap/bin"];

/// The command of every snap is a symlink to this binary.
const SNAP_BINARY: &str = "snap";

/// Generous, because an engine that has just started first stops its old containers.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Enough to load or save 20 GiB on a slow disk.
const IMAGE_COPY_TIMEOUT: Duration = Duration::from_secs(30 * 60);

const CONTAINERD_CONFIG: &str = "/etc/containerd/config.toml";
const CONTAINERD_CONFIG_BYTES_MAX: u64 = 1024 * 1024;

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, derive_more::Display,
)]
#[serde(rename_all = "lowercase")]
pub enum ContainerEngine {
    /// Docker, whose client talks to a daemon.
    #[display("docker")]
    Docker,
    #[display("podman")]
    Podman,
}

impl ContainerEngine {
    pub const ALL: [Self; 2] = [Self::Docker, Self::Podman];

    /// Returns the absolute path of the engine's client, or an error if it is not installed. A bare
    /// name could resolve to a file in a release.
    pub fn executable(self) -> Result<PathBuf, String> {
        // Prefer a package to a snap: Ubuntu's installer offers Docker as a snap, which stays when
        // the package is installed too.
        crate::search_path::find_all(&self.to_string(), &[], &INSTALL_DIRECTORIES)
            .min_by_key(|path| is_snap(path))
            .ok_or_else(|| format!("{self} is not installed"))
    }

    /// Returns why the engine cannot run a release, although it is installed.
    pub fn blocker(self) -> Option<String> {
        self.executable().is_ok_and(|path| is_snap(&path)).then(|| {
            format!(
                "{self} is installed as a snap, which cannot read the files with a release's variables. Install it from a package \
                 instead, such as docker.io"
            )
        })
    }

    /// Runs a short command and returns its output. On failure, the error is the engine's own
    /// message.
    pub async fn query(self, arguments: &[&str]) -> Result<String, String> {
        self.run(arguments, (Stdio::null(), Stdio::piped()), COMMAND_TIMEOUT).await
    }

    /// Stops a container. Has no timeout, because the container's own `stop_timeout` limits the
    /// wait.
    pub async fn stop(self, container: &str) -> Result<(), String> {
        self.run(&["stop", container], (Stdio::null(), Stdio::null()), Duration::MAX)
            .await
            .map(drop)
    }

    /// Writes an image to a tar archive.
    pub async fn save(self, image: &str, archive: &Path) -> Result<(), String> {
        // Use a pipe, because a snap has a private /var/tmp.
        let write_error = |error: std::io::Error| format!("{}: {error}", archive.display());
        let mut file = FileAccess::Private.create_file(archive).map_err(write_error)?;
        let (mut pipe_reader, pipe_writer) = std::io::pipe().map_err(write_error)?;
        let copy_task =
            tokio::task::spawn_blocking(move || std::io::copy(&mut pipe_reader, &mut file));
        let save_result = self
            .run(&["save", "--", image], (Stdio::null(), pipe_writer.into()), IMAGE_COPY_TIMEOUT)
            .await;
        // Check the copy first: a full disk closes the pipe, which makes the engine fail too.
        copy_task.await.map_err(|error| error.to_string())?.map_err(write_error)?;
        save_result.map(drop)
    }

    /// Runs a command that writes a tar archive to a pipe.
    pub async fn stream_archive(self, arguments: &[&str], archive: Stdio) -> Result<(), String> {
        self.run(arguments, (Stdio::null(), archive), IMAGE_COPY_TIMEOUT).await.map(drop)
    }

    pub(crate) async fn load(self, archive: Stdio) -> Result<(), String> {
        let streams = (archive, Stdio::piped());
        let output = self.run(&["load", "--quiet"], streams, IMAGE_COPY_TIMEOUT).await?;
        unpacking_error(&output).map_or(Ok(()), |line| Err(format!("{self} load: {line}")))
    }

    /// Returns the directory in which the engine keeps its images.
    pub async fn storage_directory(self) -> Result<PathBuf, String> {
        if self == Self::Podman {
            return self.query(&["info", "--format={{.Store.GraphRoot}}"]).await.map(PathBuf::from);
        }
        let info = self.query(&["info", "--format={{.DockerRootDir}}\n{{.DriverStatus}}"]).await?;
        let config =
            super::text_file::read(Path::new(CONTAINERD_CONFIG), CONTAINERD_CONFIG_BYTES_MAX);
        Ok(docker_storage(&info, &config.unwrap_or_default()))
    }

    async fn run(
        self,
        arguments: &[&str],
        (input, output): (Stdio, Stdio),
        timeout_duration: Duration,
    ) -> Result<String, String> {
        let error_message = |reason: &str| {
            format!("{self} {}: {}", arguments.first().unwrap_or(&""), reason.trim())
        };
        let child = Command::new(self.executable()?)
            .args(arguments)
            .stdin(input)
            .stdout(output)
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| error_message(&error.to_string()))?;
        let output = timeout(timeout_duration, child.wait_with_output())
            .await
            .map_err(|_| error_message(&format!("no answer within {timeout_duration:?}")))?;
        let output = output.map_err(|error| error_message(&error.to_string()))?;
        match (output.status.success(), output.stderr.is_empty()) {
            (true, _) => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
            (false, true) => Err(error_message(&output.status.to_string())),
            (false, false) => Err(error_message(&String::from_utf8_lossy(&output.stderr))),
        }
    }
}

/// With containerd's image store, `docker load` reports a full disk only by this line, and exits
/// with 0.
fn unpacking_error(load_output: &str) -> Option<&str> {
    load_output.lines().find(|line| line.starts_with("Error unpacking image"))
}

fn is_snap(executable: &Path) -> bool {
    executable.canonicalize().is_ok_and(|path| path.ends_with(SNAP_BINARY))
}

/// With the containerd image store, the default since Docker 29, images are in containerd's
/// directory. That directory is inside Docker's only if Docker started containerd itself.
fn docker_storage(info: &str, containerd_config: &str) -> PathBuf {
    let (root, driver) = info.split_once('\n').unwrap_or((info, ""));
    if !driver.contains("io.containerd.snapshotter")
        || Path::new(root).join("containerd/daemon").is_dir()
    {
        return root.into();
    }
    let config = containerd_config.parse::<toml::Table>().unwrap_or_default();
    config.get("root").and_then(|it| it.as_str()).unwrap_or("/var/lib/containerd").into()
}

impl FromStr for ContainerEngine {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let matching_engine = Self::ALL
            .into_iter()
            .find(|engine| text.trim().eq_ignore_ascii_case(&engine.to_string()));
        matching_engine
            .ok_or_else(|| format!("\"{text}\" is not an engine: write docker or podman"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_unpacking_is_found_after_the_line_of_success() {
        let (success, failure) =
            ("Loaded image: baton/shop:1", "Error unpacking image baton/shop:1: no space left");
        assert_eq!(unpacking_error(success), None);
        assert_eq!(unpacking_error(&format!("{success}\n{failure}")), Some(failure));
    }

    #[test]
    fn containerd_image_store_is_found_outside_the_docker_directory() {
        let storage =
            |driver: &str, config| docker_storage(&format!("/data/docker\n{driver}"), config);
        assert_eq!(storage("[[Backing Filesystem extfs]]", ""), Path::new("/data/docker"));
        let driver = "[[driver-type io.containerd.snapshotter.v1]]";
        assert_eq!(storage(driver, "#root = '/a'\n"), Path::new("/var/lib/containerd"));
        assert_eq!(storage(driver, "root = '/data/images'\n"), Path::new("/data/images"));
    }
}
