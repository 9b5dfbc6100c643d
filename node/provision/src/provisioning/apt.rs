//! Installs and upgrades packages with apt, which may be locked, have no package lists, or have
//! been interrupted.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::text::shorten;
use baton_files::access::FileAccess;

use super::change::{path_error, run_command};
use super::lock::{self, LOCK_TIMEOUT, print_progress};

/// File for the output of the last run of apt or dpkg. If they wrote to a pipe, a lost SSH
/// connection would kill them.
const LOG: &str = "/var/log/baton-apt.log";

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Lines of the log that an error quotes, and the bytes of each.
const QUOTED_LINES: usize = 6;
const LINE_BYTES_MAX: usize = 200;

/// Messages of apt and dpkg about a lock that another process holds. apt can wait for dpkg's lock,
/// but not for the lock on its lists.
const LOCK_MESSAGES: [&str; 2] = ["Could not get lock", "locked by another process"];

/// The apt command with its common options. Nobody could answer dpkg's prompt about a config file
/// that the admin has changed, so that file is kept.
const APT: [&str; 5] = [
    "apt-get",
    "-qy",
    "-oDPkg::Use-Pty=0",
    "-oDPkg::Options::=--force-confdef",
    "-oDPkg::Options::=--force-confold",
];

/// Arguments for an upgrade. A new kernel comes as a new package, which a plain upgrade would hold
/// back. No package is removed.
const UPGRADE: [&str; 2] = ["upgrade", "--with-new-pkgs"];

/// Installs and configures packages. Each child process inherits the `lock`, and so holds it until
/// it exits.
pub(super) fn install(packages: &BTreeSet<String>, lock: &File) -> Result<(), String> {
    let apt = |args: &[&str]| run_with_retry(&[&APT, args].concat(), lock);
    // One broken source of packages fails the update, and may not matter.
    let update_result = apt(&["update"]);
    let explain = |reason: String| {
        update_result
            .clone()
            .err()
            .map_or(reason.clone(), |update_error| format!("{update_error}\n{reason}"))
    };
    finish_interrupted(lock).map_err(explain)?;
    let mut args = Vec::from_iter(
        ["install", "--no-remove"].into_iter().chain(packages.iter().map(String::as_str)),
    );
    // The engines only recommend their client, their network and AppArmor, and hosting providers'
    // images turn recommendations off.
    args.extend(
        (packages.contains("docker.io") || packages.contains("podman"))
            .then_some("--install-recommends"),
    );
    // Debian 12 has no such package, because its Docker has BuildKit itself.
    args.extend(
        Some("docker-buildx")
            .filter(|plugin| packages.contains("docker.io") && is_available(plugin)),
    );
    apt(&args).map_err(explain)?;
    match packages.iter().find(|package| !is_configured(package)) {
        Some(package) => Err(format!("the package {package} is not configured: see {LOG}")),
        None => Ok(()),
    }
}

/// Downloads the lists and packages for [`upgrade`], while the server is still in service. Returns
/// a warning if a list could not be updated. Does blocking I/O.
pub fn download_upgrades() -> Result<Option<String>, String> {
    if run_command(&["apt-get", "--version"]).is_err() {
        return Err(format!(
            "--upgrade needs apt. On other systems, name the command: {}",
            suggest(Fix::guard("dnf").flag("-y").flag("upgrade"))
        ));
    }
    let lock = lock::acquire()?;
    let apt = |args: &[&str]| run_with_retry(&[&APT, args].concat(), &lock);
    // By default, apt counts a source that it cannot reach as a success.
    let update_result = apt(&["update", "-oAPT::Update::Error-Mode=any"]);
    // The repair of an interrupted installation may disturb the service, so it waits until the
    // server is out of service.
    if !is_interrupted() {
        apt(&[&UPGRADE[..], &["--download-only"]].concat())?;
    }
    Ok(update_result.err().map(|reason| format!("some updates may be missing, because {reason}")))
}

/// Installs the updates of all packages, and returns apt's summary. Does blocking I/O.
///
/// # Errors
/// apt has failed, and the message quotes its last lines.
pub fn upgrade() -> Result<String, String> {
    let lock = lock::acquire()?;
    finish_interrupted(&lock)?;
    run_with_retry(&[&APT[..], &UPGRADE].concat(), &lock)?;
    let log = String::from_utf8_lossy(&fs::read(LOG).unwrap_or_default()).into_owned();
    let summary = log.lines().find(|line| line.contains(" upgraded, ")).unwrap_or_default();
    Ok(format!("{summary} For apt's output: {LOG}"))
}

