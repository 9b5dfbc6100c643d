//! Entry point of `baton shim`, the small process that owns a service and outlives the daemon:
//! parses the arguments, and then serves a directory, detaches, or launches a service.

use std::ffi::{CStr, OsString};
use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use baton_files::remove::remove_file_if_exists;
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

/// If `shim.log` is larger than this, the shim's next start rotates it.
const SHIM_LOG_BYTES_MAX: u64 = 1024 * 1024;

/// How often to check that the socket file still exists.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Capacity of the supervisor's request queue. Further clients wait on their connections.
const QUEUED_REQUESTS_MAX: usize = 16;

/// How many events a subscriber may lag behind.
const EVENTS_MAX: usize = 16;

/// Runs `baton shim`. `args` are the arguments after `shim`. Call this before opening any file or
/// starting any thread.
///
/// - `--dir DIR` serves the directory
/// - `--dir DIR --detach` starts another process that serves it, and returns
/// - `--process-tree` uses no cgroup, as if none were available
/// - `--spare-strays` lets other processes keep running after the main one exits by itself, until a
///   stop request
/// - `--launch` is used by a shim to start its service
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mode = match Mode::parse(args) {
        Ok(mode) => mode,
        Err(error) => {
            eprintln!("shim: {error}");
            return ExitCode::from(2);
        }
    };
    let result = match mode {
        Mode::Launch => return launch::main(),
        Mode::Detach(options) => detach(&options),
        Mode::Serve(options) => run(&options),
    };
    match result {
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

/// Starts the shim as an orphan, so that it outlives whoever started it. Its parent is this
/// process, which exits at once.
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
    let is_too_large =
        fs::metadata(&path).is_ok_and(|metadata| metadata.len() > SHIM_LOG_BYTES_MAX);
    if is_too_large {
        fs::rename(&path, dir.join("shim.log.1"))?;
    }
    FileAccess::Private.open_for_append(path)
}

/// Marks all inherited descriptors except stdin, stdout and stderr as close-on-exec. If the
/// long-lived shim held a pipe open, its reader would never see EOF.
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
    let identity = ProcessIdentity::from_pid(std::process::id())?;
    FileAccess::Private.write(
        dir.join("shim.pid"),
        format!("{} {} {}\n", identity.pid, identity.start_time, identity.boot_id),
    )?;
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
        true => Containment::ProcessTree { reason: "--process-tree was given".to_owned() },
    };
    if let Containment::ProcessTree { reason: because } = &containment {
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
    let server_task =
        tokio::spawn(serve_on(dir.clone(), listener, Dispatcher { requests, events }));
    supervisor.run(request_receiver).await?;
    // Give the last response time to reach the client.
    sleep(Duration::from_millis(50)).await;
    server_task.abort();
    fs::remove_file(dir.join(SOCKET_FILE))
}

/// Serves forever. Binds a new socket whenever the socket file is removed.
async fn serve_on(dir: PathBuf, mut listener: UnixListener, dispatcher: Dispatcher) {
    loop {
        let bound_inode = socket_inode(&dir);
        tokio::select! {
            () = serve(listener, dispatcher.clone()) => return,
            () = wait_until_replaced(&dir, bound_inode) => {}
        }
        listener = loop {
            match bind(&dir) {
                Ok(new_listener) => break new_listener,
                Err(_) => sleep(SOCKET_CHECK_INTERVAL).await,
            }
        };
    }
}

/// Returns once the socket file is removed or replaced.
async fn wait_until_replaced(dir: &Path, bound_inode: Option<u64>) {
    while socket_inode(dir) == bound_inode {
        sleep(SOCKET_CHECK_INTERVAL).await;
    }
}

fn socket_inode(dir: &Path) -> Option<u64> {
    fs::symlink_metadata(dir.join(SOCKET_FILE)).ok().map(|file| file.ino())
}

/// Binds the socket through the directory's descriptor, because a socket path is limited to 107
/// bytes.
fn bind(dir: &Path) -> io::Result<UnixListener> {
    remove_file_if_exists(dir.join(SOCKET_FILE))?;
    let handle = File::open(dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", handle.as_raw_fd());
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(dir.join(SOCKET_FILE), Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Ignores the signals that a closing session sends to its processes, because a shim must outlive
/// the session. For SIGTERM, see [`Shim::run_number`].
fn ignore_session_signals() -> io::Result<()> {
    for kind in [SignalKind::interrupt(), SignalKind::hangup()] {
        // Once tokio has installed a handler, the signal has no other effect, even if nobody
        // listens.
        let _ = signal(kind)?;
    }
    Ok(())
}
