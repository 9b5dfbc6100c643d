//! Runs a build in a transient systemd unit, whose limits leave most of the CPU and memory to the
//! services.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::time::{Duration, Instant};

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, Version};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tokio::time::timeout;

use super::guard::unit_name;
use super::journal::JournalWriter;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::systemctl::escape_dollars;
use baton_service::env_files::parse_entries;
use baton_service::excerpt;
use baton_service::secrets::SecretRedactor;
use baton_service::systemd::Systemd;
use baton_service::systemd::journal::last_lines;
use baton_service::systemd::task::TaskUnitState;

/// Number of output lines in the message about a failure.
const ERROR_LINES: usize = 10;

/// Time for the last output to arrive after a build has ended.
const OUTPUT_GRACE: Duration = Duration::from_secs(2);

/// Longest line of output that is kept in memory.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// Exit code by which a shell reports SIGKILL.
const KILLED: i32 = 137;

/// Lowercase phrases with which runtimes, compilers and engines report a memory shortage or a
/// SIGKILL.
const MEMORY_SIGNS: [&str; 9] = [
    "out of memory",
    "killed signal terminated",
    "memoryerror",
    "cannot allocate memory",
    "allowed memory size",
    "sigkill",
    "signal: killed",
    "exit code: 137",
    "exit status 137",
];

const LIMITS: [&str; 8] = [
    // Weights count among the units of one slice, and services are in this one.
    "Slice=system.slice",
    "MemoryMax=50%",
    "OOMScoreAdjust=1000",
    "TasksMax=4096",
    "CPUWeight=10",
    "IOWeight=10",
    "Nice=10",
    "TimeoutStopSec=5s",
];

pub(super) struct BuildContext<'a> {
    pub(super) group: &'a GroupName,
    /// Directory with the sources.
    pub(super) checkout: &'a Path,
    pub(super) version: &'a Version,
    /// Commit of the sources, in letters and digits.
    pub(super) commit: Option<&'a str>,
    /// Unlinked file with the group's variables.
    pub(super) variables: Option<File>,
    pub(super) timeout: Duration,
    /// Whether nothing that an earlier build has made may be used.
    pub(super) is_clean: bool,
    /// Whether a container engine may use this server's registry logins.
    pub(super) may_use_logins: bool,
}

impl BuildContext<'_> {
    pub(super) fn read_variables(&self) -> Result<BTreeMap<String, String>, CommandError> {
        let text = self.variables_file().map(std::fs::read_to_string).transpose();
        let text = text.map_err(CommandError::error)?.unwrap_or_default();
        Ok(parse_entries(&text)
            .into_iter()
            .filter_map(|entry| Some((entry.name.to_owned(), entry.value?.text)))
            .collect_map())
    }

    /// Returns a path at which root can read the variables.
    pub(super) fn variables_file(&self) -> Option<PathBuf> {
        let file = self.variables.as_ref()?;
        Some(format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into())
    }
}

/// Runs `args` in the build's unit, and passes each line of output to the console and to `on_line`.
/// The build's watchdog (`BuildGuard`) stops any process that is left. An error includes the last
/// lines of output.
pub(super) async fn run(
    context: &ClientContext,
    job: &BuildContext<'_>,
    settings: &[String],
    args: &[String],
    mut on_line: impl FnMut(&str),
) -> Result<(), CommandError> {
    let group = job.group;
    // Secrets must be masked, because the output reaches CI logs and GitHub.
    let secrets = SecretRedactor::default();
    secrets.add_files(job.variables_file());
    let mut command = systemd_run(job, &unit_name(group), settings, args);
    let started_at = Instant::now();
    let spawn_result = command.spawn();
    let mut child =
        spawn_result.map_err(|error| CommandError::error(format!("systemd-run: {error}")))?;
    // The build writes only to standard output. Standard error has only systemd-run's reason for
    // not starting it.
    let stderr_text = child.stderr.take().map(read_stderr);
    let mut lines = VecDeque::new();
    let exit = match child.stdout.take() {
        None => child.wait().await,
        Some(output) => {
            let journal = JournalWriter::open(group);
            let print = |line: &str| {
                on_line(line);
                let line = secrets.redact(line);
                context.console.warn(&line);
                journal.write(&line);
            };
            let mut print_output = pin!(
                context.await_step("the build's command", stream_output(print, output, &mut lines))
            );
            tokio::select! {
                () = &mut print_output => child.wait().await,
                exit = child.wait() => {
                    // A build may have handed its output to a process that goes on.
                    let _ = timeout(OUTPUT_GRACE, print_output).await;
                    exit
                }
            }
        }
    };
    let mentions_memory = lines.iter().any(|line| indicates_out_of_memory(line));
    let lines = excerpt::extract(lines.iter().map(|line| secrets.redact(line)), ERROR_LINES);
    match exit.map_err(CommandError::error)?.success() {
        true => Ok(()),
        false if started_at.elapsed() >= job.timeout => {
            let reason = format!("not done after {} s", job.timeout.as_secs());
            Err(failure(&reason, lines))
        }
        false => Err(explain_failure(job, (lines, mentions_memory), stderr_text).await),
    }
}

