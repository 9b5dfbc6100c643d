//! Systemd unit in which a build runs. It keeps the build away from everything on the server that is not public, and leaves most
//! of the processor to the services.

use std::collections::VecDeque;
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use baton_protocol::baton_toml::service::BuildSpec;
use baton_protocol::id::{GroupName, Version};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tokio::time::timeout;

use super::guard::unit_of;
use super::journal::Journal;
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::systemctl::escaped;
use baton_api::wall_clock::since_1970;
use baton_host::user;
use baton_service::excerpt;
use baton_service::secrets::Secrets;
use baton_service::systemd::Systemd;
use baton_service::systemd::journal::last_lines;
use baton_service::systemd::task::TaskState;

/// Directory of the files that stay for the next build, below `/var/cache`.
const CACHE: &str = "baton";

/// Last lines of the output in the message about a failure.
const LINES: usize = 10;

/// Time for the last output to arrive after a build has ended.
const OUTPUT_GRACE: Duration = Duration::from_secs(2);

/// Longest line of output that is kept in memory.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// Script around the build.
///
/// A release has no links to files outside of it. A virtual environment has one to the system's Python, so such links become
/// copies. The build's own user makes them, because root must not follow a link of the build. systemd counts an end by SIGTERM
/// as a success, and the trap makes it a failure.
const SCRIPT: [&str; 4] = [
    "/bin/sh",
    "-c",
    r#"exec 2>&1; trap 'exit 143' TERM; "$@" || exit
find . -type l -lname '/*' -xtype f -exec sh -c 'cp "$1" "$1~" && mv -f "$1~" "$1"' sh {} \;"#,
    "sh",
];

/// Limits and restrictions of a build.
const SETTINGS: [&str; 23] = [
    // Weights count among the units of one slice, and services are in this one.
    "Slice=system.slice",
    "MemoryMax=50%",
    "OOMScoreAdjust=1000",
    "TasksMax=4096",
    "CPUWeight=10",
    "IOWeight=10",
    "Nice=10",
    "TimeoutStopSec=5s",
    "NoNewPrivileges=yes",
    "RestrictSUIDSGID=yes",
    "CapabilityBoundingSet=",
    "ProtectSystem=strict",
    "ProtectHome=tmpfs",
    "ProtectProc=invisible",
    "ProtectControlGroups=yes",
    "ProtectKernelTunables=yes",
    "PrivateTmp=yes",
    "PrivateDevices=yes",
    "RemoveIPC=yes",
    "CacheDirectoryMode=0700",
    // By the message bus, a build could ask other services to act for it.
    "InaccessiblePaths=-/run/dbus",
    "InaccessiblePaths=-/etc/baton",
    "Environment=LANG=C.UTF-8",
];

/// Build that is to run.
pub(super) struct Job<'a> {
    pub(super) group: &'a GroupName,
    /// Place at which the build sees its files.
    pub(super) directory: &'a Path,
    /// Place at which they are.
    pub(super) checkout: &'a Path,
    pub(super) version: &'a Version,
    pub(super) commit: Option<&'a str>,
    /// File without a name that has the group's variables.
    pub(super) variables: Option<File>,
    pub(super) build: &'a BuildSpec,
}

/// Runs a build until its command ends. Its guard stops what is left.
///
/// # Errors
/// The build has failed. The message has its last lines.
pub(super) async fn run(caller: &Caller, job: Job<'_>) -> Result<(), Failed> {
    let Job { group, checkout, build, .. } = job;
    let unit = unit_of(group);
    let user = user::of_builds(group.as_str());
    user::ensure(&user).map_err(|error| Failed::error(format!("the user {user}: {error}")))?;
    give(checkout, &user)?;
    let mut settings = settings(caller, &job).to_vec();
    // A commit comes from a laptop or a CI system, and systemd would split other text into several variables.
    let commit = job.commit.filter(|it| it.chars().all(|it| it.is_ascii_alphanumeric()));
    settings.extend(commit.map(|commit| format!("Environment=BATON_COMMIT={commit}")));
    let variables = job
        .variables
        .as_ref()
        .map(|file| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()));
    settings.extend(variables.iter().map(|file| format!("EnvironmentFile={file}")));
    // The output reaches the logs of CI systems, and GitHub.
    let secrets = Secrets::default();
    secrets.learn(variables.map(PathBuf::from));
    let mut command = tokio::process::Command::new("systemd-run");
    command.args(["--quiet", "--wait", "--pipe", &format!("--unit={unit}")]);
    let known = SETTINGS.into_iter().filter(|it| baton_host::older_systemd::knows(it));
    for setting in known.chain(settings.iter().map(String::as_str)) {
        command.args(["-p", setting]);
    }
    command.arg("--").args(SCRIPT.map(escaped)).args(build.command.iter().map(|it| escaped(it)));
    let started = Instant::now();
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let running = command.spawn();
    let mut running = running.map_err(|error| Failed::error(format!("systemd-run: {error}")))?;
    // The build itself writes to standard output alone, and systemd-run only says why it has not started.
    let errors = running.stderr.take().map(last_words);
    let mut lines = VecDeque::new();
    let ended = match running.stdout.take() {
        None => running.wait().await,
        Some(output) => {
            let journal = Journal::open(group);
            let print = |line: &str| {
                let line = secrets.hide(line);
                caller.console.warn(&line);
                journal.write(&line);
            };
            let mut shown = pin!(show(print, output, &mut lines));
            tokio::select! {
                () = &mut shown => running.wait().await,
                ended = running.wait() => {
                    // A build may have handed its output to a process that goes on.
                    let _ = timeout(OUTPUT_GRACE, shown).await;
                    ended
                }
            }
        }
    };
    let lines = excerpt::of(lines.iter().map(|line| secrets.hide(line)), LINES);
    match ended.map_err(Failed::error)?.success() {
        true => Ok(()),
        false if started.elapsed() >= build.timeout => {
            let reason = format!("not done after {} s", build.timeout.as_secs());
            Err(failure(&reason, lines))
        }
        false => Err(explain(&unit, lines, errors).await),
    }
}

