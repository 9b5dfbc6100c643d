//! Makes the manifest and the header of a release from a directory. A machine outside the mesh does
//! so without a store, and reads the chunks from the directory itself.

use std::path::Path;

use super::source_chunks::chunk_directory;
use baton_base::codec;
use baton_base::id::ServiceName;
use baton_base::level::Level;
use baton_files::error::{IoContext as _, SourceError, StoreError};
use baton_files::runnable::load_service_file;
use baton_files::walk::walk;
use baton_mesh::chunker::ChunkParams;
use baton_mesh::signed_header::SignedHeader;
use baton_release::header::Header;
use baton_release::manifest::{EntryKind, Manifest, ManifestEntry};
use baton_spec::runtime;
use baton_spec::service::{ReadinessProbe, ServiceFile, ServiceSpec};

use super::PackRequest;

/// A release without its chunks and its signatures.
pub struct ReleaseDescription {
    pub header: Header,
    pub manifest: Manifest,
    /// Encoded manifest.
    pub frame: Vec<u8>,
}

impl ReleaseDescription {
    /// Describes the release that [`Store::pack`](super::Store::pack) would make in an empty store.
    pub fn scan(request: &PackRequest) -> Result<Self, StoreError> {
        let source = request.source.canonicalize().at("find", &request.source)?;
        let entries = chunk_directory(&source, || walk(&source, &request.excluded_paths))?;
        Self::of_entries(request, entries)
    }

    /// Like [`Self::scan`], for files whose chunks are known.
    pub fn of_entries(
        request: &PackRequest,
        entries: Vec<ManifestEntry>,
    ) -> Result<Self, StoreError> {
        let chunks = entries.iter().flat_map(|entry| entry.kind.chunks());
        let params = ChunkParams::for_size(chunks.map(|chunk| u64::from(chunk.len)).sum());
        describe(request, &request.source, find_service(request, &request.source)?, params, entries)
    }

    /// Returns the encoded header, which a publisher signs.
    pub fn header_frame(&self) -> Vec<u8> {
        unsigned_header(&self.header, &self.frame).bytes
    }
}

/// Returns the service of the new release, and its `baton.toml`.
pub(super) fn find_service(
    request: &PackRequest,
    source: &Path,
) -> Result<(ServiceName, ServiceFile), StoreError> {
    let service_file = if request.source_kind.is_plain() {
        ServiceFile::for_plain_files()
    } else {
        load_service_file(source)?
    };
    let service = request.service.clone().or_else(|| service_file.service.clone());
    Ok((service.ok_or_else(|| StoreError::source(source, SourceError::NoService))?, service_file))
}

pub(super) fn describe(
    request: &PackRequest,
    source: &Path,
    (service, service_file): (ServiceName, ServiceFile),
    params: ChunkParams,
    entries: Vec<ManifestEntry>,
) -> Result<ReleaseDescription, StoreError> {
    let is_runtime = |entry: &ManifestEntry| {
        entry.path.as_str() == runtime::DIRECTORY && matches!(entry.kind, EntryKind::Dir { .. })
    };
    let source_error = |error| StoreError::source(source, error);
    let has_runtime = service_file.runtime.is_shipped() && entries.iter().any(is_runtime);
    let spec = service_file.spec.map(|spec| ServiceSpec { has_runtime, ..spec });
    let manifest = Manifest::new(params, spec, entries).map_err(source_error)?;
    let (frame, pieces) = manifest.to_frame().map_err(source_error)?;
    let header = Header {
        service,
        version: request.version.clone(),
        sequence: request.sequence,
        expires: request.expires,
        manifest_pieces: pieces,
        size_bytes: manifest.size_bytes(),
        file_count: manifest.file_count(),
        ready_path: manifest.service().and_then(|spec| spec.ready.path()),
        is_grpc: manifest
            .service()
            .is_some_and(|spec| matches!(spec.ready.probe, ReadinessProbe::Grpc(_))),
        intended_responses: manifest
            .service()
            .map(|spec| spec.ready.intended.clone())
            .unwrap_or_default(),
        blocked_paths: manifest.service().map(|spec| spec.site.closed.clone()).unwrap_or_default(),
        has_once_worker: manifest.service().is_some_and(|spec| !spec.once_workers.is_empty()),
        source_kind: request.source_kind,
        has_assets: manifest.service().is_some_and(|spec| !spec.assets.is_empty()),
        tasks: manifest.service().map(ServiceSpec::task_summaries).unwrap_or_default(),
        origin: request.origin.clone(),
        build: request.build.clone(),
        jobs: manifest.service().map(ServiceSpec::job_summaries).unwrap_or_default(),
    };
    Ok(ReleaseDescription { header, manifest, frame })
}

/// Encodes a header at the level of its manifest, so that the header shows which versions of baton
/// can read the manifest.
pub(super) fn unsigned_header(header: &Header, manifest_frame: &[u8]) -> SignedHeader {
    let bytes = codec::encode_with_min_level(Level::for_frame(manifest_frame), header);
    SignedHeader { bytes, signatures: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::super::Store;
    use super::super::tests::{noise, request, temp, write};
    use super::*;

    #[test]
    fn scanning_a_directory_gives_the_release_that_packing_it_gives() {
        let (data, source) = (temp(), temp());
        write(source.path(), "bin/web", &noise(5_000_000, 1), 0o775);
        write(source.path(), "page", b"small", 0o664);
        write(source.path(), "empty", b"", 0o600);
        std::os::unix::fs::symlink("page", source.path().join("link")).unwrap();
        let request = request(source.path(), "v1", 1);
        let packed = Store::open(data.path()).unwrap().pack(&request, &|_| {}).unwrap();
        assert_eq!(ReleaseDescription::scan(&request).unwrap().header_frame(), packed.signed.bytes);
    }
}
