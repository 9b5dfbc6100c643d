//! Record of a shim's child, by which the next shim finds it.
//!
//! The record is written before the child may run (see [`launch`](super::launch)) and replaced in one step, so
//! that no kill leaves a child without a record. It is not synced: a power cut ends the child as well, and the
//! boot id shows that.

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

/// Service of a directory, as it was last known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ChildRecord {
    /// The service was started.
    Started(Box<StartRecord>),
    /// The service has ended.
    Exited(Box<ExitReport>),
}

/// Start of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StartRecord {
    pub start: StartParams,
    pub run: u64,
    pub identity: ProcessIdentity,
    /// Time of the start, since the boot.
    pub at: Duration,
    pub containment: Containment,
}

impl ChildRecord {
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        // No process of the record outlasts a power cut.
        let replacement = AtomicWriter { access: Some(FileAccess::Private), is_durable: false };
        replacement.write(&dir.join("record"), &codec::encode(self))
    }

    /// Reads the record of `dir`; `None` if there never was one.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        match fs::read(dir.join("record")) {
            Ok(bytes) => codec::decode(&bytes).map(Some).map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub fn run(&self) -> u64 {
        match self {
            Self::Started(started) => started.run,
            Self::Exited(exited) => exited.run,
        }
    }
}