/// Returns what a process has written to its standard error.
async fn last_words(errors: impl AsyncRead + Unpin) -> String {
    let mut text = Vec::new();
    let mut errors = errors.take(LINE_BYTES_MAX);
    let _ = timeout(OUTPUT_GRACE, errors.read_to_end(&mut text)).await;
    String::from_utf8_lossy(&text).trim().to_owned()
}

/// Returns the settings that differ from build to build.
fn settings(caller: &Caller, job: &Job<'_>) -> [String; 11] {
    let Job { group, directory, checkout, version, build, .. } = job;
    let (checkout, directory) = (checkout.display(), directory.display());
    [
        format!("User={}", user::of_builds(group.as_str())),
        format!("RuntimeMaxSec={}ms", build.timeout.as_millis()),
        // pip, npm, cargo and others keep their downloads in the home directory.
        format!("CacheDirectory={CACHE}/{group}"),
        format!("Environment=HOME=/var/cache/{CACHE}/{group}"),
        // Before version 19, Java takes the home from the user's entry, which has none. Maven and Gradle write there.
        format!("Environment=JAVA_TOOL_OPTIONS=-Duser.home=/var/cache/{CACHE}/{group}"),
        // Python then writes bytecode that stays valid on other servers, where the files have other times.
        format!("Environment=SOURCE_DATE_EPOCH={}", since_1970().as_secs()),
        format!("Environment=BATON_VERSION={version}"),
        format!("InaccessiblePaths=-{}", caller.socket.display()),
        format!("TemporaryFileSystem={}:ro", caller.data_dir.display()),
        format!("BindPaths={checkout}:{directory}"),
        format!("WorkingDirectory={directory}"),
    ]
}

/// Prints the output of a build as it comes, and keeps its last lines. Standard output is for results, so this goes to standard
/// error.
async fn show(warn: impl Fn(&str), output: impl AsyncRead + Unpin, last: &mut VecDeque<String>) {
    let mut output = BufReader::new(output);
    loop {
        let mut line = Vec::new();
        let read = (&mut output).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await;
        if !read.is_ok_and(|bytes| bytes > 0) {
            return;
        }
        let line = String::from_utf8_lossy(&line);
        // A progress bar writes over its line again and again.
        let line = line.trim_end().rsplit('\r').next().unwrap_or_default();
        warn(line);
        if last.len() == excerpt::READ_MAX {
            last.pop_front();
        }
        last.push_back(line.to_owned());
    }
}

/// Finds out why a build has failed. `errors` are the messages of systemd-run.
async fn explain(
    unit: &str,
    mut lines: Vec<String>,
    errors: Option<impl Future<Output = String>>,
) -> Failed {
    let (reason, invocation) = match Systemd::default().task(unit).await {
        Ok(TaskState::Failed { invocation, code }) => (format!("exit code {code}"), invocation),
        Ok(TaskState::Interrupted { invocation, result }) => (in_words(&result), invocation),
        _ => {
            let errors = match errors {
                Some(errors) => errors.await,
                None => String::new(),
            };
            return failure("systemd has not started it", vec![errors]);
        }
    };
    if lines.is_empty() {
        lines = last_lines(&invocation, LINES).await;
    }
    failure(&reason, lines)
}

/// Returns the message about a failed build. Its first line is short, so that all of it fits into a report to GitHub.
fn failure(reason: &str, lines: Vec<String>) -> Failed {
    Failed::refused([vec![format!("the build failed: {reason}")], lines].concat().join("\n"))
}

/// Describes a unit's `Result`.
fn in_words(result: &str) -> String {
    match result {
        "oom-kill" => "out of memory".to_owned(),
        result => format!("stopped ({result})"),
    }
}

/// Gives the files to a user. Nobody else could reach them so far, so no link can take the place of a directory meanwhile.
fn give(checkout: &Path, user: &str) -> Result<(), Failed> {
    let given = Command::new("chown").args(["-hR", &format!("{user}:")]).arg(checkout).output();
    let given = given.map_err(|error| Failed::error(format!("chown: {error}")))?;
    let failed = || Failed::error(String::from_utf8_lossy(&given.stderr).trim());
    given.status.success().then_some(()).ok_or_else(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_lines_are_kept_and_progress_bars_only_once() {
        let output: String = (0..300).map(|number| format!("line {number}\n")).collect();
        let output = format!("{output}10 %\r100 %\nlast");
        let mut lines = VecDeque::new();
        show(|_| {}, output.as_bytes(), &mut lines).await;
        assert_eq!(lines.len(), excerpt::READ_MAX);
        assert_eq!(lines.iter().skip(197).collect::<Vec<_>>(), ["line 299", "100 %", "last"]);
    }
}
