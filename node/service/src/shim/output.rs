//! Copies the service's output from a FIFO to a size-limited log, and keeps the last lines for exit
//! reports.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use baton_host::kernel;
use tokio::net::unix::pipe;

use super::message::LAST_LINES;
use crate::logs::{self, LOG_FILE, LOG_FILE_OLD};
use baton_files::access::FileAccess;

/// Largest size of a log file in bytes. There are two files, so a service takes up to twice this on
/// disk.
const LOG_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Lines kept in memory for reports are truncated to this length. The log has the whole line.
const LINE_BYTES_MAX: usize = 2_000;

/// How much a service can write between one shim's death and the next one's start before its writes
/// block. 1 MiB is the maximum for an unprivileged user (pipe(7)).
const PIPE_BYTES: usize = 1024 * 1024;

const READ_BYTES: usize = 64 * 1024;

/// How much is read from the pipe before an exit is reported: twice its capacity. The limit keeps a
/// stray writer from delaying the report.
const DRAIN_BYTES_MAX: usize = 2 * PIPE_BYTES;

pub(super) struct ServiceOutput {
    fifo: PathBuf,
    pipe: pipe::Receiver,
    log: Log,
    buffer: Vec<u8>,
}

impl ServiceOutput {
    pub fn open(dir: &Path) -> io::Result<Self> {
        let fifo = dir.join("output.fifo");
        match kernel::make_pipe(&fifo) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        let pipe = pipe::Receiver::from_file(File::options().read(true).write(true).open(&fifo)?)?;
        if let Err(error) = kernel::resize_pipe(&pipe, PIPE_BYTES) {
            eprintln!("shim: the pipe of the output stays small: {error}");
        }
        Ok(Self { fifo, pipe, log: Log::open(dir)?, buffer: vec![0; READ_BYTES] })
    }

    /// Opens the child's end of the FIFO. It is also open for reading, so that writes do not fail
    /// while no shim is running.
    pub fn child_end(&self) -> io::Result<Stdio> {
        Ok(File::options().read(true).write(true).open(&self.fifo)?.into())
    }

    pub async fn readable(&self) -> io::Result<()> {
        self.pipe.readable().await
    }

    /// Moves one read's worth of output to the log, and returns the number of bytes.
    pub fn pump(&mut self) -> usize {
        let Ok(count) = self.pipe.try_read(&mut self.buffer) else { return 0 };
        let bytes = self.buffer.get(..count).unwrap_or_default();
        self.log.write(bytes);
        count
    }

    /// Moves all waiting output to the log.
    pub fn drain(&mut self) {
        let mut bytes_read = 0;
        while bytes_read < DRAIN_BYTES_MAX {
            match self.pump() {
                0 => break,
                count => bytes_read += count,
            }
        }
    }

    /// Writes a message from the shim to the log, between the service's lines.
    pub fn note(&mut self, text: &str) {
        self.log.note(text);
    }

    /// Call this before a new run, so that its report has no lines from the previous one.
    pub fn clear_last_lines(&mut self) {
        self.log.last_lines = LineRing::default();
    }

    pub fn last_lines(&self) -> Vec<String> {
        self.log.last_lines.lines()
    }
}

struct Log {
    dir: PathBuf,
    file: File,
    size: u64,
    last_lines: LineRing,
    has_reported_error: bool,
    is_mid_line: bool,
}

impl Log {
    fn open(dir: &Path) -> io::Result<Self> {
        let file = open_log(&dir.join(LOG_FILE))?;
        let size = file.metadata()?.len();
        let mut last_lines = LineRing::default();
        for line in logs::tail(dir, LAST_LINES).unwrap_or_default() {
            last_lines.push(line.as_bytes());
            last_lines.push(b"\n");
        }
        Ok(Self {
            dir: dir.to_owned(),
            file,
            size,
            last_lines,
            has_reported_error: false,
            is_mid_line: false,
        })
    }

    /// On a full disk, output is dropped, because the service must not block.
    fn write(&mut self, bytes: &[u8]) {
        self.last_lines.push(bytes);
        let result = self.rotate_for(bytes.len()).and_then(|()| self.file.write_all(bytes));
        match result {
            Ok(()) => {
                self.size = self.size.saturating_add(bytes.len() as u64);
                self.has_reported_error = false;
                self.is_mid_line = bytes.last().is_some_and(|byte| *byte != b'\n');
            }
            Err(error) if !self.has_reported_error => {
                eprintln!("shim: output is lost: {error}");
                self.has_reported_error = true;
            }
            Err(_) => {}
        }
    }

    /// Bypasses the last lines, because an exit report should contain only the service's output.
    fn note(&mut self, text: &str) {
        let line = format!("{}[baton] {text}\n", if self.is_mid_line { "\n" } else { "" });
        let result =
            self.rotate_for(line.len()).and_then(|()| self.file.write_all(line.as_bytes()));
        match result {
            Ok(()) => {
                self.size = self.size.saturating_add(line.len() as u64);
                self.is_mid_line = false;
            }
            Err(error) => eprintln!("shim: \"{text}\" is not in the log: {error}"),
        }
    }

    fn rotate_for(&mut self, extra_bytes: usize) -> io::Result<()> {
        if self.size == 0 || self.size.saturating_add(extra_bytes as u64) <= LOG_BYTES_MAX {
            return Ok(());
        }
        let log_path = self.dir.join(LOG_FILE);
        fs::rename(&log_path, self.dir.join(LOG_FILE_OLD))?;
        self.file = open_log(&log_path)?;
        self.size = 0;
        Ok(())
    }
}

fn open_log(path: &Path) -> io::Result<File> {
    FileAccess::Private.open_for_append(path)
}

/// The last complete lines of output, plus the unfinished one.
#[derive(Default)]
struct LineRing {
    lines: VecDeque<String>,
    partial: Vec<u8>,
}

impl LineRing {
    fn push(&mut self, bytes: &[u8]) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let (text, is_complete) = match piece.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (piece, false),
            };
            let room = LINE_BYTES_MAX.saturating_sub(self.partial.len());
            self.partial.extend(text.iter().take(room));
            if is_complete {
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        let line = String::from_utf8_lossy(&self.partial).trim_end_matches('\r').to_owned();
        self.partial.clear();
        if self.lines.len() == LAST_LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    fn lines(&self) -> Vec<String> {
        let partial = String::from_utf8_lossy(&self.partial).into_owned();
        let partial = (!partial.is_empty()).then_some(partial);
        let lines: Vec<String> = self.lines.iter().cloned().chain(partial).collect();
        let excess_count = lines.len().saturating_sub(LAST_LINES);
        lines.into_iter().skip(excess_count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_kept_and_long_ones_cut() {
        let mut ring = LineRing::default();
        for n in 0..60 {
            ring.push(format!("line {n}\n").as_bytes());
        }
        ring.push(&[b'x'; 5_000]);
        let lines = ring.lines();
        assert_eq!(lines.len(), LAST_LINES);
        assert_eq!(lines.first().unwrap(), "line 11");
        assert_eq!(lines.last().unwrap().len(), LINE_BYTES_MAX);
    }

    #[test]
    fn the_log_never_takes_more_than_two_files() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Log::open(dir.path()).unwrap();
        let line = [&[b'y'; 65_535][..], b"\n"].concat();
        for _ in 0..400 {
            log.write(&line);
        }
        let sizes =
            [LOG_FILE, LOG_FILE_OLD].map(|name| fs::metadata(dir.path().join(name)).unwrap().len());
        assert!(sizes.iter().all(|size| (1..=LOG_BYTES_MAX).contains(size)), "{sizes:?}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
