//! Facts of a file that change whenever the file does.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Age that a file's last change must have had at the packing. A second change within one tick of the file system's clock would leave
/// the same stamp, and an old ext4 counts whole seconds.
pub const SETTLE_DURATION: Duration = Duration::from_secs(2);

/// Facts about a file of which at least one changes with its content. Times are seconds and nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStamp {
    /// File system of the file.
    pub device: u64,
    inode: u64,
    size: u64,
    modified: (i64, i64),
    /// Time of the last change, in seconds and nanoseconds.
    pub changed: (i64, i64),
}

impl FileStamp {
    /// Returns the stamp of a file.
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
