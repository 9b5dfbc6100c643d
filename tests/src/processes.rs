//! Finds the processes of a node by their command line and environment, and kills them.

use std::path::Path;
use std::process::{Command, Stdio};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeProcess {
    pub pid: u32,
    pub role: ProcessRole,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProcessRole {
    Daemon,
    /// Process that runs the service.
    Shim,
    Service,
}

impl NodeProcess {
    /// Identifies a process by its command line; `None` if it has ended.
    pub fn from_pid(pid: u32) -> Option<Self> {
        let args = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let mut args = args.split(|byte| *byte == 0).take(2);
        let (program, first) = (args.next().filter(|it| !it.is_empty())?, args.next());
        let part = match first {
            Some(b"shim") => ProcessRole::Shim,
            Some(b"daemon") => ProcessRole::Daemon,
            _ if program.ends_with(b"/testd") => ProcessRole::Service,
            _ => return None,
        };
        Some(Self { pid, role: part })
    }

    pub fn kill(self) {
        kill_all(&[self.pid]);
    }
}

/// Returns the processes whose command line or environment names a path in `dir`.
pub fn find_processes(dir: &Path) -> Vec<u32> {
    // The slash at the end keeps n1 from matching n10.
    let mark = dir.join("").into_os_string().into_encoded_bytes();
    let own_pid = std::process::id();
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok());
        let Some(pid) = pid.filter(|pid| *pid != own_pid) else { continue };
        let mentions_dir = |file: &str| {
            let bytes = std::fs::read(entry.path().join(file)).unwrap_or_default();
            bytes.windows(mark.len()).any(|window| window == mark)
        };
        if mentions_dir("cmdline") || mentions_dir("environ") {
            found.push(pid);
        }
    }
    found
}

/// Returns the argument at index `at` of a process's command line.
pub fn argument(pid: u32, at: usize) -> String {
    let args = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let word = args.split(|byte| *byte == 0).nth(at).unwrap_or_default();
    String::from_utf8_lossy(word).into_owned()
}

/// Kills processes. Those that have ended already are ignored.
pub fn kill_all(pids: &[u32]) {
    for pid in pids {
        let _ = Command::new("kill").args(["-9", &pid.to_string()]).stderr(Stdio::null()).status();
    }
}
