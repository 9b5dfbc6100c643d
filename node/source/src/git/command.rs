//! Runs git. Commands that reach other hosts have a time limit: by itself, git waits for a silent server for ever.

use std::io::{self, Read as _, Seek as _};
use std::path::Path;
use std::process::{Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use baton_api::exit::CommandError;
use baton_files::access;

/// Time limit for a question to another host.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit for each step that fetches files.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Time after which a transfer over HTTP that stands still is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Bytes of git's output that are read.
const OUTPUT_BYTES_MAX: u64 = 64 * 1024;

/// Variable in which git itself passes the options `-c` on.
const CONFIG_VARIABLE: &str = "GIT_CONFIG_PARAMETERS";

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn git(directory: &Path) -> Command {
    let mut git = Command::new("git");
    git.arg("-C").arg(directory).stdin(Stdio::null());
    // git sets these for its hooks, and they would name another repository.
    git.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE").env_remove("GIT_INDEX_FILE");
    git.env("GIT_TERMINAL_PROMPT", "0");
    git
}

/// Gives git a setting that no other user of this server can read. git before 2.31 knows no `GIT_CONFIG_COUNT`.
pub(super) fn set_secret_config(git: &mut Command, key: &str, value: &str) {
    let setting = format!("{key}={value}").replace('\'', r"'\''");
    let earlier = git
        .get_envs()
        .find_map(|(name, value)| value.filter(|_| name == CONFIG_VARIABLE)?.to_str());
    let all = format!("{}'{setting}'", earlier.map(|it| format!("{it} ")).unwrap_or_default());
    git.env(CONFIG_VARIABLE, all);
}

/// Runs git, which reports its progress and its errors itself. Returns whether it has succeeded.
pub(super) fn try_run(mut git: Command, arguments: &[&str]) -> Result<bool, CommandError> {
    let stalled = format!("http.lowSpeedTime={}", STALL_TIMEOUT.as_secs());
    git.args(["-c", "http.lowSpeedLimit=1", "-c", &stalled]).args(arguments).stdout(Stdio::null());
    Ok(run_with_timeout(FETCH_TIMEOUT, &mut git).map_err(failed)?.success())
}

/// Like [`try_run`], for a step that must succeed.
pub(super) fn run(git: Command, arguments: &[&str]) -> Result<(), CommandError> {
    let refusal = || CommandError::refused("git has failed, see above");
    try_run(git, arguments)?.then_some(()).ok_or_else(refusal)
}

/// Asks another host, and returns what git has printed.
pub(super) fn query_remote(mut git: Command, arguments: &[&str]) -> Result<Output, CommandError> {
    // Not pipes: an ssh that keeps its connection for later would hold them open.
    let mut query = || {
        let files = [access::unnamed_file()?, access::unnamed_file()?];
        git.args(arguments).stdout(files[0].try_clone()?).stderr(files[1].try_clone()?);
        let status = run_with_timeout(QUERY_TIMEOUT, &mut git)?;
        let [stdout, stderr] = files.map(|mut file| {
            let mut bytes = Vec::new();
            file.rewind()?;
            file.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
        });
        Ok(Output { status, stdout: stdout?, stderr: stderr? })
    };
    query().map_err(failed)
}

fn run_with_timeout(timeout: Duration, git: &mut Command) -> io::Result<ExitStatus> {
    let (mut child, started) = (git.spawn()?, Instant::now());
    while started.elapsed() < timeout {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    // The helper that holds the connection would outlive git. A process group of its own would keep ssh from the terminal.
    for helper in
        descendants(child.id()).into_iter().filter_map(|it| Pid::from_raw(it.try_into().ok()?))
    {
        let _ = kill_process(helper, Signal::KILL); // it may have ended
    }
    child.kill()?;
    child.wait()?;
    Err(io::Error::other(format!("no answer within {} s", timeout.as_secs())))
}

/// Returns the processes below one.
fn descendants(process: u32) -> Vec<u32> {
    let (mut others, mut found) = (parent_pids(), vec![process]);
    while let Some(at) = others.iter().position(|(_, parent)| found.contains(parent)) {
        found.push(others.swap_remove(at).0);
    }
    found.split_off(1)
}

/// Returns each process with its parent. A server may lack `ps`, and only Linux has these files.
fn parent_pids() -> Vec<(u32, u32)> {
    let lines = match std::fs::metadata("/proc/self").and_then(|_| std::fs::read_dir("/proc")) {
        Ok(processes) => {
            let line = |process: std::fs::DirEntry| {
                let stat = std::fs::read(process.path().join("stat")).ok()?;
                let stat = String::from_utf8_lossy(&stat);
                let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?;
                Some(format!("{} {parent}\n", process.file_name().display()))
            };
            processes.flatten().filter_map(line).collect()
        }
        Err(_) => {
            let listed = Command::new("ps").args(["-A", "-o", "pid=", "-o", "ppid="]).output();
            listed
                .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
                .unwrap_or_default()
        }
    };
    let pair = |line: &str| {
        let mut ids = line.split_whitespace().map(str::parse);
        Some((ids.next()?.ok()?, ids.next()?.ok()?))
    };
    lines.lines().filter_map(pair).collect()
}

fn failed(error: io::Error) -> CommandError {
    match error.kind() {
        io::ErrorKind::NotFound => CommandError::refused("git is not installed: apt install git"),
        _ => CommandError::error(format!("git: {error}")),
    }
}
