//! Header of a release: small, signed, and the only part of a release that gossip carries.

use serde::{Deserialize, Serialize};

use crate::build::BuildRecord;
use crate::format_v1::HeaderV1;
use crate::origin::{Origin, SUBJECT_CHARS_MAX};
use baton_base::codec::{self, DecodeError, Field, or_format_v1};
use baton_base::id::{Sequence, ServiceName, Version};
use baton_base::limits::{
    JOBS_MAX, MANIFEST_BYTES_MAX, MANIFEST_PIECE_BYTES_MAX, MANIFEST_PIECES_MAX,
    SCHEDULE_BYTES_MAX, TASKS_MAX, VARIABLE_NAME_BYTES_MAX, VARIABLES_MAX,
};
use baton_base::time::UnixTime;
use baton_mesh::chunk::ChunkRef;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::credential::Signer;
use baton_spec::intended::{INTENDED_MAX, IntendedResponses};
use baton_spec::job::JobSummary;
use baton_spec::task::TaskSummary;
use baton_spec::{runtime, site};

/// Description of a release, available before any of its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub service: ServiceName,
    /// Version that a user has chosen. Each version of a service belongs to one release forever.
    pub version: Version,
    /// Position among the releases of the service.
    pub sequence: Sequence,
    /// Time after which the release cannot be rolled out, except in a rollback.
    pub expires: Option<UnixTime>,
    /// Chunks that form the encoded manifest when they are concatenated.
    #[serde(rename = "manifest")]
    pub manifest_pieces: Vec<ChunkRef>,
    /// Total size of all files.
    pub size_bytes: u64,
    #[serde(rename = "files")]
    pub file_count: u64,
    /// Path of the service's readiness probe, if that is a plain HTTP probe. Nodes without the
    /// release also need it, to configure a balancer.
    pub ready_path: Option<String>,
    /// Whether the release has static files that servers on other releases must serve, too.
    pub has_assets: bool,
    /// Tasks of the release, in order. The log needs them, and not every voter has the release.
    pub tasks: Vec<TaskSummary>,
    /// Commit from which the release was made, if known.
    pub origin: Option<Origin>,
    /// Scheduled jobs of the release. The leader needs them, too.
    #[serde(with = "Field::<4>")]
    pub jobs: Vec<JobSummary>,
    /// Whether the release is probed by gRPC, so that a balancer must speak HTTP/2 to it.
    #[serde(with = "Field::<4>")]
    pub is_grpc: bool,
    /// Inputs of the build, if a server has built the release.
    #[serde(with = "Field::<5>")]
    pub build: Option<BuildRecord>,
    /// URL paths to which the release's site denies access. They stay blocked after a rollback,
    /// even on a server that has never had the release.
    #[serde(rename = "closed", with = "Field::<6>")]
    pub blocked_paths: Vec<String>,
    /// Responses that the service gives on purpose, and that do not count as failures. The leader
    /// needs them.
    #[serde(rename = "intended", with = "Field::<6>")]
    pub intended_responses: IntendedResponses,
    /// Whether a worker runs on only one server of the group, which the leader chooses.
    #[serde(rename = "has_once", with = "Field::<6>")]
    pub has_once_worker: bool,
    #[serde(rename = "is_plain", with = "Field::<7>")]
    pub source_kind: SourceKind,
}

/// What a release is made of. The log and the API have it as the flag `is_plain`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "bool", into = "bool")]
pub enum SourceKind {
    /// Files whose `baton.toml` says how they are run or served.
    #[default]
    Project,
    /// A file, or a directory without a `baton.toml`, which a program of the admin's own reads.
    Plain,
}

impl SourceKind {
    pub fn is_plain(self) -> bool {
        self == Self::Plain
    }
}

impl From<bool> for SourceKind {
    fn from(is_plain: bool) -> Self {
        if is_plain { Self::Plain } else { Self::Project }
    }
}

