//! The launcher: a short-lived helper process that becomes the service.
//!
//! The shim runs its own binary as the launcher, and sends the service's parameters on stdin. The
//! launcher joins the service's cgroup, starts a new session, and calls `exec`. This way, no code
//! has to run between `fork` and `exec`. The shim writes to stdin only after it has recorded the
//! process, so no service runs without a record. If the shim dies first, stdin closes early and the
//! launcher exits.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use baton_base::codec;
use serde::{Deserialize, Serialize};

use super::containment::MARKER_VAR;
use super::message::StartParams;
use baton_host::executable;

/// Exit code if the service's executable cannot be run, as in shells.
const CANNOT_RUN: u8 = 127;

/// Message from the shim to the launcher.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LaunchMessage {
    /// The `cgroup.procs` file through which the launcher joins the service's cgroup, if there is
    /// one.
    #[serde(rename = "entrance")]
    pub cgroup_procs_file: Option<PathBuf>,
    pub start: StartParams,
}

/// Executes the service, and returns only on failure. The error goes to stderr, which is the
/// service's output.
pub(super) fn main() -> ExitCode {
    let mut bytes = Vec::new();
    let read_result = io::stdin().lock().read_to_end(&mut bytes);
    let Ok(launch) = codec::decode::<LaunchMessage>(&bytes) else {
        // The shim died before it sent the parameters, so there is nobody to report to.
        return ExitCode::from(CANNOT_RUN);
    };
    let result = read_result.and_then(|_| exec_service(&launch));
    if let Err(error) = result {
        let program = launch.start.command.first().map_or("nothing", String::as_str);
        eprintln!("baton: cannot run {program}: {error}");
    }
    ExitCode::from(CANNOT_RUN)
}

fn exec_service(launch: &LaunchMessage) -> io::Result<()> {
    rustix::process::setsid()?;
    if let Some(procs_file) = &launch.cgroup_procs_file {
        fs::write(procs_file, "0")?;
    }
    let start = &launch.start;
    let tree = fs::canonicalize(&start.tree)?;
    let empty_command_error = || io::Error::other("the command is empty");
    let (name, arguments) = start.command.split_first().ok_or_else(empty_command_error)?;
    let mut command = Command::new(executable::resolve(&tree, name));
    command.arg0(name).args(arguments).current_dir(&tree);
    command.stdin(Stdio::null()).env_clear().envs(environment(start));
    Err(command.exec())
}

fn environment(start: &StartParams) -> BTreeMap<String, String> {
    let mut env = BTreeMap::from(executable::environment());
    // Only systemd makes the release read-only. A server cannot pass on files that Python has rewritten.
    env.insert("PYTHONDONTWRITEBYTECODE".to_owned(), "1".to_owned());
    env.extend(start.env.clone());
    // The shim finds its service's processes by this variable.
    env.extend(std::env::var(MARKER_VAR).map(|marker| (MARKER_VAR.to_owned(), marker)));
    env.insert("BATON_RELEASE".to_owned(), start.release.to_string());
    env.insert("BATON_VERSION".to_owned(), start.version.to_string());
    env.insert("BATON_GROUP".to_owned(), start.group.to_string());
    env
}
