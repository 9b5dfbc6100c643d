//! Engines of this server. They get the image of each staged release, and lose it with the release.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;
use tokio::runtime::Handle;

use baton_files::engine::ContainerEngine;
use baton_files::error::StoreError;
use baton_files::image::{self, ImageName};
use baton_host::config::Config;
use baton_host::store::{PreparedRelease, Store};

/// Copies of an image that an engine writes: the archive, and then the unpacked layers.
const IMAGE_COPIES: u64 = 2;

/// Engines that the groups of this server use. All methods block, like those of the store.
#[derive(Default)]
pub struct ContainerEngines {
    /// Each engine, with the runtime that waits for its commands.
    all: BTreeMap<ContainerEngine, Handle>,
}

impl ContainerEngines {
    /// Returns the engines that the groups of a configuration use.
    pub fn from_config(config: &Config) -> Self {
        let all = config.groups.values().filter_map(|group| Some(group.container.as_ref()?.engine));
        Self { all: all.map(|engine| (engine, Handle::current())).collect_map() }
    }

    /// Refuses an image for which an engine has no room, before it is fetched.
    pub fn check_space(&self, store: &Store, prepared: &PreparedRelease) -> Result<(), StoreError> {
        if prepared.manifest.service().is_none_or(|spec| spec.container.is_none()) {
            return Ok(());
        }
        let chunks = prepared.manifest.entries().iter().flat_map(|entry| entry.kind.chunks());
        let size: u64 = chunks.map(|chunk| u64::from(chunk.len)).sum();
        let to_fetch = size.saturating_sub(prepared.resumed_bytes + prepared.reused_bytes);
        let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
        for (engine, runtime) in &self.all {
            let path = runtime.block_on(engine.storage_directory()).unwrap_or_default();
            let Ok(disk) = rustix::fs::statvfs(&path) else {
                tracing::warn!(%engine, "the engine does not answer, so its free space is not checked");
                continue;
            };
            let needed = IMAGE_COPIES * size
                + if device(&path) == device(store.root()) { to_fetch } else { 0 };
            let available = disk.f_bavail.saturating_mul(disk.f_frsize);
            if needed > available {
                return Err(StoreError::NoSpace { path, needed, available });
            }
        }
        Ok(())
    }

    /// Loads the image of a release in advance, while the server is still in use. After a failure, the start tries again.
    pub fn load(&self, store: &Store, release: ReleaseId) {
        let is_image = || {
            store.manifest(release).is_ok_and(|manifest| {
                manifest.service().is_some_and(|spec| spec.container.is_some())
            })
        };
        let staged = store.list().into_iter().find(|staged| staged.id == release);
        let (Some(staged), Ok(tree)) = (staged, store.tree(release)) else { return };
        let name = ImageName { service: staged.service, release };
        for (engine, runtime) in self.all.iter().filter(|_| is_image()) {
            if let Err(error) = runtime.block_on(image::load(*engine, &name, &tree)) {
                tracing::warn!(image = %name, error, "the image is not loaded yet");
            }
        }
    }

    /// Removes the images of releases that are gone.
    pub fn prune(&self, store: &Store) {
        for (engine, runtime) in &self.all {
            if let Err(error) = runtime.block_on(prune(*engine, store)) {
                tracing::warn!(error, "removing old images");
            }
        }
    }
}

/// Removes only baton's names, and without force. The engine keeps an image that has another name, a child or a container.
async fn prune(engine: ContainerEngine, store: &Store) -> Result<(), String> {
    let listed = engine.query(&["images", "--format={{.Repository}}:{{.Tag}}"]).await?;
    let is_old = |name: &&str| {
        image::parse_release_id(name).is_some_and(|release| !store.is_staged(release))
    };
    for name in listed.lines().filter(is_old) {
        if let Err(reason) = engine.query(&["rmi", name]).await {
            tracing::info!(reason, "an old image stays");
        }
    }
    Ok(())
}
