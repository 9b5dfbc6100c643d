//! Reads from baton's access log which servers responded to a visit (baton's own test requests). A
//! response header would reveal their addresses to anybody.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::net::SocketAddr;
use std::path::Path;

use super::access_log::{self, READ_BYTES_MAX};

/// baton's access log, and its length before the visit started.
pub struct VisitLog(File, u64);

impl VisitLog {
    /// Opens the log at its current end.
    pub fn open_at_end(path: &Path) -> Option<Self> {
        let mut file = access_log::open(path).ok()?;
        let end = file.seek(SeekFrom::End(0)).ok()?;
        Some(Self(file, end))
    }

    /// Returns the start of each path that a visit has requested since [`Self::open_at_end`], with
    /// each server that was tried. Returns `None` if the log was truncated meanwhile.
    pub fn read_attempts(self) -> Option<Vec<(String, SocketAddr)>> {
        let (Self(file, length_before), mut bytes) = (self, Vec::new());
        (&file).take(READ_BYTES_MAX).read_to_end(&mut bytes).ok()?;
        let mut attempts = Vec::new();
        for line in String::from_utf8_lossy(&bytes).lines() {
            // The fields are those of `LOG_FORMAT`: the fourth ends with the visited servers, and
            // the seventh is the request.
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
        (file.metadata().ok()?.len() >= length_before).then_some(attempts)
    }
}
