//! Detects whether this machine is shutting down.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

/// `systemctl` normally responds in about 10 ms.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether the machine is shutting down. systemd reports this as soon as the shutdown is
/// requested (systemctl(1), "is-system-running"). Without systemd this returns `false`, so services
/// are left alone.
pub async fn is_in_progress() -> bool {
    let mut command = Command::new("systemctl");
    command.arg("is-system-running").stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    match timeout(SYSTEMCTL_TIMEOUT, command.output()).await {
        Ok(Ok(output)) => output.stdout.trim_ascii() == b"stopping",
        _ => false,
    }
}
