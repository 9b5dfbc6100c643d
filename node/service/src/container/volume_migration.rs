//! Fills a new volume with the data that the service's current container has at the volume's path.
//!
//! Until baton creates a named volume, a `VOLUME` path is in an anonymous volume, and any other
//! path is in the container's writable layer. The next start would orphan the anonymous volume and
//! delete the layer.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::sync::Mutex;

use super::Container;
use super::inspection::{ContainerInfo, Mount, inspect};
use super::volumes::Volume;
use baton_files::access::FileAccess;
use baton_files::engine::ContainerEngine;
use baton_host::mounts;

/// Number of hex digits in the name that an engine generates for an anonymous volume.
const ANONYMOUS_NAME_LEN: usize = 64;

/// A job and a service start may run concurrently, and a second directory exchange would undo the
/// first.
static MIGRATION_LOCK: Mutex<()> = Mutex::const_new(());

/// Kind of process that needs the volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VolumeUser {
    /// The service, whose old container is about to end.
    Service,
    /// A task, job or command. The old container keeps writing, so its data cannot be copied yet.
    Auxiliary,
}

#[derive(Debug, Default)]
pub(crate) struct VolumeSetup {
    /// Paths whose data is still in the layer of the service's container. Their volumes must not be
    /// used yet.
    pub(crate) unmigrated_paths: Vec<PathBuf>,
    /// Volumes that this call filled with data.
    pub(crate) filled_volumes: Vec<Volume>,
    /// Volumes that hold earlier data, while the service's container has different files at the
    /// same path.
    pub(crate) stale_volumes: Vec<Volume>,
}

impl Container {
    /// Creates the missing volumes, and fills them from the containers named in `container_names`.
    pub(crate) async fn ensure_volumes(
        &self,
        container_names: &[String],
        user: VolumeUser,
    ) -> Result<VolumeSetup, String> {
        let (engine, mut setup) = (self.config.engine, VolumeSetup::default());
        if self.volumes.kept.is_empty() {
            return Ok(setup);
        }
        let _guard = MIGRATION_LOCK.lock().await;
        let containers = inspect(engine, container_names).await?;
        let is_in_use = |volume: &&Volume| {
            containers.iter().flat_map(ContainerInfo::mounts).any(|it| it.name == volume.name)
        };
        for volume in self.volumes.kept.iter().filter(|it| !is_in_use(it)) {
            let migration_error = |reason: String| {
                format!(
                    "the data at {} cannot be kept in the volume {}: {reason}. The old container still has it. Copy it with {engine} cp to a \
                     directory of the server, and name that in `volumes` in node.toml",
                    volume.path.display(),
                    volume.name
                )
            };
            let volume_dir = ensure_volume_dir(engine, volume).await.map_err(migration_error)?;
            // Prefer a running container. A stopped one has the pid 0.
            let old_container = containers.iter().min_by_key(|it| it.state.pid == 0);
            if volume_dir.read_dir().map_err(|it| migration_error(it.to_string()))?.next().is_some()
            {
                // This happens if an image without this volume ran in between, as after a rollback.
                let container_without_volume = old_container.filter(|container| {
                    user == VolumeUser::Service
                        && container.mounts().all(|it| it.destination != volume.path)
                });
                if let Some(old_container) = container_without_volume
                    && old_container.has_data(engine, volume).await?
                {
                    setup.stale_volumes.push(volume.clone());
                }
                continue;
            }
            let is_filled = match old_container.map(|it| (it, it.mount_containing(&volume.path))) {
                Some((old_container, Some(mount)))
                    if mount.destination == volume.path && mount.is_anonymous() =>
                {
                    old_container
                        .exchange(mount, &volume_dir)
                        .map_err(|it| migration_error(it.to_string()))?
                }
                Some((old_container, mount))
                    if mount.is_some_and(|it| it.destination == volume.path)
                        || old_container.has_data(engine, volume).await? =>
                {
                    if user == VolumeUser::Auxiliary {
                        setup.unmigrated_paths.push(volume.path.clone());
                        continue;
                    }
                    copy(engine, old_container, volume, &volume_dir)
                        .await
                        .map(|()| true)
                        .map_err(migration_error)?
                }
                _ => false,
            };
            setup.filled_volumes.extend(is_filled.then(|| volume.clone()));
            // Root also owns a path that the engine created as the mount point of a nested volume.
            if volume.is_new_path && volume_dir.metadata().is_ok_and(|it| it.uid() == 0) {
                // The user of the service is known only inside its container.
                FileAccess::Shared
                    .set_on_directory(&volume_dir)
                    .map_err(|it| migration_error(it.to_string()))?;
            }
        }
        Ok(setup)
    }
}

