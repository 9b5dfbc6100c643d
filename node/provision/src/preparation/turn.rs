//! Turn of a command at changing this server: the wait for it, and the progress that a person sees.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use baton_files::access::Access;

use super::change::at;

const LOCK: &str = "/run/baton-preparation.lock";

/// Time for which a command waits for another one, or for apt.
pub(super) const WAITS_AT_MOST: Duration = Duration::from_secs(15 * 60);

/// Beginning of a line of progress, which a laptop shows at once.
pub const PROGRESS: &str = "... ";

/// The work goes on if the person has left.
pub(super) fn progress(text: &str) {
    let _ = writeln!(io::stderr(), "{PROGRESS}{text}");
}

/// Waits until no other preparation runs. One goes on after a Ctrl-C at the laptop.
pub(crate) fn lock() -> Result<File, String> {
    let failed = at(Path::new(LOCK));
    let file = Access::Private.kept_file(LOCK).and_then(|_| File::open(LOCK)).map_err(failed)?;
    let began = Instant::now();
    if file.try_lock().is_err() {
        progress("waits for an earlier command that changes this server");
    }
    while file.try_lock().is_err() {
        if began.elapsed() > WAITS_AT_MOST {
            return Err(format!(
                "another command still changes this server. To find it: lslocks | grep {LOCK}"
            ));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(file)
}
