//! Examines the files that a plan names, without making a release of them.

use std::path::PathBuf;

use baton_base::id::{ChunkHash, ReleaseId, ServiceName, Version};
use baton_files::error::path_in_tree;
use baton_files::{parallel, runnable, walk};
use baton_host::store::{ReleaseFile, Store, with_chunks};
use baton_release::header::{ReadHeader as _, SourceKind};
use baton_release::manifest::ManifestEntry;
use baton_spec::task::TaskSummary;
use baton_upload::UploadReceiver;

/// Files that are to become a release. All methods do blocking I/O.
#[derive(Clone, Debug)]
pub(crate) struct PlannedSource {
    /// Directory or release file.
    pub(crate) path: PathBuf,
    /// Paths that belong to the server, if `path` is the directory of the group's service.
    pub(crate) excluded_paths: Vec<PathBuf>,
    pub(crate) kind: SourceKind,
    /// Upload whose files stand for those in `path`.
    pub(crate) upload: Option<ChunkHash>,
    pub(crate) version: Option<Version>,
}

impl PlannedSource {
    /// Returns the service and the tasks of the release, or why the files cannot become one.
    pub(crate) fn inspect(
        &self,
        service: Option<ServiceName>,
    ) -> Result<(ServiceName, Vec<TaskSummary>), String> {
        if self.kind.is_plain() {
            return Ok((service.ok_or("plain files need the name of a service")?, Vec::new()));
        }
        if !self.path.is_file() {
            return runnable::inspect(&self.path, service).map_err(|error| error.to_string());
        }
        let file = ReleaseFile::open(&self.path).map_err(|error| error.to_string())?;
        let header = file.signed.header().map_err(|error| error.to_string())?;
        Ok((header.service, header.tasks))
    }

    /// Lists the files with their sizes. Only those of an upload have their chunks.
    pub(super) fn entries(&self, store: &Store) -> Result<Vec<ManifestEntry>, String> {
        let Some(upload) = self.upload else {
            let listing = walk::walk(&self.path, &self.excluded_paths);
            return Ok(listing.map_err(|error| error.to_string())?.entries);
        };
        let files = UploadReceiver::for_admins(store.root()).and_then(|it| it.packed_files(upload));
        Ok(files.map_err(|error| error.message)?.0)
    }

    /// Returns whether these are the files of `release`, or `None` if either cannot be read.
    pub(crate) fn matches(&self, store: &Store, release: ReleaseId) -> Option<bool> {
        let (manifest, mut entries) = (store.manifest(release).ok()?, self.entries(store).ok()?);
        if self.upload.is_none() && entries.len() == manifest.entries().len() {
            let chunk = |entry: &ManifestEntry| {
                with_chunks(entry, &path_in_tree(&self.path, &entry.path), manifest.params())
            };
            entries = parallel::map_items(&entries, chunk).ok()?;
        }
        Some(entries == manifest.entries())
    }
}
