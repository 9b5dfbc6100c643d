//! Errors of the release store, and of a source: a directory or file that is to become a release.

use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::{ReleaseId, ServiceName, Version};
use baton_base::path::{PathError, SafePath};
use baton_release::header::HeaderError;
use baton_release::manifest::ManifestError;
use baton_spec::service::{MINIMAL_FILE, SpecError};

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{path}: cannot {action}: {cause}", path = .path.display())]
    Io { action: &'static str, path: PathBuf, cause: io::Error },
    #[error("{}: another baton has this data directory open", .0.display())]
    InUse(PathBuf),
    /// The disk failed to persist earlier writes, and it is unknown which ones.
    #[error("{path}: the disk has lost a write: {cause}", path = .path.display())]
    LostWrite {
        /// Directory of the release's files.
        path: PathBuf,
        cause: io::Error,
    },
    /// The caller canceled the operation.
    #[error("interrupted")]
    Interrupted,
    /// There is not enough room for a release.
    #[error("{path}: {needed} bytes are needed, and {available} are free", path = .path.display())]
    NoSpace {
        /// The data directory.
        path: PathBuf,
        /// Bytes that are still to be written.
        needed: u64,
        /// Bytes that are free for this user.
        available: u64,
    },
    /// The release is not known on this host.
    #[error("release {} is not on this host", .0.short())]
    Unknown(ReleaseId),
    /// The release is not complete yet.
    #[error("release {} is incomplete: {missing} chunks are missing", .release.short())]
    NotStaged { release: ReleaseId, missing: u32 },
    /// The manifest of the release is not complete yet.
    #[error("release {} has no manifest yet", .0.short())]
    NoManifest(ReleaseId),
    /// The release has no chunk of that number, or not on this host.
    #[error("release {} has no chunk {index} here", .release.short())]
    NoChunk { release: ReleaseId, index: u32 },
    /// Received bytes do not match the chunk's hash. Nothing was written.
    #[error("the bytes for chunk {index} of release {} do not match its hash", .release.short())]
    ChunkHashMismatch {
        release: ReleaseId,
        /// Index of the chunk that the bytes were sent for.
        index: u32,
    },
    /// Bytes on this disk have changed since they were written.
    #[error("{path}: the bytes from {offset} on have changed on the disk", path = .path.display())]
    Corrupted {
        path: PathBuf,
        /// Offset at which the chunk starts.
        offset: u64,
    },
    /// A header cannot be used.
    #[error("release {}: {cause}", .release.short())]
    Header { release: ReleaseId, cause: HeaderError },
    /// The manifest is invalid.
    #[error("release {}: {cause}", .release.short())]
    Manifest { release: ReleaseId, cause: ManifestError },
    /// A directory cannot become a release.
    #[error("{path}: {cause}", path = .path.display())]
    Source {
        /// Path that caused the error.
        path: PathBuf,
        cause: SourceError,
    },
}