/// Returns a command that runs `args` after a build, with the build's limits. It needs no watchdog,
/// because the time limit stops the unit.
pub(super) fn query_command(
    job: &BuildContext<'_>,
    mut settings: Vec<String>,
    args: &[String],
) -> tokio::process::Command {
    let shell = ["/bin/sh", "-c", r#"exec 2>&1; "$@"; exit 0"#, "sh"].map(str::to_owned);
    settings.push("CollectMode=inactive-or-failed".to_owned());
    // The group's next build may start meanwhile, and would stop the usual build unit. No group has
    // a colon in its name.
    let unit = unit_name(&format_args!("{}:{}", job.group, std::process::id()));
    systemd_run(job, &unit, &settings, &[&shell, args].concat())
}

/// Runs a [`query_command`], and returns the beginning of its output, whatever its exit status.
pub(super) async fn output(command: &mut tokio::process::Command) -> Result<String, CommandError> {
    let spawn_result = command.kill_on_drop(true).spawn();
    let mut child =
        spawn_result.map_err(|error| CommandError::error(format!("systemd-run: {error}")))?;
    let mut bytes = Vec::new();
    if let Some(output) = child.stdout.take() {
        output.take(LINE_BYTES_MAX).read_to_end(&mut bytes).await.map_err(CommandError::error)?;
    }
    bytes.extend(child.wait_with_output().await.map_err(CommandError::error)?.stderr);
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn systemd_run(
    job: &BuildContext<'_>,
    unit: &str,
    settings: &[String],
    args: &[String],
) -> tokio::process::Command {
    let mut command = tokio::process::Command::new("systemd-run");
    command.args(["--quiet", "--wait", "--pipe", &format!("--unit={unit}")]);
    // By default, the description in the journal would be the whole command line.
    command.arg(format!("--description=baton builds {} for {}", job.version, job.group));
    let time_limit = format!("RuntimeMaxSec={}ms", job.timeout.as_millis());
    let all_settings =
        LIMITS.into_iter().chain(settings.iter().chain([&time_limit]).map(String::as_str));
    for setting in all_settings.filter(|it| baton_host::systemd_compat::supports(it)) {
        command.args(["-p", setting]);
    }
    command.arg("--").args(args.iter().map(|it| escape_dollars(it)));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Returns whether a line of output says that a process ran out of memory, or was killed, as the
/// kernel does in that case.
fn indicates_out_of_memory(line: &str) -> bool {
    let line = line.to_lowercase();
    MEMORY_SIGNS.iter().any(|sign| line.contains(sign)) || line.trim_end().ends_with("killed")
}

async fn read_stderr(errors: impl AsyncRead + Unpin) -> String {
    let mut text = Vec::new();
    let mut errors = errors.take(LINE_BYTES_MAX);
    let _ = timeout(OUTPUT_GRACE, errors.read_to_end(&mut text)).await;
    String::from_utf8_lossy(&text).trim().to_owned()
}

/// Prints the output of a build as it comes, and keeps its last lines. Standard output is for
/// results, so this goes to standard error.
async fn stream_output(
    mut print_line: impl FnMut(&str),
    output: impl AsyncRead + Unpin,
    last_lines: &mut VecDeque<String>,
) {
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
        print_line(line);
        if last_lines.len() == excerpt::INPUT_LINES_MAX {
            last_lines.pop_front();
        }
        last_lines.push_back(line.to_owned());
    }
}

/// Finds out why a build has failed. `errors` are the messages of systemd-run.
async fn explain_failure(
    job: &BuildContext<'_>,
    (mut lines, mentions_memory): (Vec<String>, bool),
    errors: Option<impl Future<Output = String>>,
) -> CommandError {
    let (reason, invocation, is_killed) =
        match Systemd::default().task_state(&unit_name(job.group)).await {
            Ok(TaskUnitState::Failed { invocation, code }) => {
                (format!("exit code {code}"), invocation, code == KILLED)
            }
            Ok(TaskUnitState::Interrupted { invocation, result }) => {
                (describe_result(&result), invocation, result == "oom-kill")
            }
            _ => {
                let errors = match errors {
                    Some(errors) => errors.await,
                    None => String::new(),
                };
                return failure("systemd has not started it", vec![errors]);
            }
        };
    if lines.is_empty() {
        lines = last_lines(&invocation, ERROR_LINES).await;
    }
    lines.extend((is_killed || mentions_memory).then(|| {
        format!(
            "The build has probably run out of memory. It may use half of the server's, and Node.js has a limit of its own in \
             --max-old-space-size. To build on a larger server: {}",
            suggest(Fix::set_group(job.group).option("--builder", "SERVER"))
        )
    }));
    failure(&reason, lines)
}

/// Returns the message about a failed build. Its first line is short, so that all of it fits into a
/// report to GitHub.
fn failure(reason: &str, lines: Vec<String>) -> CommandError {
    CommandError::refused([vec![format!("the build failed: {reason}")], lines].concat().join("\n"))
}

/// Describes a unit's `Result`.
fn describe_result(result: &str) -> String {
    match result {
        "oom-kill" => "out of memory".to_owned(),
        result => format!("stopped ({result})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn last_lines_are_kept_and_progress_bars_collapse() {
        let output: String = (0..300).map(|number| format!("line {number}\n")).collect();
        let output = format!("{output}10 %\r100 %\nlast");
        let mut lines = VecDeque::new();
        stream_output(|_| {}, output.as_bytes(), &mut lines).await;
        assert_eq!(lines.len(), excerpt::INPUT_LINES_MAX);
        assert_eq!(lines.iter().skip(197).collect::<Vec<_>>(), ["line 299", "100 %", "last"]);
    }
}
