//! Entry point of the shim: `baton shim --dir DIR`, and its two helpers.

use std::ffi::{CStr, OsString};
use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use baton_host::kernel;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::setsid;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{broadcast, mpsc};
use tokio::time::sleep;

use super::event_loop::Shim;
use super::identity::ProcessIdentity;
use super::message::Containment;
use super::server::{Dispatcher, serve};
use super::{SOCKET_FILE, launch};
use baton_files::access::FileAccess;

/// Name of a shim in `ps` and in systemd's messages; the kernel keeps 15 bytes.
const PROCESS_NAME: &CStr = c"baton-shim";

/// Size of `shim.log` in bytes from which on the shim's next start begins a new file.
const SHIM_LOG_BYTES_MAX: u64 = 1024 * 1024;

/// Pause between two checks whether the socket's file is still there.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Requests that may wait for the supervisor. Further clients wait in their connections.
const QUEUED_REQUESTS_MAX: usize = 16;

/// Events by which a subscriber may be behind.
const EVENTS_MAX: usize = 16;

/// Runs `baton shim`. `args` are the arguments after the word `shim`, which this program must pass on. Call
/// this before anything else is opened or any thread is started.
///
/// * `--dir DIR` serves the directory;
/// * `--dir DIR --detach` starts another process that serves it, and returns;
/// * `--process-tree` does without a cgroup, as if there were none;
/// * `--spare-strays` lets further processes go on after the first one has ended by itself, until a stop;
/// * `--launch` is how a shim starts a service.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mode = match Mode::parse(args) {
        Ok(mode) => mode,
        Err(error) => {
            eprintln!("shim: {error}");
            return ExitCode::from(2);
        }
    };
    let done = match mode {
        Mode::Launch => return launch::main(),
        Mode::Detach(options) => detach(&options),
        Mode::Serve(options) => run(&options),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("shim: {error}");
            ExitCode::FAILURE
        }
    }
}

enum Mode {
    Launch,
    Detach(Options),
    Serve(Options),
}

struct Options {
    dir: PathBuf,
    process_tree: bool,
    spares_strays: bool,
}

impl Mode {
    fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Self, String> {
        let mut args = args.into_iter();
        let (mut dir, mut detach, mut process_tree, mut spares_strays) =
            (None, false, false, false);
        while let Some(arg) = args.next() {
            match arg.to_str() {
                Some("--launch") => return Ok(Self::Launch),
                Some("--dir") => dir = args.next().map(PathBuf::from),
                Some("--detach") => detach = true,
                Some("--process-tree") => process_tree = true,
                Some("--spare-strays") => spares_strays = true,
                _ => return Err(format!("unknown argument {}", arg.display())),
            }
        }
        let options = Options { dir: dir.ok_or("--dir is missing")?, process_tree, spares_strays };
        Ok(if detach { Self::Detach(options) } else { Self::Serve(options) })
    }
}

/// Starts the shim as a process that does not end with its starter: its parent is this process, which ends at
/// once.
fn detach(options: &Options) -> io::Result<()> {
    close_inherited_on_exec()?;
    // This fails only for the leader of a process group, which is independent already.
    let _ = setsid();
    FileAccess::Private.ensure_directory(&options.dir)?;
    let dir = fs::canonicalize(&options.dir)?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0("baton").arg("shim").arg("--dir").arg(&dir).current_dir("/");
    if options.process_tree {
        command.arg("--process-tree");
    }
    command.args(options.spares_strays.then_some("--spare-strays"));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(open_shim_log(&dir)?);
    command.spawn()?;
    Ok(())
}

fn open_shim_log(dir: &Path) -> io::Result<File> {
    let path = dir.join("shim.log");
    let old = fs::metadata(&path).is_ok_and(|old| old.len() > SHIM_LOG_BYTES_MAX);
    if old {
        fs::rename(&path, dir.join("shim.log.1"))?;
    }
    FileAccess::Private.open_for_append(path)
}

/// Passes no inherited descriptors on to the shim, except stdin, stdout and stderr. A pipe that a shim holds
/// for years would keep somebody waiting for its end.
fn close_inherited_on_exec() -> io::Result<()> {
    let entries = fs::read_dir("/proc/self/fd")?;
    let numbers = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let inherited: Vec<i32> = numbers.filter(|number| *number > 2).collect();
    for number in inherited {
        // SAFETY: the number is not -1. The descriptor is borrowed for this one call, in the only
        // thread of the process, so it is not closed meanwhile; that of the directory just read is
        // closed already, and the call then fails without doing anything.
        #[allow(unsafe_code)]
        let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
        let _ = fcntl_setfd(descriptor, FdFlags::CLOEXEC);
    }
    Ok(())
}

