//! Cross-checks the prober's count with `downtime`, a separate binary that shares no code with it.

use std::process::Command;

use crate::binaries::{build, run};

/// Returns the maximum number of ports down at once, as `downtime` computes it from a prober's log.
pub fn max_down(log: &str) -> usize {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), log).unwrap();
    let program = build(&["--bin", "downtime"], "downtime");
    let output = run(Command::new(program).arg(file.path())).assert_code(0);
    let last = output.stdout.lines().last().and_then(|line| line.rsplit(": ").next());
    last.and_then(|number| number.parse().ok()).expect("a number")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downtime_binary_counts_overlapping_outages() {
        assert_eq!(max_down("0 4001 up\n0 4002 up\n5 4001 down\n6 4002 down\n7 4001 up\n"), 2);
    }
}
