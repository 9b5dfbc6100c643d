//! `baton demo-reaper`: kills everything that a demo started, however the demo exits.
//!
//! Shims and services outlive their daemons on purpose, and a demo that was killed cannot stop
//! them. The reaper therefore reads from a pipe whose other end only the demo holds: the pipe
//! closes when the demo exits. To leave everything running, the demo first writes a line to the
//! pipe.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use baton_host::processes;
use rustix::process::{Pid, Signal, kill_process};

/// Line with which a demo asks the reaper to keep everything.
pub const KEEP: &str = "keep";

/// Environment variable that marks a process as part of the demo in the directory that it names.
pub const MARKER_VARIABLE: &str = "BATON_DEMO_DIR";

const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of consecutive scans of `/proc` that must find nothing, and the pause between them.
const EMPTY_SCANS_REQUIRED: usize = 3;
const SCAN_INTERVAL: Duration = Duration::from_millis(50);

/// Number of threads that remove files. A removal mostly waits for the file system's journal, so
/// several threads are faster than one on any number of processors.
const REMOVAL_THREADS: usize = 4;

/// Arguments of `baton demo-reaper`.
#[derive(clap::Args, Debug)]
pub struct Arguments {
    /// Directory of the demo
    #[arg(long)]
    dir: PathBuf,
}

/// Waits for the end of the demo, then removes its processes and files.
pub fn run(args: &Arguments) -> ExitCode {
    let mut input = String::new();
    let _ = io::stdin().read_to_string(&mut input);
    if input.trim() == KEEP {
        return ExitCode::SUCCESS;
    }
    kill_all(&args.dir);
    match remove_all(&args.dir) {
        Err(error) if args.dir.exists() => {
            eprintln!("baton demo: {} is left: {error}", args.dir.display());
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

/// Removes the demo's directory. Several threads share the nodes' directories in it.
fn remove_all(dir: &Path) -> io::Result<()> {
    let entries = Mutex::new(std::fs::read_dir(dir)?.flatten());
    let next_entry = || entries.lock().unwrap_or_else(PoisonError::into_inner).next();
    let remove_some = || {
        while let Some(entry) = next_entry() {
            // The final removal below tries again, and reports errors.
            let _ = baton_files::remove::tree(entry.path());
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..REMOVAL_THREADS {
            scope.spawn(remove_some);
        }
    });
    baton_files::remove::tree(dir)
}

/// Kills the demo's processes until none is left. One empty scan is not enough: a shim may start
/// another process meanwhile, and a process that has just started has no environment yet by which
/// to find it.
fn kill_all(dir: &Path) {
    let started = Instant::now();
    let mut empty_scans = 0;
    while empty_scans < EMPTY_SCANS_REQUIRED && started.elapsed() < KILL_TIMEOUT {
        let remaining = processes_of(dir);
        empty_scans = if remaining.is_empty() { empty_scans + 1 } else { 0 };
        for pid in remaining {
            let _ = kill_process(pid, Signal::KILL);
        }
        std::thread::sleep(SCAN_INTERVAL);
    }
}

fn processes_of(dir: &Path) -> Vec<Pid> {
    let own_pid = rustix::process::getpid();
    let is_alive = |pid: &u32| processes::stat(*pid).is_ok_and(|it| !processes::has_exited(&it));
    let pids = processes::all().into_iter().filter(is_alive).map(u32::cast_signed);
    pids.filter_map(Pid::from_raw)
        .filter(|pid| *pid != own_pid && belongs_to_demo(*pid, dir))
        .collect()
}

/// Returns whether a process belongs to the demo: its environment names the demo, or it runs this
/// binary inside the demo's directory. The second test finds services, which get only the
/// environment of their release.
fn belongs_to_demo(pid: Pid, dir: &Path) -> bool {
    let proc = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
    let environ = std::fs::read(proc.join("environ")).unwrap_or_default();
    is_marked(&environ, dir) || (runs_this_binary(&proc) && is_inside(&proc, dir))
}

fn is_marked(environ: &[u8], dir: &Path) -> bool {
    let marker = format!("{MARKER_VARIABLE}={}", dir.display());
    environ.split(|byte| *byte == 0).any(|variable| variable == marker.as_bytes())
}

fn runs_this_binary(proc: &Path) -> bool {
    let (Ok(process_exe), Ok(own_exe)) = (proc.join("exe").read_link(), std::env::current_exe())
    else {
        return false;
    };
    process_exe == own_exe
}

fn is_inside(proc: &Path, dir: &Path) -> bool {
    let cwd = proc.join("cwd").read_link().unwrap_or_default();
    let args = std::fs::read(proc.join("cmdline")).unwrap_or_default();
    let mut args = args.split(|byte| *byte == 0);
    cwd.starts_with(dir)
        || args
            .any(|arg| std::str::from_utf8(arg).is_ok_and(|path| Path::new(path).starts_with(dir)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_must_match_the_exact_directory() {
        let environ = b"PATH=/bin\0BATON_DEMO_DIR=/tmp/btn-1\0HOME=/";
        assert!(is_marked(environ, Path::new("/tmp/btn-1")));
        assert!(!is_marked(environ, Path::new("/tmp/btn")));
        assert!(!is_marked(b"", Path::new("/tmp/btn-1")));
    }

    #[test]
    fn removal_does_not_follow_symlinks() {
        let root = PathBuf::from(format!("/tmp/btn-reaped-{}", std::process::id()));
        let (dir, other) = (root.join("demo"), root.join("other"));
        for n in 0..3 * REMOVAL_THREADS {
            std::fs::create_dir_all(dir.join(format!("n{n}/data"))).unwrap();
            std::fs::write(dir.join(format!("n{n}/data/file")), "x").unwrap();
        }
        std::fs::create_dir(&other).unwrap();
        std::os::unix::fs::symlink(&other, dir.join("link")).unwrap();
        std::fs::write(dir.join("token"), "x").unwrap();
        remove_all(&dir).unwrap();
        assert!(!dir.exists() && other.exists());
        std::fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn only_marked_processes_are_killed() {
        let dir = PathBuf::from(format!("/tmp/btn-test-{}", std::process::id()));
        let sleep = |mark: &Path| {
            let mut command = std::process::Command::new("sleep");
            command.arg("60").env(MARKER_VARIABLE, mark).spawn().unwrap()
        };
        let (mut ours, mut other) = (sleep(&dir), sleep(Path::new("/tmp/btn-other")));
        kill_all(&dir);
        assert!(!ours.wait().unwrap().success());
        assert!(other.try_wait().unwrap().is_none(), "a stranger was killed");
        other.kill().unwrap();
        other.wait().unwrap();
    }
}
