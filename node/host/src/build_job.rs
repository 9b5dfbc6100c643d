//! Build jobs on this server. Each job is a process with a directory under `/run`, through which
//! CLI commands and the daemon watch it. A job is either local (submitted by a command on this
//! server) or remote (submitted by a client outside the mesh, which is identified by its key).
//!
//! File locks show whether a process is alive, so it does not matter how the process ended. The
//! command that owns a job holds a lock on a file in the job's `watchers` directory, and an
//! unlocked file there cancels the job. A command removes its file only when it has lost its
//! connection; the next command then becomes the owner. All other commands only read the output.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use baton_api::build_job::{
    BuildJobProgress, BuildOutputLine, BuildSubmission, JobId, JobState, SubmitResponse,
};
use baton_api::exit::{CommandError, Exit};
use baton_base::id::{ChunkHash, GroupName, KeyId};
use baton_files::access::FileAccess;
use baton_files::file::replace_private;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::credential::Credential;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const DIRECTORY: &str = "/run/baton-builds";

/// Entries of a job's directory.
const LOCK: &str = "lock";
const SPEC: &str = "spec";
const OUTPUT: &str = "output";
const RESULT: &str = "result";
const WATCHERS: &str = "watchers";
const SHARED_MARKER: &str = "shared";
const LAST_POLL_MARKER: &str = "polled";
const UNSIGNED_HEADER: &str = "unsigned";
const SIGNED_HEADER: &str = "signed";

/// Limits on running or waiting jobs: for local commands, for all remote keys together, and for
/// each remote key.
const LOCAL_JOBS_MAX: usize = 16;
const REMOTE_JOBS_MAX: usize = 16;
const JOBS_PER_KEY_MAX: usize = 4;

/// Number of finished jobs to keep, because a command may not have read the result yet.
const FINISHED_JOBS_MAX: usize = 8;

/// Limits on the output of a job, on one page of it, and on one line. A line must fit into a page,
/// and takes up to six bytes per character as JSON.
const OUTPUT_BYTES_MAX: u64 = 4 * 1024 * 1024;
const PAGE_BYTES: u64 = 128 * 1024;
const LINE_CHARS_MAX: usize = 16 * 1024;

/// A remote client counts as gone if it has not polled for `CLIENT_POLL_TIMEOUT`. It has
/// `SIGNATURE_TIMEOUT` to sign a release.
const CLIENT_POLL_TIMEOUT: Duration = Duration::from_secs(10);
const SIGNATURE_TIMEOUT: Duration = Duration::from_secs(60);

/// Interval at which a job's files are polled.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same during an exchange with a remote client, which has several such waits in a row.
const REMOTE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Longest time for which the response to a remote client is held back while the job runs.
const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
pub struct BuildJobSpec {
    /// Identifies a repeated command. It stays the same as long as the command and the build's
    /// variables do.
    pub fingerprint: String,
    pub task: BuildTask,
}

#[derive(Serialize, Deserialize)]
pub enum BuildTask {
    /// Builds a release and rolls it out, with this server's own key.
    Own {
        /// The laptop's upload that holds the sources.
        upload: Option<ChunkHash>,
        /// Deployment, as the command describes it to the job.
        deployment: serde_json::Value,
    },
    /// Builds a release for a remote key. The client with that key then requests the rollout.
    ForKey(Credential, GroupName, BuildSubmission),
}

impl BuildTask {
    /// Returns the remote key that submitted the job, or `None` for a local job.
    pub fn remote_key(&self) -> Option<KeyId> {
        match self {
            Self::Own { .. } => None,
            Self::ForKey(credential, ..) => Some(credential.key),
        }
    }
}

/// Handle to a job, which may have finished or been removed.
#[derive(Clone, Copy, Debug)]
pub struct BuildJob(pub JobId);

fn io_failure(error: io::Error) -> CommandError {
    CommandError::error(format!("{DIRECTORY}: {error}"))
}

