//! Keeps the images in this server's container engines in sync with the store. An image is loaded
//! when its release is staged (complete in the store), and removed when the release is deleted.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;
use baton_files::disk::free_bytes;
use tokio::runtime::Handle;

use baton_files::engine::ContainerEngine;
use baton_files::error::StoreError;
use baton_files::image::{self, ImageName};
use baton_host::config::Config;
use baton_host::store::{PreparedRelease, Store};

/// An engine writes an image to disk twice: as an archive, and as unpacked layers.
const IMAGE_COPIES: u64 = 2;

/// Container engines that this server's groups use. All methods block, as the store's do.
#[derive(Default)]
pub struct ContainerEngines {
    /// Each engine, with the runtime that waits for its commands.
    runtimes: BTreeMap<ContainerEngine, Handle>,
}

impl ContainerEngines {
    pub fn from_config(config: &Config) -> Self {
        let engines =
            config.groups.values().filter_map(|group| Some(group.container.as_ref()?.engine));
        Self { runtimes: engines.map(|engine| (engine, Handle::current())).collect_map() }
    }

    /// Fails if an engine lacks the disk space for the image. Runs before the image is fetched.
    pub fn check_space(&self, store: &Store, prepared: &PreparedRelease) -> Result<(), StoreError> {
        if prepared.manifest.service().is_none_or(|spec| spec.container.is_none()) {
            return Ok(());
        }
        let chunks = prepared.manifest.entries().iter().flat_map(|entry| entry.kind.chunks());
        let size: u64 = chunks.map(|chunk| u64::from(chunk.len)).sum();
        let bytes_to_fetch = size.saturating_sub(prepared.resumed_bytes + prepared.reused_bytes);
        let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
        for (engine, runtime) in &self.runtimes {
            let path = runtime.block_on(engine.storage_directory()).unwrap_or_default();
            let Ok(available) = free_bytes(&path) else {
                tracing::warn!(%engine, "the engine does not answer, so its free space is not checked");
                continue;
            };
            let needed = IMAGE_COPIES * size
                + if device(&path) == device(store.root()) { bytes_to_fetch } else { 0 };
            if needed > available {
                return Err(StoreError::NoSpace { path, needed, available });
            }
        }
        Ok(())
    }

    /// Loads a release's image ahead of time, while the server is still in service. If this fails,
    /// starting the release tries again.
    pub fn load(&self, store: &Store, release: ReleaseId) {
        let is_image = || {
            store.manifest(release).is_ok_and(|manifest| {
                manifest.service().is_some_and(|spec| spec.container.is_some())
            })
        };
        let release_info = store.list().into_iter().find(|staged| staged.id == release);
        let (Some(release_info), Ok(tree)) = (release_info, store.tree(release)) else { return };
        let name = ImageName { service: release_info.service, release };
        for (engine, runtime) in self.runtimes.iter().filter(|_| is_image()) {
            if let Err(error) = runtime.block_on(image::load(*engine, &name, &tree)) {
                tracing::warn!(image = %name, error, "the image is not loaded yet");
            }
        }
    }

    /// Removes the images of releases that are gone.
    pub fn prune(&self, store: &Store) {
        for (engine, runtime) in &self.runtimes {
            if let Err(error) = runtime.block_on(prune(*engine, store)) {
                tracing::warn!(error, "removing old images");
            }
        }
    }
}

/// Removes only the tags that baton created, and never forces. The engine keeps an image that has
/// another tag, a child image or a container.
async fn prune(engine: ContainerEngine, store: &Store) -> Result<(), String> {
    let image_list = engine.query(&["images", "--format={{.Repository}}:{{.Tag}}"]).await?;
    let is_old = |name: &&str| {
        image::parse_release_id(name).is_some_and(|release| !store.is_staged(release))
    };
    for name in image_list.lines().filter(is_old) {
        if let Err(reason) = engine.query(&["rmi", name]).await {
            tracing::info!(reason, "an old image stays");
        }
    }
    Ok(())
}