/// Returns the volume's directory on the host. Creates the volume if it is missing.
async fn ensure_volume_dir(
    engine: ContainerEngine,
    Volume { name, .. }: &Volume,
) -> Result<PathBuf, String> {
    let args = ["volume", "inspect", "--format={{.Mountpoint}}", name];
    if let Ok(volume_dir) = engine.query(&args).await {
        return Ok(volume_dir.into());
    }
    engine.query(&["volume", "create", name]).await?;
    engine.query(&args).await.map(PathBuf::from)
}

impl Mount {
    fn is_anonymous(&self) -> bool {
        self.name.len() == ANONYMOUS_NAME_LEN && self.name.bytes().all(|it| it.is_ascii_hexdigit())
    }
}

impl ContainerInfo {
    /// Atomically swaps the directory of an anonymous volume with the empty volume at `volume_dir`,
    /// without copying. A mount follows its directory, so the container keeps writing to the same
    /// files, even while the next container runs. Returns `false` if the swap was already done.
    fn exchange(&self, mount: &Mount, volume_dir: &Path) -> io::Result<bool> {
        let mount_entries = mounts::for_process(self.state.pid).unwrap_or_default();
        let volume = volume_dir.parent().and_then(Path::file_name);
        if mount_entries
            .iter()
            .any(|entry| entry.source.parent().and_then(Path::file_name) == volume)
        {
            return Ok(false);
        }
        renameat_with(CWD, &mount.source, CWD, volume_dir, RenameFlags::EXCHANGE)?;
        fs::File::open(volume_dir.parent().unwrap_or(volume_dir))?.sync_all().map(|()| true)
    }

    /// Returns whether the container's files at the volume's path differ from those of its image.
    async fn has_data(
        &self,
        engine: ContainerEngine,
        Volume { path, .. }: &Volume,
    ) -> Result<bool, String> {
        if self.mount_containing(path).is_some() {
            // This only tests that the path exists, so a symlink in the container is harmless.
            let relative_path = path.strip_prefix("/").unwrap_or(path);
            return Ok(Path::new(&format!("/proc/{}/root", self.state.pid))
                .join(relative_path)
                .symlink_metadata()
                .is_ok());
        }
        Ok(self.changes(engine).await?.keys().any(|changed| changed.starts_with(path)))
    }
}

/// Copies a container's files into the empty volume at `volume_dir`, all or nothing. The engine
/// reads the files, so that no symlink can lead out of the container.
async fn copy(
    engine: ContainerEngine,
    from: &ContainerInfo,
    Volume { path, .. }: &Volume,
    volume_dir: &Path,
) -> Result<(), String> {
    let to_message = |error: io::Error| error.to_string();
    let staging = volume_dir.with_file_name("baton-new");
    let _ = baton_files::remove::tree(&staging); // of a daemon that was killed
    FileAccess::Private.create_new_directory(&staging).map_err(to_message)?;
    let (archive, pipe) = io::pipe().map_err(to_message)?;
    let mut tar = tokio::process::Command::new("tar");
    tar.args(["--extract", "--numeric-owner", "--same-permissions", "--directory"]).arg(&staging);
    // `podman cp` makes the container's user the owner of all files. An export keeps the owners,
    // but omits the contents of volumes.
    let is_in_layer = from
        .mounts()
        .all(|mount| !mount.destination.starts_with(path) && !path.starts_with(&mount.destination));
    let (relative_path, source) =
        (path.strip_prefix("/").unwrap_or(path), format!("{}:{}", from.id, path.display()));
    let (args, archive_root) = match engine == ContainerEngine::Podman && is_in_layer {
        true => (vec!["export", &from.id], relative_path),
        false => (vec!["cp", &source, "-"], Path::new(path.file_name().unwrap_or_default())),
    };
    tar.arg("--").arg(archive_root);
    let tar_process =
        tar.stdin(archive).stderr(Stdio::piped()).kill_on_drop(true).spawn().map_err(to_message)?;
    drop(tar); // it holds the pipe open
    let (send_result, tar_result) =
        tokio::join!(engine.stream_archive(&args, pipe.into()), tar_process.wait_with_output());
    let (tar_output, copied_path) = (tar_result.map_err(to_message)?, staging.join(archive_root));
    let result = send_result.and_then(|()| match copied_path.symlink_metadata() {
        _ if !tar_output.status.success() => {
            Err(String::from_utf8_lossy(&tar_output.stderr).trim().to_owned())
        }
        Ok(metadata) if metadata.is_dir() => {
            let synced = fs::File::open(&copied_path)
                .and_then(|dir| baton_host::kernel::sync_file_system(&dir));
            synced.and_then(|()| fs::rename(&copied_path, volume_dir)).map_err(to_message)
        }
        _ => Err("it is no directory".to_owned()),
    });
    let _ = baton_files::remove::tree(&staging);
    result
}