/// Reason why a directory cannot become a release.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("is not a directory")]
    NotADirectory,
    /// The file was not written by `baton release sign`.
    #[error("is neither a directory nor a release file of `baton release sign`")]
    NoReleaseFile,
    #[error("ends too early; copy the file again")]
    Truncated,
    /// The release file leaves out chunks that this host no longer has in an older release.
    #[error("lacks chunks that were here before; deploy again")]
    Incomplete,
    #[error("is empty: there is nothing to release")]
    Empty,
    /// A static release (`[files]`) contains nothing but its `baton.toml`.
    #[error(
        "has [files], and no file but baton.toml: this release would empty the site. Has the build failed?"
    )]
    NoFiles,
    /// A name is not UTF-8, so hosts could display it differently.
    #[error("has a name that is not UTF-8")]
    NotUtf8,
    /// An entry is not a file, directory or symlink.
    #[error("is a {0}; a release has only files, directories and links")]
    SpecialFile(&'static str),
    /// The directory contains the store, so its release would contain all earlier releases.
    #[error("holds baton's own data directory")]
    ContainsStore,
    #[error("has more than {0} entries")]
    TooManyEntries(usize),
    #[error("has more than {} TiB, which is the limit for a release", baton_base::limits::RELEASE_BYTES_MAX >> 40)]
    TooLarge,
    /// To carry such a right would give root's power to every key that deploys.
    #[error(
        "has a capability, which no release carries. Remove it with setcap -r, and give it to the service's unit with AmbientCapabilities="
    )]
    Capability,
    #[error(
        "has the set-user-id bit, which no release carries. Remove it with chmod u-s, and install a program that needs it as a package"
    )]
    SetUserId,
    /// The `baton.toml` is a symlink out of the directory, or is not a regular file.
    #[error("is not a file of this directory")]
    SpecNotInDirectory,
    /// The directory changed while it was copied.
    #[error("changed while it was read; release a directory that nothing writes to")]
    Changed,
    /// A path cannot be in a release.
    #[error(transparent)]
    Path(#[from] PathError),
    /// The tree as a whole cannot be a release.
    #[error(transparent)]
    Tree(#[from] ManifestError),
    /// The `baton.toml` is invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// A pattern of `exclude` is not valid.
    #[error("exclude: {0}")]
    Pattern(String),
    /// `exclude` matches the executable that `baton.toml` starts.
    #[error("is started by baton.toml, and left out by its `exclude`")]
    Excluded,
    /// No `baton.toml` says how the service is run.
    #[error(
        "has no baton.toml that says how to run the service. A minimal one:\n\n{MINIMAL_FILE}\n\
         `baton new` writes one for your project, and `baton config example baton.toml` explains every key. For an adopted service, copy the baton.toml from its directory instead. For an image, replace [run] by [container] with its port"
    )]
    NotRunnable,
    /// The release is to run in a container, and has no image.
    #[error(
        "has a baton.toml with [container], but no image: add --image shop:v2, or save it there as image.tar. To let a server build the dockerfile of [build], add --build"
    )]
    NoImage,
    /// The executable that `baton.toml` starts does not exist.
    #[error(
        "is missing, but run.command in baton.toml starts it. If its [build] makes the program: baton deploy DIRECTORY --build"
    )]
    NoExecutable,
    #[error("is not executable, but run.command in baton.toml starts it: chmod +x")]
    NotExecutable,
    /// The first element of a command contains spaces, and names no file.
    #[error(
        "is no executable. In baton.toml, give each argument its own quotes, such as [\"sleep\", \"100\"]"
    )]
    UnsplitCommand,
    #[error(
        "has the line ends of Windows, with which Linux cannot start a script. Save it with LF, or run dos2unix on it"
    )]
    WindowsLineEndings,
    /// The service is not named.
    #[error("names no service: write service = \"name\" in baton.toml, or give the name")]
    NoService,
    /// The mesh, or this host, already has the version with other contents.
    #[error(
        "{service} {version} exists with other contents; choose another --version (for a release file, when you sign it)"
    )]
    VersionTaken { service: ServiceName, version: Version },
}

impl StoreError {
    /// If the disk is full, returns how many more bytes are needed, or 1 if the amount is unknown.
    pub fn missing_bytes(&self) -> Option<u64> {
        match self {
            Self::NoSpace { needed, available, .. } => {
                Some(needed.saturating_sub(*available).max(1))
            }
            Self::Io { cause, .. } => {
                let disk_full_kinds = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
                disk_full_kinds.contains(&cause.kind()).then_some(1)
            }
            _ => None,
        }
    }

    /// Returns the error for a path that cannot become part of a release.
    pub fn source(path: impl Into<PathBuf>, cause: impl Into<SourceError>) -> Self {
        Self::Source { path: path.into(), cause: cause.into() }
    }
}

/// Adds the operation and the path to an error of the operating system.
pub trait IoContext<T> {
    /// Names the `action` that has failed on `path`.
    fn at(self, action: &'static str, path: &Path) -> Result<T, StoreError>;
}

impl<T, E: Into<io::Error>> IoContext<T> for Result<T, E> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, StoreError> {
        self.map_err(|cause| StoreError::Io { action, path: path.to_owned(), cause: cause.into() })
    }
}

/// Returns the path of `path` inside a release's `tree`.
pub fn path_in_tree(tree: &Path, path: &SafePath) -> PathBuf {
    tree.join(path.as_str())
}
