//! First use of a volume: it gets the data that the service's container has at its path so far.
//!
//! Without a volume that baton names, a `VOLUME` lies in one without a name, and any other path in the container's own layer. The next
//! start would leave the first behind, and delete the second.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::sync::Mutex;

use super::Container;
use super::inspection::{Mount, Present, inspect};
use super::volumes::Volume;
use baton_files::access::Access;
use baton_files::engine::Engine;
use baton_host::mounts;

/// Digits of the name that an engine gives to a volume without one.
const UNNAMED_DIGITS: usize = 64;

/// A job and a start may come at once, and a second exchange would undo the first.
static TURN: Mutex<()> = Mutex::const_new(());

/// Process for which the volumes are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum User {
    /// The service, whose old container is about to end.
    Service,
    /// A task, a job or a command. The old container goes on writing, so no copy can be made yet.
    Beside,
}

/// Result of providing the volumes.
#[derive(Debug, Default)]
pub(crate) struct Provided {
    /// Paths whose data is still in the layer of the service's container. Their volumes must not be used yet.
    pub(crate) waiting: Vec<PathBuf>,
    /// Volumes that have got their data just now.
    pub(crate) filled: Vec<Volume>,
    /// Volumes with data from an earlier time, at whose paths the service's container has other files.
    pub(crate) older: Vec<Volume>,
}

impl Container {
    /// Makes the volumes that are missing, with the data of the containers called `present`.
    pub(crate) async fn provide_volumes(
        &self,
        present: &[String],
        user: User,
    ) -> Result<Provided, String> {
        let (engine, mut provided) = (self.config.engine, Provided::default());
        if self.volumes.kept.is_empty() {
            return Ok(provided);
        }
        let _turn = TURN.lock().await;
        let present = inspect(engine, present).await?;
        let is_in_use = |volume: &&Volume| {
            present.iter().flat_map(Present::mounts).any(|it| it.name == volume.name)
        };
        for volume in self.volumes.kept.iter().filter(|it| !is_in_use(it)) {
            let failed = |why: String| {
                format!(
                    "the data at {} cannot be kept in the volume {}: {why}. The old container still has it. Copy it with {engine} cp to a \
                     directory of the server, and name that in `volumes` in node.toml",
                    volume.path.display(),
                    volume.name
                )
            };
            let place = place_of(engine, volume).await.map_err(failed)?;
            let holder = present.iter().min_by_key(|it| it.state.pid == 0);
            if place.read_dir().map_err(|it| failed(it.to_string()))?.next().is_some() {
                // So it is if an image without this volume has run in between, as after a rollback.
                let elsewhere = holder.filter(|it| {
                    user == User::Service && it.mounts().all(|it| it.destination != volume.path)
                });
                if let Some(holder) = elsewhere
                    && holder.has_data(engine, volume).await?
                {
                    provided.older.push(volume.clone());
                }
                continue;
            }
            let is_filled = match holder.map(|it| (it, it.mount_around(&volume.path))) {
                Some((holder, Some(mount)))
                    if mount.destination == volume.path && mount.is_unnamed() =>
                {
                    holder.exchange(mount, &place).map_err(|it| failed(it.to_string()))?
                }
                Some((holder, mount))
                    if mount.is_some_and(|it| it.destination == volume.path)
                        || holder.has_data(engine, volume).await? =>
                {
                    if user == User::Beside {
                        provided.waiting.push(volume.path.clone());
                        continue;
                    }
                    copy(engine, holder, volume, &place).await.map(|()| true).map_err(failed)?
                }
                _ => false,
            };
            provided.filled.extend(is_filled.then(|| volume.clone()));
            // A path that the engine has made for an inner volume belongs to root, too.
            if volume.is_new_path && place.metadata().is_ok_and(|it| it.uid() == 0) {
                // The user of the service is known only inside its container.
                Access::Shared.set_on_directory(&place).map_err(|it| failed(it.to_string()))?;
            }
        }
        Ok(provided)
    }
}