fn run(options: &Options) -> io::Result<()> {
    // The shim was started through /proc/self/exe, and would be shown as `exe`.
    kernel::name_process(PROCESS_NAME)?;
    FileAccess::Private.ensure_directory(&options.dir)?;
    let dir = fs::canonicalize(&options.dir)?;
    fs::set_permissions(&dir, Permissions::from_mode(0o700))?;
    let Some(_lock) = lock(&dir)? else {
        eprintln!("shim: another shim serves {}", dir.display());
        return Ok(());
    };
    let me = ProcessIdentity::from_pid(std::process::id())?;
    FileAccess::Private
        .write(dir.join("shim.pid"), format!("{} {} {}\n", me.pid, me.start_time, me.boot_id))?;
    let containment = set_up_containment(&dir, options.process_tree);
    kernel::adopt_orphans()?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(serve_dir(
        dir,
        containment,
        options.spares_strays,
    ))
}

fn lock(dir: &Path) -> io::Result<Option<File>> {
    let path = dir.join("shim.lock");
    let file = FileAccess::Private.open_for_append(path)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn set_up_containment(dir: &Path, process_tree: bool) -> Containment {
    let containment = match process_tree {
        false => Containment::set_up(dir),
        true => Containment::ProcessTree { because: "--process-tree was given".to_owned() },
    };
    if let Containment::ProcessTree { because } = &containment {
        eprintln!("shim: no cgroup, processes are held by descent and a mark only: {because}");
    }
    containment
}

async fn serve_dir(dir: PathBuf, containment: Containment, spares_strays: bool) -> io::Result<()> {
    ignore_session_signals()?;
    let (requests, request_receiver) = mpsc::channel(QUEUED_REQUESTS_MAX);
    let (events, _) = broadcast::channel(EVENTS_MAX);
    let supervisor = Shim::open(dir.clone(), containment, events.clone(), spares_strays)?;
    let listener = bind(&dir)?;
    let serving = tokio::spawn(serve_on(dir.clone(), listener, Dispatcher { requests, events }));
    supervisor.run(request_receiver).await?;
    // The last answer is still on its way to the client.
    sleep(Duration::from_millis(50)).await;
    serving.abort();
    fs::remove_file(dir.join(SOCKET_FILE))
}

/// Serves forever. Opens a new socket whenever somebody has removed the file of the last one.
async fn serve_on(dir: PathBuf, mut listener: UnixListener, dispatcher: Dispatcher) {
    loop {
        let bound = inode(&dir);
        tokio::select! {
            () = serve(listener, dispatcher.clone()) => return,
            () = wait_until_replaced(&dir, bound) => {}
        }
        listener = loop {
            match bind(&dir) {
                Ok(fresh) => break fresh,
                Err(_) => sleep(SOCKET_CHECK_INTERVAL).await,
            }
        };
    }
}

/// Returns when the socket's file was removed or replaced.
async fn wait_until_replaced(dir: &Path, bound: Option<u64>) {
    while inode(dir) == bound {
        sleep(SOCKET_CHECK_INTERVAL).await;
    }
}

fn inode(dir: &Path) -> Option<u64> {
    fs::symlink_metadata(dir.join(SOCKET_FILE)).ok().map(|file| file.ino())
}

/// Binds the socket by way of the directory's descriptor, because a socket's path is limited to 107 bytes.
fn bind(dir: &Path) -> io::Result<UnixListener> {
    match fs::remove_file(dir.join(SOCKET_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let handle = File::open(dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", handle.as_raw_fd());
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(dir.join(SOCKET_FILE), Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Ignores the signals that the end of a session sends to all its processes, because a shim outlives it. For
/// SIGTERM see [`Shim::run`].
fn ignore_session_signals() -> io::Result<()> {
    for kind in [SignalKind::interrupt(), SignalKind::hangup()] {
        // A signal that tokio has a handler for has no other effect, even when nobody listens.
        let _ = signal(kind)?;
    }
    Ok(())
}