/// Returns whether a process holds the lock of a file; `None` if there is no such file.
fn is_locked(path: &Path) -> Option<bool> {
    Some(matches!(File::open(path).ok()?.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

fn entries(directory: impl AsRef<Path>) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

pub fn all() -> impl Iterator<Item = BuildJob> {
    entries(DIRECTORY).filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(BuildJob))
}

/// Starts a job, or attaches to an identical one that is running. `node` is the node's data
/// directory and socket. A local job is canceled when the returned file is closed. Does blocking
/// I/O.
pub fn submit(
    spec: &BuildJobSpec,
    node: (&Path, &Path),
) -> Result<(SubmitResponse, Option<File>), CommandError> {
    let lock = FileAccess::Private
        .ensure_directory(DIRECTORY)
        .and_then(|()| File::open(DIRECTORY))
        .map_err(io_failure)?;
    lock.lock().map_err(io_failure)?;
    let (running, mut finished): (Vec<_>, Vec<_>) = all().partition(|job| job.is_running());
    finished.sort_by_cached_key(|job| job.modified(""));
    for job in finished.iter().rev().skip(FINISHED_JOBS_MAX) {
        baton_files::remove::tree(job.path("")).map_err(io_failure)?;
    }
    let remote_key = spec.task.remote_key();
    let attach_if_local =
        |job: BuildJob| remote_key.is_none().then(|| job.attach()).transpose().map_err(io_failure);
    let running = Vec::from_iter(running.into_iter().filter_map(|job| Some((job, job.spec()?))));
    let same_submitter = Vec::from_iter(
        running.iter().filter(|(_, other_spec)| other_spec.task.remote_key() == remote_key),
    );
    if let Some((job, _)) = same_submitter
        .iter()
        .find(|(job, other_spec)| other_spec.fingerprint == spec.fingerprint && !job.is_canceled())
    {
        let owner_lock = match job.has_owner() {
            true => FileAccess::Private
                .write(job.path(SHARED_MARKER), "")
                .map(|()| None)
                .map_err(io_failure)?,
            false => attach_if_local(*job)?,
        };
        return Ok((SubmitResponse { id: job.0, is_repeated: true }, owner_lock));
    }
    // A killed pipeline leaves its job behind, which must not hold up the next one.
    for (job, other_spec) in &same_submitter {
        if let (BuildTask::ForKey(_, group, _), BuildTask::ForKey(_, new_group, _)) =
            (&other_spec.task, &spec.task)
            && group == new_group
            && !job.was_polled_recently()
        {
            job.cancel()?;
        }
    }
    let remote_jobs =
        running.iter().filter(|(_, other_spec)| other_spec.task.remote_key().is_some()).count();
    let is_full = match remote_key {
        None => same_submitter.len() >= LOCAL_JOBS_MAX,
        Some(_) => same_submitter.len() >= JOBS_PER_KEY_MAX || remote_jobs >= REMOTE_JOBS_MAX,
    };
    if is_full {
        let message =
            "too many builds are under way or waiting on this server; try again later".to_owned();
        return Err(CommandError { message, exit: Exit::Conflict });
    }
    let job = BuildJob(getrandom::u32().map_err(CommandError::error)?.into());
    ["", WATCHERS]
        .iter()
        .try_for_each(|name| FileAccess::Private.create_new_directory(job.path(name)))
        .map_err(io_failure)?;
    job.write(SPEC, spec)?;
    job.record_poll()?;
    let owner_lock = attach_if_local(job)?;
    job.start(node).map_err(io_failure)?;
    Ok((SubmitResponse { id: job.0, is_repeated: false }, owner_lock))
}

impl BuildJob {
    fn path(self, name: &str) -> PathBuf {
        Path::new(DIRECTORY).join(self.0.to_string()).join(name)
    }

    fn read<T: DeserializeOwned>(self, name: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.path(name)).ok()?).ok()
    }

    fn write(self, name: &str, value: &impl Serialize) -> Result<(), CommandError> {
        replace_private(
            &self.path(name),
            &serde_json::to_string(value).map_err(CommandError::error)?,
        )
        .map_err(io_failure)
    }

    fn modified(self, name: &str) -> Option<SystemTime> {
        self.path(name).metadata().ok()?.modified().ok()
    }

    fn start(self, (data_dir, socket): (&Path, &Path)) -> io::Result<()> {
        FileAccess::Private.create_file(self.path(OUTPUT))?;
        let lock = FileAccess::Private.create_file(self.path(LOCK))?;
        lock.lock()?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("baton").args(["build-job", &self.0.to_string()]);
        command.arg("--data-dir").arg(data_dir).arg("--socket").arg(socket);
        // With a process group of its own, it gets no signal from a terminal.
        command.stdin(lock).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        let mut process = command.spawn()?;
        std::thread::spawn(move || process.wait());
        Ok(())
    }

    pub fn spec(self) -> Option<BuildJobSpec> {
        self.read(SPEC)
    }

    fn is_running(self) -> bool {
        is_locked(&self.path(LOCK)) == Some(true) && !self.path(RESULT).exists()
    }

    fn own_watcher_file(self) -> PathBuf {
        self.path(WATCHERS).join(std::process::id().to_string())
    }

    /// Makes this process the job's owner. The file is locked before it is moved into `watchers`,
    /// because an unlocked file there would cancel the job.
    fn attach(self) -> io::Result<File> {
        let temporary_path = self.path("watcher");
        let file = FileAccess::Private.create_file(&temporary_path)?;
        file.lock()
            .and_then(|()| fs::rename(temporary_path, self.own_watcher_file()))
            .map(|()| file)
    }

    fn has_owner(self) -> bool {
        entries(self.path(WATCHERS)).any(|entry| is_locked(&entry.path()) == Some(true))
    }

    /// Returns whether the job's owner is still attached, and a second command has also watched the
    /// job.
    pub fn is_shared(self) -> bool {
        self.path(SHARED_MARKER).exists() && self.has_owner()
    }

    /// Stops watching the job, so that it keeps running after this process exits.
    pub fn detach(self) {
        let _ = fs::remove_file(self.own_watcher_file());
    }

    pub fn cancel(self) -> Result<(), CommandError> {
        FileAccess::Private.write(self.path(WATCHERS).join("canceled"), "").map_err(io_failure)
    }

    /// Returns whether the job was canceled, either explicitly or because its owner has exited.
    pub fn is_canceled(self) -> bool {
        let is_abandoned = |path: PathBuf| is_locked(&path) == Some(false) && path.exists();
        entries(self.path(WATCHERS)).any(|entry| is_abandoned(entry.path()))
    }

    /// Appends a line to the output. `kind` is the variant of `BuildOutputLine` to use.
    pub fn print(self, kind: fn(String) -> BuildOutputLine, text: &str) -> io::Result<()> {
        let mut file = FileAccess::Private.open_for_append(self.path(OUTPUT))?;
        let bytes_left = OUTPUT_BYTES_MAX.saturating_sub(file.metadata()?.len());
        if bytes_left == 0 {
            return Ok(());
        }
        let encode = |line| serde_json::to_string(&line).map(|line| line + "\n");
        let mut lines = encode(kind(text.chars().take(LINE_CHARS_MAX).collect()))?;
        if lines.len() as u64 >= bytes_left {
            lines += &encode(BuildOutputLine::Error(
                "the output is too long, and its rest is left out".to_owned(),
            ))?;
        }
        file.write_all(lines.as_bytes())
    }

    /// Records the job's result.
    pub fn finish(self, result: Result<String, CommandError>) -> Result<(), CommandError> {
        self.write(RESULT, &result.map_or_else(JobState::Failed, JobState::Done))
    }

    /// Returns the output from an offset on, and the state after it.
    pub fn progress(self, offset: u64) -> Result<BuildJobProgress, CommandError> {
        let killed_state = || {
            JobState::Failed(CommandError::error(
                "the build's job was killed; run the same command again",
            ))
        };
        // Read the state before the output, so that no line can be written between the last page
        // and the result.
        let state = match self.is_running() {
            true => self.header_to_sign().map_or(JobState::Running, JobState::AwaitsSignature),
            false => self.read(RESULT).unwrap_or_else(killed_state),
        };
        let (mut file, mut page) = (File::open(self.path(OUTPUT)).map_err(io_failure)?, Vec::new());
        file.seek(SeekFrom::Start(offset))
            .and_then(|_| file.take(PAGE_BYTES).read_to_end(&mut page))
            .map_err(io_failure)?;
        let complete_lines =
            page.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
        Ok(BuildJobProgress {
            lines: complete_lines
                .clone()
                .filter_map(|line| serde_json::from_slice(line).ok())
                .collect(),
            next: offset + complete_lines.map(|line| line.len() as u64).sum::<u64>(),
            // After a full page more output may follow, so the client must keep reading.
            state: if (page.len() as u64) < PAGE_BYTES { state } else { JobState::Running },
        })
    }

    /// Like [`Self::progress`], but waits a moment for the job to end or to need a signature. A
    /// distant client then learns of either at once, and not a round trip and a pause later. Does
    /// blocking I/O.
    pub fn await_progress(self, offset: u64) -> Result<BuildJobProgress, CommandError> {
        let started_at = Instant::now();
        let has_full_page = || {
            self.path(OUTPUT)
                .metadata()
                .is_ok_and(|file| file.len() >= offset.saturating_add(PAGE_BYTES))
        };
        while self.is_running()
            && self.header_to_sign().is_none()
            && !has_full_page()
            && started_at.elapsed() < LONG_POLL_TIMEOUT
        {
            std::thread::sleep(REMOTE_POLL_INTERVAL);
        }
        self.progress(offset)
    }

    /// Returns the header for which the job waits, unless the client has signed it already.
    fn header_to_sign(self) -> Option<SignedHeader> {
        self.read(UNSIGNED_HEADER).filter(|header| self.signature_of(header).is_none())
    }

    fn signature_of(self, header: &SignedHeader) -> Option<SignedHeader> {
        self.read::<SignedHeader>(SIGNED_HEADER).filter(|signed| signed.bytes == header.bytes)
    }

    /// Records that the remote client is still polling.
    pub fn record_poll(self) -> Result<(), CommandError> {
        FileAccess::Private.write(self.path(LAST_POLL_MARKER), "\n").map_err(io_failure)
    }

    /// Returns whether the remote client has polled recently.
    pub fn was_polled_recently(self) -> bool {
        self.modified(LAST_POLL_MARKER)
            .is_some_and(|at| at.elapsed().unwrap_or_default() < CLIENT_POLL_TIMEOUT)
    }

    /// Stores the header that the remote client has signed.
    pub fn store_signature(self, header: &SignedHeader) -> Result<(), CommandError> {
        self.write(SIGNED_HEADER, header)
    }

    /// Waits for the remote client to sign a header. Returns `None` if the client is gone or takes
    /// too long. Does blocking I/O.
    pub fn await_signature(self, header: &SignedHeader) -> Option<SignedHeader> {
        self.write(UNSIGNED_HEADER, header).ok()?;
        let (started, mut signed) = (Instant::now(), None);
        while signed.is_none()
            && self.is_running()
            && self.was_polled_recently()
            && started.elapsed() < SIGNATURE_TIMEOUT
        {
            std::thread::sleep(REMOTE_POLL_INTERVAL);
            signed = self.signature_of(header);
        }
        let _ = fs::remove_file(self.path(UNSIGNED_HEADER));
        signed
    }
}
