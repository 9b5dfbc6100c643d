//! Data of the first format, that of commit 7cfe56c. The types here are frozen, and convert into the present ones.
//!
//! Grants, headers and manifests are signed or hashed, so they stay as they are, and are converted whenever they are read. The
//! replicated state ([`State`]) and the journals are converted once, by `baton migrate`.

mod state;

use core::time::Duration;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::agent::journal::{Journal, JournalStep};
use crate::artifact::chunker::Params;
use crate::artifact::header::{ChunkRef, Header, Signature, SignedHeader};
use crate::artifact::manifest::{ManifestEntry, Unverified};
use crate::baton_toml::service::{Drain, Readiness, Run, ServiceSpec};
use crate::codec::{self, DecodeError};
use crate::id::{KeyId, MeshId, MeshName, ReleaseId, Sequence, ServiceName, Version};
use crate::level::Level;
use crate::time::UnixTime;
use crate::trust::certificate::{Grant, MemberRole, ServerRights};

pub use state::State;

/// Reads a frame in the first format if it was not read in the present one. A mesh of the lowest level has no such frames.
pub(crate) fn or_first<First, Now>(
    read: Result<Now, DecodeError>,
    frame: &[u8],
) -> Result<Now, DecodeError>
where
    First: DeserializeOwned + Into<Now>,
{
    read.or_else(|error| {
        let first =
            (codec::readable() >= Level::THIRD).then(|| codec::decode_large::<First>(frame).ok());
        first.flatten().map(Into::into).ok_or(error)
    })
}

/// Returns whether these are the bytes of a join token of the first format. It names no voters, so nobody can join with it.
pub(crate) fn is_token(body: &[u8]) -> bool {
    codec::decode::<(MeshName, Vec<u8>, Signature, [u8; 32], Vec<String>)>(body).is_ok()
}

/// Reads the journal of a group.
///
/// # Errors
/// The bytes are no journal of the first format.
pub fn journal(frame: &[u8]) -> Result<Journal, DecodeError> {
    let (installed, step): (Option<ReleaseId>, JournalStep) = codec::decode(frame)?;
    Ok(Journal { installed, step, ..Journal::default() })
}

/// Reads the file with the header of a release. Its signatures have no credentials, and are dropped.
///
/// # Errors
/// The bytes are no such file.
pub fn unsigned_header(file: &[u8]) -> Result<SignedHeader, DecodeError> {
    codec::decode::<FirstSignedHeader>(file).map(Into::into)
}

#[derive(Deserialize)]
struct FirstSignedHeader {
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
    _signatures: Vec<(KeyId, Signature)>,
}

impl From<FirstSignedHeader> for SignedHeader {
    fn from(first: FirstSignedHeader) -> Self {
        Self { bytes: first.bytes, signatures: Vec::new() }
    }
}

#[derive(Deserialize)]
pub(crate) struct FirstGrant(MeshId, KeyId, UnixTime, u32, MemberRole);

impl From<FirstGrant> for Grant {
    fn from(FirstGrant(mesh, token, expires, uses, role): FirstGrant) -> Self {
        Self { mesh, token, expires, uses, role, rights: ServerRights::all() }
    }
}

#[derive(Deserialize)]
pub(crate) struct FirstHeader(
    ServiceName,
    Version,
    Sequence,
    Option<UnixTime>,
    Vec<ChunkRef>,
    u64,
    u64,
);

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
    Params,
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
