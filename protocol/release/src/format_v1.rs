//! Headers and manifests in format 1. They are signed or hashed, so they cannot be migrated on
//! disk, and are converted on each read.

use core::time::Duration;
use std::collections::BTreeMap;

use serde::Deserialize;

use crate::header::Header;
use crate::header::SourceKind;
use crate::manifest::{ManifestEntry, UnverifiedManifest};
use baton_base::id::{Sequence, ServiceName, Version};
use baton_base::time::UnixTime;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
use baton_spec::service::{DrainSpec, ProcessSpec, Readiness, ServiceSpec};

#[derive(Deserialize)]
pub struct HeaderV1(ServiceName, Version, Sequence, Option<UnixTime>, Vec<ChunkRef>, u64, u64);

impl From<HeaderV1> for Header {
    fn from(header_v1: HeaderV1) -> Self {
        let HeaderV1(service, version, sequence, expires, manifest, size_bytes, files) = header_v1;
        let (ready_path, has_assets, tasks, origin, jobs) = Default::default();
        Self {
            service,
            version,
            sequence,
            expires,
            manifest_pieces: manifest,
            size_bytes,
            file_count: files,
            ready_path,
            is_grpc: false,
            has_once_worker: false,
            source_kind: SourceKind::Project,
            blocked_paths: Vec::new(),
            intended_responses: Default::default(),
            build: None,
            has_assets,
            tasks,
            origin,
            jobs,
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct ManifestV1(
    ChunkParams,
    Option<(RunV1, Readiness, DrainSpec)>,
    Vec<ManifestEntry<String>>,
);

#[derive(Deserialize)]
struct RunV1(Vec<String>, BTreeMap<String, String>, i32, Duration);

impl From<ManifestV1> for UnverifiedManifest {
    fn from(ManifestV1(params, service, entries): ManifestV1) -> Self {
        let service = service.map(|(RunV1(command, env, signal, stop_timeout), ready, drain)| {
            let run = ProcessSpec { command, env, stop_signal: Some(signal), stop_timeout };
            let (tasks, assets, workers, container) = Default::default();
            ServiceSpec {
                run,
                ready,
                drain,
                tasks,
                assets,
                workers,
                container,
                is_files_only: false,
                writable: Vec::new(),
                has_workers_beside_files: false,
                has_runtime: false,
                once_workers: Vec::new(),
                site: Default::default(),
                jobs: Vec::new(),
            }
        });
        Self { params, service, entries, has_case_clash: false }
    }
}
