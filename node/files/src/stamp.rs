//! File stamps: metadata that changes whenever a file does, so that baton can detect a change
//! without reading the file.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A stamp is reliable only if the file's last change was at least this old when the file was
/// packed. A second change within one tick of the file system's clock would leave the same stamp,
/// and an old ext4 counts whole seconds.
pub const SETTLE_DURATION: Duration = Duration::from_secs(2);

/// At least one field changes when the file's content does. Times are pairs of seconds and
/// nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileStamp {
    pub device: u64,
    inode: u64,
    size: u64,
    modified: (i64, i64),
    /// The inode change time (ctime).
    pub changed: (i64, i64),
}

impl FileStamp {
    pub fn from_metadata(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            size: metadata.len(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }
}
