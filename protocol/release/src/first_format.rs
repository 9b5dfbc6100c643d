//! Headers and manifests of the first format. They are signed or hashed, so they stay as they are, and are converted whenever they are read.

use core::time::Duration;
use std::collections::BTreeMap;

use serde::Deserialize;

use crate::header::Header;
use crate::manifest::{ManifestEntry, Unverified};
use baton_base::id::{Sequence, ServiceName, Version};
use baton_base::time::UnixTime;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
use baton_spec::service::{Drain, Readiness, Run, ServiceSpec};

/// Header of a release in the first format.
#[derive(Deserialize)]
pub struct FirstHeader(ServiceName, Version, Sequence, Option<UnixTime>, Vec<ChunkRef>, u64, u64);

impl From<FirstHeader> for Header {
    fn from(first: FirstHeader) -> Self {
        let FirstHeader(service, version, sequence, expires, manifest, size_bytes, files) = first;
        let (ready_path, has_assets, tasks, origin, jobs) = Default::default();
        Self {
            service,
            version,
            sequence,
            expires,
            manifest,
            size_bytes,
            files,
            ready_path,
            is_grpc: false,
            has_once: false,
            closed: Vec::new(),
            intended: Default::default(),
            build: None,
            has_assets,
            tasks,
            origin,
            jobs,
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct FirstManifest(
    ChunkParams,
    Option<(FirstRun, Readiness, Drain)>,
    Vec<ManifestEntry<String>>,
);

#[derive(Deserialize)]
struct FirstRun(Vec<String>, BTreeMap<String, String>, i32, Duration);

impl From<FirstManifest> for Unverified {
    fn from(FirstManifest(params, service, entries): FirstManifest) -> Self {
        let service =
            service.map(|(FirstRun(command, env, signal, stop_timeout), ready, drain)| {
                let run = Run { command, env, stop_signal: Some(signal), stop_timeout };
                let (tasks, assets, workers, container) = Default::default();
                ServiceSpec {
                    run,
                    ready,
                    drain,
                    tasks,
                    assets,
                    workers,
                    container,
                    is_files: false,
                    writable: Vec::new(),
                    has_workers_beside_files: false,
                    has_runtime: false,
                    once: Vec::new(),
                    site: Default::default(),
                    jobs: Vec::new(),
                }
            });
        Self { params, service, entries, needs_case: false }
    }
}
