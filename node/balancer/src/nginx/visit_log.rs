//! Servers that have answered the requests of a visit. A header in the answer would show their addresses to anybody.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::net::SocketAddr;
use std::path::Path;

use super::access_log::{self, READ_BYTES_MAX};

/// End of baton's log at the beginning of some requests.
pub struct VisitLog(File, u64);

impl VisitLog {
    /// Marks the present end of a log.
    pub fn mark(path: &Path) -> Option<Self> {
        let mut file = access_log::open(path).ok()?;
        let end = file.seek(SeekFrom::End(0)).ok()?;
        Some(Self(file, end))
    }

    /// Returns the beginning of each path that a visit has asked for since, with each server that was tried; `None` if the log was
    /// emptied meanwhile.
    pub fn read_attempts(self) -> Option<Vec<(String, SocketAddr)>> {
        let (Self(file, end), mut bytes) = (self, Vec::new());
        (&file).take(READ_BYTES_MAX).read_to_end(&mut bytes).ok()?;
        let mut attempts = Vec::new();
        for line in String::from_utf8_lossy(&bytes).lines() {
            let mut fields = line.splitn(7, '|');
            let servers =
                fields.nth(3).and_then(|extra| extra.split(';').nth(2)).unwrap_or_default();
            let path =
                fields.nth(2).and_then(|request| request.strip_prefix("GET ")).unwrap_or_default();
            attempts.extend(
                access_log::split_list(servers)
                    .filter_map(|server| Some((path.to_owned(), server.parse().ok()?))),
            );
        }
        (file.metadata().ok()?.len() >= end).then_some(attempts)
    }
}
