//! Starts the demo's processes, and makes sure that none is left behind.

use baton_files::access::FileAccess;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use super::reaper;

/// Maximum length of the temporary directory's path. A socket's path is longer, and limited to 107
/// bytes.
const DIR_BYTES_MAX: usize = 60;

/// Owns the demo's directory and processes. They are removed and killed when this value is dropped,
/// or when this process exits.
pub struct DemoProcesses {
    dir: PathBuf,
    executable: PathBuf,
    reaper: Child,
    children: Vec<Child>,
}

impl DemoProcesses {
    /// Creates the directory, and starts the reaper, which cleans up afterwards.
    pub fn new() -> io::Result<Self> {
        let program = std::env::current_exe()?;
        let dir = make_dir()?;
        let mut command = Command::new(&program);
        command.arg("demo-reaper").arg("--dir").arg(&dir).process_group(0);
        let reaper = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
        let reaper = reaper.inspect_err(|_| {
            let _ = std::fs::remove_dir(&dir);
        })?;
        Ok(Self { dir, executable: program, reaper, children: Vec::new() })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of the running `baton` binary.
    pub fn executable(&self) -> &Path {
        &self.executable
    }

    /// Returns a command that is marked as part of the demo. It gets its own process group, so that
    /// Ctrl-C reaches only the demo itself. It does not inherit `BATON_*` variables, which are
    /// meant for other nodes.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("BATON_") {
                command.env_remove(name);
            }
        }
        command.env(reaper::MARKER_VARIABLE, &self.dir).stdin(Stdio::null()).process_group(0);
        command
    }

    /// Returns a command that runs the current `baton` binary with these arguments.
    pub fn baton(&self, args: &[&str]) -> Command {
        let mut command = self.command(&self.executable);
        command.args(args);
        command
    }

    /// Starts a process that runs until the demo ends, with its output in `log`.
    pub fn start(&mut self, mut command: Command, log: &Path) -> io::Result<()> {
        let log = FileAccess::Private.create_file(log)?;
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        self.children.push(child);
        Ok(())
    }

    /// Returns the index and the exit status of each started process that has ended.
    pub fn exited(&mut self) -> Vec<(usize, String)> {
        let exit_of = |(n, child): (usize, &mut Child)| match child.try_wait() {
            Ok(Some(status)) => Some((n, status.to_string())),
            _ => None,
        };
        self.children.iter_mut().enumerate().filter_map(exit_of).collect()
    }

    /// Leaves all processes running, and returns the directory.
    pub fn keep(mut self) -> PathBuf {
        if let Some(pipe) = &mut self.reaper.stdin {
            let _ = writeln!(pipe, "{}", reaper::KEEP);
        }
        self.dir.clone()
    }
}

impl Drop for DemoProcesses {
    fn drop(&mut self) {
        // Closing the pipe makes the reaper clean up, unless `keep` was called.
        drop(self.reaper.stdin.take());
        let _ = self.reaper.wait();
        for child in &mut self.children {
            let _ = child.try_wait();
        }
    }
}

/// Returns a command's standard output. If the command failed, returns an error with its standard
/// error.
pub fn stdout_of(output: &Output) -> anyhow::Result<String> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    anyhow::bail!("{} ({})", String::from_utf8_lossy(&output.stderr).trim(), output.status)
}

fn make_dir() -> io::Result<PathBuf> {
    let mut path = std::env::temp_dir();
    if path.as_os_str().len() > DIR_BYTES_MAX {
        path = PathBuf::from("/tmp");
    }
    let mut bytes = [0; 4];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    let path = path.canonicalize()?.join(format!("btn-{:08x}", u32::from_ne_bytes(bytes)));
    FileAccess::Private.create_new_directory(&path)?;
    Ok(path)
}
