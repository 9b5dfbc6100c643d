//! Directories of `persist` on this server, and the marker file that shows whether another server has the same ones.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use super::directory::Directory;
use baton_host::config::GroupConfig;

/// Numbers of NFS, CIFS, SMB 2, Ceph and FUSE in statfs(2).
const REMOTE: [i128; 5] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x6573_5546];

/// Number of one check. Each marker has a new name, because NFS remembers the names that it has not found.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Marker(pub u64);

/// Directory in which a service keeps files of its users.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Kept {
    /// Path as `persist` names it.
    pub path: PathBuf,
    /// Place at which a person mounts shared storage; `None` for a volume of a container engine.
    pub place: Option<PathBuf>,
    /// Whether it lies on another file system than the system's own. Of servers that share it, at least one has mounted it.
    pub is_mounted: bool,
    /// Whether its file system is one for networks.
    #[serde(default)]
    pub is_remote: bool,
    /// Whether the marker is there.
    pub has_marker: bool,
}

/// Returns each directory with its place for people, and with the place at which it is now.
fn directories(config: &GroupConfig) -> Vec<(PathBuf, Option<(PathBuf, PathBuf)>)> {
    let is_named_like_file =
        |path: &Path| path.file_name().is_some_and(|it| it.to_string_lossy().contains('.'));
    if let Some(container) = &config.container {
        let mounted = |path: &PathBuf| {
            let mut volumes = container.volumes.iter().map(|it| it.split(':').map(PathBuf::from));
            volumes.find_map(|mut parts| {
                let (source, target) = (parts.next()?, parts.next()?);
                (target.ends_with(path) && source.is_absolute()).then(|| (source.clone(), source))
            })
        };
        let paths = config.group_persist.iter().filter(|it| !is_named_like_file(it));
        return paths.map(|it| (it.clone(), mounted(it))).collect();
    }
    let own = Directory::new(&config.unit.directory, &config.unit.persist).own();
    let places = config.unit.persist.iter().filter_map(|path| {
        let real = own.join(path);
        let is_directory =
            real.metadata().map_or_else(|_| !is_named_like_file(path), |it| it.is_dir());
        is_directory.then(|| (path.clone(), Some((config.unit.directory.join(path), real))))
    });
    places.collect()
}

impl Marker {
    fn name(self) -> String {
        format!(".baton-shared-{:016x}", self.0)
    }

    /// Looks at the directories of a group. Blocks.
    pub fn look(self, config: &GroupConfig) -> Vec<Kept> {
        let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
        let kept = directories(config).into_iter().map(|(path, places)| {
            let (place, real) = places.unzip();
            let is_mounted = real
                .as_deref()
                .and_then(device)
                .is_some_and(|it| Some(it) != device(Path::new("/")));
            let system = real.as_ref().and_then(|real| rustix::fs::statfs(real).ok());
            let is_remote =
                system.is_some_and(|system| REMOTE.contains(&i128::from(system.f_type)));
            let has_marker = real.is_some_and(|it| it.join(self.name()).symlink_metadata().is_ok());
            Kept { path, place, is_mounted, is_remote, has_marker }
        });
        kept.collect()
    }

    /// Puts the marker into the directory at `path`. [`Self::look`] tells whether that has worked. Blocks.
    pub fn put(self, config: &GroupConfig, path: &Path) {
        self.run_as_owner(&["touch"], config, path);
    }

    /// Takes the marker away again. Blocks.
    pub fn remove(self, config: &GroupConfig, path: &Path) {
        self.run_as_owner(&["rm", "-f"], config, path);
    }

    /// NFS gives root no rights by default, and the owner of a directory can put links into it.
    fn run_as_owner(self, words: &[&str], config: &GroupConfig, path: &Path) {
        let found = directories(config).into_iter().find(|(it, _)| it == path);
        let Some((_, real)) = found.and_then(|(_, places)| places) else { return };
        let (Ok(owner), Some((program, options))) = (real.metadata(), words.split_first()) else {
            return;
        };
        let mut command = Command::new(program);
        command.args(options).arg(real.join(self.name())).uid(owner.uid()).gid(owner.gid());
        if let Err(error) = command.stdin(Stdio::null()).stderr(Stdio::null()).status() {
            tracing::warn!(%error, directory = %real.display(), "cannot check whether other servers share a directory");
        }
    }
}