/// Returns the directory of a volume, which is made if it is missing.
async fn place_of(engine: Engine, Volume { name, .. }: &Volume) -> Result<PathBuf, String> {
    let question = ["volume", "inspect", "--format={{.Mountpoint}}", name];
    if let Ok(place) = engine.ask(&question).await {
        return Ok(place.into());
    }
    engine.ask(&["volume", "create", name]).await?;
    engine.ask(&question).await.map(PathBuf::from)
}

impl Mount {
    fn is_unnamed(&self) -> bool {
        self.name.len() == UNNAMED_DIGITS && self.name.bytes().all(|it| it.is_ascii_hexdigit())
    }
}

impl Present {
    /// Gives the directory of an unnamed volume to the empty one at `place`, in one step and without a copy. A mount follows its
    /// directory, so the container goes on writing to the same files, also beside the next one. Returns whether that was still to do.
    fn exchange(&self, mount: &Mount, place: &Path) -> io::Result<bool> {
        let seen = mounts::of(self.state.pid).unwrap_or_default();
        let volume = place.parent().and_then(Path::file_name);
        if seen.iter().any(|it| it.source.parent().and_then(Path::file_name) == volume) {
            return Ok(false);
        }
        renameat_with(CWD, &mount.source, CWD, place, RenameFlags::EXCHANGE)?;
        fs::File::open(place.parent().unwrap_or(place))?.sync_all().map(|()| true)
    }

    /// Returns whether the container has other files at the path of a volume than its image.
    async fn has_data(&self, engine: Engine, Volume { path, .. }: &Volume) -> Result<bool, String> {
        if self.mount_around(path).is_some() {
            // Only the existence of a path is read here, so a link of the container does no harm.
            let inside = path.strip_prefix("/").unwrap_or(path);
            return Ok(Path::new(&format!("/proc/{}/root", self.state.pid))
                .join(inside)
                .symlink_metadata()
                .is_ok());
        }
        Ok(self.changes(engine).await?.keys().any(|changed| changed.starts_with(path)))
    }
}

/// Copies the files of a container into the empty volume at `place`, where they appear whole or not at all. The engine reads them, so
/// that no link leads out of the container.
async fn copy(
    engine: Engine,
    from: &Present,
    Volume { path, .. }: &Volume,
    place: &Path,
) -> Result<(), String> {
    let failed = |error: io::Error| error.to_string();
    let staging = place.with_file_name("baton-new");
    let _ = baton_files::remove::tree(&staging); // of a daemon that was killed
    Access::Private.new_directory(&staging).map_err(failed)?;
    let (archive, pipe) = io::pipe().map_err(failed)?;
    let mut tar = tokio::process::Command::new("tar");
    tar.args(["--extract", "--numeric-owner", "--same-permissions", "--directory"]).arg(&staging);
    // `podman cp` gives all files to the user of the container. An export keeps their owners, but lacks what is in volumes.
    let is_in_layer = from
        .mounts()
        .all(|it| !it.destination.starts_with(path) && !path.starts_with(&it.destination));
    let (inside, source) =
        (path.strip_prefix("/").unwrap_or(path), format!("{}:{}", from.id, path.display()));
    let (question, top) = match engine == Engine::Podman && is_in_layer {
        true => (vec!["export", &from.id], inside),
        false => (vec!["cp", &source, "-"], Path::new(path.file_name().unwrap_or_default())),
    };
    tar.arg("--").arg(top);
    let running =
        tar.stdin(archive).stderr(Stdio::piped()).kill_on_drop(true).spawn().map_err(failed)?;
    drop(tar); // it holds the pipe open
    let (sent, unpacked) =
        tokio::join!(engine.send(&question, pipe.into()), running.wait_with_output());
    let (unpacked, copied) = (unpacked.map_err(failed)?, staging.join(top));
    let result = sent.and_then(|()| match copied.symlink_metadata() {
        _ if !unpacked.status.success() => {
            Err(String::from_utf8_lossy(&unpacked.stderr).trim().to_owned())
        }
        Ok(found) if found.is_dir() => {
            let synced =
                fs::File::open(&copied).and_then(|it| baton_host::kernel::sync_file_system(&it));
            synced.and_then(|()| fs::rename(&copied, place)).map_err(failed)
        }
        _ => Err("it is no directory".to_owned()),
    });
    let _ = baton_files::remove::tree(&staging);
    result
}
