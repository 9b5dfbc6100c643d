//! The lock that lets one command at a time change this server, and the progress lines that the
//! admin sees meanwhile.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use baton_api::wait::{block_until, require};
use baton_files::access::FileAccess;

use super::change::path_error;

const LOCK_PATH: &str = "/run/baton-preparation.lock";

/// Time for which a command waits for another one, or for apt.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Marks a line of progress, which a laptop shows at once.
pub const PROGRESS_PREFIX: &str = "... ";

/// Prints a line of progress. Ignores write errors, because the work continues after the admin has
/// disconnected.
pub(super) fn print_progress(text: &str) {
    let _ = writeln!(io::stderr(), "{PROGRESS_PREFIX}{text}");
}

/// Waits until no other provisioning runs. An earlier one continues after Ctrl-C on the laptop.
pub(crate) fn acquire() -> Result<File, String> {
    let to_error = path_error(Path::new(LOCK_PATH));
    let file = FileAccess::Private
        .open_or_create(LOCK_PATH)
        .and_then(|_| File::open(LOCK_PATH))
        .map_err(to_error)?;
    if file.try_lock().is_err() {
        print_progress("waits for an earlier command that changes this server");
    }
    block_until(LOCK_TIMEOUT, || {
        require(file.try_lock().is_ok(), || {
            format!(
                "another command still changes this server. To find it: lslocks | grep {LOCK_PATH}"
            )
        })
    })?;
    Ok(file)
}