/// Completes an installation that was interrupted, if there is one.
fn finish_interrupted(lock: &File) -> Result<(), String> {
    if !is_interrupted() {
        return Ok(());
    }
    // This fails for a package whose dependencies were not unpacked yet, which apt then fetches.
    let _ =
        run_with_retry(&["dpkg", "--force-confdef", "--force-confold", "--configure", "-a"], lock);
    run_with_retry(&[&APT[..], &["install", "--fix-broken", "--no-remove"]].concat(), lock)
}

pub(super) fn is_configured(package: &str) -> bool {
    run_command(&["dpkg-query", "--show", "--showformat=${db:Status-Status}", "--", package])
        .is_ok_and(|status| status == "installed")
}

fn is_available(package: &str) -> bool {
    run_command(&["apt-cache", "show", package]).is_ok_and(|record| !record.trim().is_empty())
}

pub(super) fn is_interrupted() -> bool {
    fs::read_dir("/var/lib/dpkg/updates").is_ok_and(|mut journal| journal.next().is_some())
        || !run_command(&["dpkg", "--audit"]).is_ok_and(|faults| faults.is_empty())
}

/// Runs a command, and retries it while another process holds a lock that it needs.
fn run_with_retry(args: &[&str], lock: &File) -> Result<(), String> {
    let (started, mut last_reported) = (Instant::now(), None);
    while !run(args, lock).map_err(path_error(Path::new(args[0])))? {
        let lines = last_lines();
        let lock_message =
            lines.iter().find(|line| LOCK_MESSAGES.iter().any(|message| line.contains(message)));
        let Some(lock_message) = lock_message.filter(|_| started.elapsed() < LOCK_TIMEOUT) else {
            let command =
                Vec::from_iter(args.iter().copied().filter(|arg| !arg.starts_with('-'))).join(" ");
            let has_no_source = lines.iter().any(|line| {
                line.contains("Unable to locate") || line.contains("no installation candidate")
            });
            let hint = if has_no_source {
                "\nCheck the sources of apt. Ubuntu needs its component universe"
            } else {
                ""
            };
            return Err(format!(
                "{command} has failed (see {LOG}):\n  {}{hint}",
                lines.join("\n  ")
            ));
        };
        if last_reported.replace(lock_message.clone()).as_ref() != Some(lock_message) {
            print_progress(&format!("waits for apt: {}", lock_message.trim_start_matches("E: ")));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Ok(())
}

/// Runs a command, prints its progress, and returns whether it succeeded.
fn run(args: &[&str], lock: &File) -> std::io::Result<bool> {
    let log = FileAccess::Private.create_file(LOG)?;
    let mut command = Command::new(args[0]);
    // Otherwise needrestart would restart other services while they still serve requests.
    command.envs([
        ("DEBIAN_FRONTEND", "noninteractive"),
        ("NEEDRESTART_SUSPEND", "1"),
        ("UCF_FORCE_CONFFOLD", "1"),
        ("LC_ALL", "C"),
    ]);
    // In a process group of its own, dpkg is not cut off by Ctrl-C.
    command
        .args(&args[1..])
        .process_group(0)
        .stdin(lock.try_clone()?)
        .stdout(log.try_clone()?)
        .stderr(log);
    let (mut child, mut shown_at, mut shown_line) = (command.spawn()?, Instant::now(), None);
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status.success());
        }
        if shown_at.elapsed() >= PROGRESS_INTERVAL {
            let last_line = last_lines().pop();
            last_line
                .iter()
                .filter(|_| last_line != shown_line)
                .for_each(|line| print_progress(&format!("apt: {line}")));
            (shown_at, shown_line) = (Instant::now(), last_line);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn last_lines() -> Vec<String> {
    let log = String::from_utf8_lossy(&fs::read(LOG).unwrap_or_default()).into_owned();
    let lines = log.rsplit(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty());
    let mut tail =
        Vec::from_iter(lines.take(QUOTED_LINES).map(|line| shorten(line, LINE_BYTES_MAX)));
    tail.reverse();
    tail
}
