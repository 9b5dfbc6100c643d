//! On-disk record of a shim's child, which lets the next shim find it.
//!
//! The record is written before the child may run (see [`launch`](super::launch)) and is replaced
//! atomically, so killing the shim never leaves a child without a record. It is not synced: a power
//! failure also kills the child, and the boot id reveals that.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use baton_base::codec;
use serde::{Deserialize, Serialize};

use super::identity::ProcessIdentity;
use super::message::{Containment, ExitReport, StartParams};
use baton_files::access::FileAccess;
use baton_files::file::AtomicWriter;

/// Last known state of the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ChildRecord {
    Started(Box<StartRecord>),
    Exited(Box<ExitReport>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StartRecord {
    pub start: StartParams,
    pub run: u64,
    pub identity: ProcessIdentity,
    /// Start time, measured from boot.
    #[serde(rename = "at")]
    pub started_at: Duration,
    pub containment: Containment,
}

impl ChildRecord {
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        // No sync is needed, because the recorded process does not survive a power failure.
        let writer = AtomicWriter { access: Some(FileAccess::Private), is_durable: false };
        writer.write(&dir.join("record"), &codec::encode(self))
    }

    /// Reads the record of `dir`; `None` if there never was one.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        match fs::read(dir.join("record")) {
            Ok(bytes) => codec::decode(&bytes).map(Some).map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub fn run_number(&self) -> u64 {
        match self {
            Self::Started(start_record) => start_record.run,
            Self::Exited(exit_report) => exit_report.run,
        }
    }
}
