//! Runs git. Commands that contact other hosts have a timeout, because git by itself waits forever
//! for an unresponsive server.

use std::io::{self, Read as _, Seek as _};
use std::path::Path;
use std::process::{Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use baton_api::exit::CommandError;
use baton_files::access;

/// Timeout for a query to a remote, such as `git ls-remote`.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies to each fetch step separately.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// An HTTP transfer that makes no progress for this long is aborted.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

const OUTPUT_BYTES_MAX: u64 = 64 * 1024;

/// Environment variable through which git passes `-c` options to its subprocesses.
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

/// Sets a git option through the environment, where other users of this server cannot read it.
/// `GIT_CONFIG_COUNT` is not used, because it requires git 2.31.
pub(super) fn set_secret_config(git: &mut Command, key: &str, value: &str) {
    let setting = format!("{key}={value}").replace('\'', r"'\''");
    let existing_settings = git
        .get_envs()
        .find_map(|(name, value)| value.filter(|_| name == CONFIG_VARIABLE)?.to_str());
    let all_settings =
        format!("{}'{setting}'", existing_settings.map(|it| format!("{it} ")).unwrap_or_default());
    git.env(CONFIG_VARIABLE, all_settings);
}

/// Runs git, which prints its own progress and errors. Returns whether it succeeded.
pub(super) fn try_run(mut git: Command, arguments: &[&str]) -> Result<bool, CommandError> {
    let stall_option = format!("http.lowSpeedTime={}", STALL_TIMEOUT.as_secs());
    git.args(["-c", "http.lowSpeedLimit=1", "-c", &stall_option])
        .args(arguments)
        .stdout(Stdio::null());
    Ok(run_with_timeout(FETCH_TIMEOUT, &mut git).map_err(git_error)?.success())
}

/// Like [`try_run`], for a step that must succeed.
pub(super) fn run(git: Command, arguments: &[&str]) -> Result<(), CommandError> {
    let git_failed = || CommandError::refused("git has failed, see above");
    try_run(git, arguments)?.then_some(()).ok_or_else(git_failed)
}

/// Runs a git command that queries a remote, and captures its output.
pub(super) fn query_remote(mut git: Command, arguments: &[&str]) -> Result<Output, CommandError> {
    // Use files, not pipes: an ssh process that keeps its connection for reuse would hold pipes
    // open.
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
    query().map_err(git_error)
}

fn run_with_timeout(timeout: Duration, git: &mut Command) -> io::Result<ExitStatus> {
    let (mut child, started) = (git.spawn()?, Instant::now());
    while started.elapsed() < timeout {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    // Kill the descendants too, because the helper that holds the connection would outlive git. A
    // separate process group is no option: it would cut ssh off from the terminal.
    for helper in
        descendants(child.id()).into_iter().filter_map(|it| Pid::from_raw(it.try_into().ok()?))
    {
        let _ = kill_process(helper, Signal::KILL); // it may have ended
    }
    child.kill()?;
    child.wait()?;
    Err(io::Error::other(format!("no answer within {} s", timeout.as_secs())))
}

fn descendants(process: u32) -> Vec<u32> {
    let (mut unvisited, mut process_tree) = (parent_pids(), vec![process]);
    while let Some(position) =
        unvisited.iter().position(|(_, parent)| process_tree.contains(parent))
    {
        process_tree.push(unvisited.swap_remove(position).0);
    }
    process_tree.split_off(1)
}

/// Returns the ID of each process with that of its parent. Tries `/proc`, which only Linux has, and
/// then `ps`, which a server may lack.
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
            let ps_output = Command::new("ps").args(["-A", "-o", "pid=", "-o", "ppid="]).output();
            ps_output
                .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
                .unwrap_or_default()
        }
    };
    let parse_pair = |line: &str| {
        let mut ids = line.split_whitespace().map(str::parse);
        Some((ids.next()?.ok()?, ids.next()?.ok()?))
    };
    lines.lines().filter_map(parse_pair).collect()
}

fn git_error(error: io::Error) -> CommandError {
    match error.kind() {
        io::ErrorKind::NotFound => CommandError::refused("git is not installed: apt install git"),
        _ => CommandError::error(format!("git: {error}")),
    }
}