impl From<SourceKind> for bool {
    fn from(kind: SourceKind) -> Self {
        kind.is_plain()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    #[error("the header cannot be read: {0}")]
    Decode(#[from] DecodeError),
    /// The header lists no manifest pieces, or too many.
    #[error("the header names {0} pieces of a manifest: 1 to {MANIFEST_PIECES_MAX} are allowed")]
    Pieces(usize),
    /// A piece of the manifest is empty or too large.
    #[error("the header names a piece of {0} bytes: 1 to {MANIFEST_PIECE_BYTES_MAX} are allowed")]
    PieceLen(u32),
    /// The manifest is too large.
    #[error("the header names a manifest of {0} bytes: at most {MANIFEST_BYTES_MAX} are allowed")]
    ManifestLen(u64),
    #[error("the header names {0} tasks: at most {TASKS_MAX} are allowed")]
    Tasks(usize),
    /// The release has too many jobs, or a schedule is too long.
    #[error(
        "a release has at most {JOBS_MAX} jobs, with schedules of up to {SCHEDULE_BYTES_MAX} bytes"
    )]
    Jobs,
    /// The build record has too many variables, or a name is too long.
    #[error(
        "a build has at most {VARIABLES_MAX} variables, with names of up to \
         {VARIABLE_NAME_BYTES_MAX} bytes"
    )]
    Build,
    /// There are too many intended responses, or one is too long.
    #[error("a release has at most {INTENDED_MAX} intended answers, each of one short line")]
    Intended,
    #[error("the subject of a commit has at most {SUBJECT_CHARS_MAX} characters")]
    Subject,
    /// There are too many blocked paths, or one is invalid.
    #[error(transparent)]
    Closed(#[from] site::SiteRuleError),
}

/// How far a publisher's clock may be ahead, in seconds. Machines outside the mesh use their clock
/// as the sequence number of a release.
const CLOCK_SKEW_MAX: u64 = 24 * 60 * 60;

impl Header {
    /// Returns whether the sequence number is higher than any correct clock gives.
    pub fn is_from_future(&self, now: UnixTime) -> bool {
        self.sequence.0 > now.0.saturating_add(CLOCK_SKEW_MAX)
    }

    /// Returns the size of the encoded manifest, in bytes.
    pub fn manifest_len(&self) -> u64 {
        self.manifest_pieces.iter().map(|piece| u64::from(piece.len)).sum()
    }

    /// Checks the limits of the header, including that the manifest is small enough to fetch.
    pub fn check(&self) -> Result<(), HeaderError> {
        if !(1..=MANIFEST_PIECES_MAX).contains(&self.manifest_pieces.len()) {
            return Err(HeaderError::Pieces(self.manifest_pieces.len()));
        }
        if self.tasks.len() > TASKS_MAX {
            return Err(HeaderError::Tasks(self.tasks.len()));
        }
        if self.jobs.len() > JOBS_MAX || self.jobs.iter().any(|job| job.schedule.is_too_long()) {
            return Err(HeaderError::Jobs);
        }
        let variable_names = || self.build.iter().flat_map(|build| build.variables.keys());
        if variable_names().count() > VARIABLES_MAX
            || variable_names().any(|it| it.len() > VARIABLE_NAME_BYTES_MAX)
        {
            return Err(HeaderError::Build);
        }
        let runtimes = || self.build.iter().flat_map(|build| &build.runtimes);
        let is_valid_runtime = |(name, version): (&String, &String)| {
            runtime::is_package_name(name) && runtime::is_package_name(version)
        };
        if runtimes().count() > runtime::KEYS.len() || !runtimes().all(is_valid_runtime) {
            return Err(HeaderError::Build);
        }
        if !self.intended_responses.is_within_limits() {
            return Err(HeaderError::Intended);
        }
        if self.origin.as_ref().is_some_and(|it| it.subject.chars().count() > SUBJECT_CHARS_MAX) {
            return Err(HeaderError::Subject);
        }
        site::check_closed(&self.blocked_paths)?;
        let allowed_sizes = 1..=MANIFEST_PIECE_BYTES_MAX;
        match self
            .manifest_pieces
            .iter()
            .find(|piece| !allowed_sizes.contains(&(piece.len as usize)))
        {
            Some(piece) => Err(HeaderError::PieceLen(piece.len)),
            None if self.manifest_len() > MANIFEST_BYTES_MAX as u64 => {
                Err(HeaderError::ManifestLen(self.manifest_len()))
            }
            None => Ok(()),
        }
    }
}

/// Extension trait that decodes a [`SignedHeader`], which the mesh carries as opaque bytes.
pub trait ReadHeader {
    /// Decodes the header without checking the signatures: see [`crate::trust::release`].
    fn header(&self) -> Result<Header, DecodeError>;
}

impl ReadHeader for SignedHeader {
    fn header(&self) -> Result<Header, DecodeError> {
        or_format_v1::<HeaderV1, _>(codec::decode_with_min_level(&self.bytes), &self.bytes)
    }
}

/// Extension trait that signs a [`Header`].
pub trait SignHeader {
    fn sign(&self, header: &Header) -> SignedHeader;
}

impl SignHeader for Signer {
    fn sign(&self, header: &Header) -> SignedHeader {
        self.sign_frame(codec::encode(header))
    }
}
