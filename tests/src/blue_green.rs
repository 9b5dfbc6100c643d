//! Helpers that run blue-green rollouts and record which versions users get.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::mesh::{TestMesh, WAIT_TIMEOUT};
use crate::prober::probe;

/// Polls the balancer on port `frontend` while `action` runs. Returns the served versions that
/// `filter` accepts.
pub fn versions_during(
    frontend: u16,
    filter: impl Fn(&str) -> bool + Sync,
    action: impl FnOnce(),
) -> BTreeSet<String> {
    let (is_done, begun) = (AtomicBool::new(false), Instant::now());
    std::thread::scope(|scope| {
        let user = scope.spawn(|| {
            let mut seen = BTreeSet::new();
            while !is_done.load(Ordering::Relaxed) && begun.elapsed() < 3 * WAIT_TIMEOUT {
                seen.extend(probe(frontend).filter(|version| filter(version)));
                std::thread::sleep(Duration::from_millis(20));
            }
            seen
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(action));
        is_done.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        user.join().unwrap()
    })
}

impl TestMesh {
    /// Runs a command on the first node, which must end with this exit code, and returns its
    /// output.
    #[track_caller]
    pub fn run_line(&self, line: &str, code: i32) -> String {
        self.cli(0, &line.split(' ').collect::<Vec<_>>()).assert_code(code).stdout
    }

    /// Starts `version` as green, switches to it, and switches back to v1. Returns the duration of
    /// each switch, from the command until the rollout has finished.
    pub fn switch_and_back(&self, frontend: u16, version: &str) -> [Duration; 2] {
        self.run_line("group set web --strategy blue-green --gates approval", 0);
        let deploy = format!("deploy {} -g web --version {version}", self.release(version, "calm"));
        let served = versions_during(frontend, |_| true, || drop(self.run_line(&deploy, 4)));
        assert_eq!(served, ["v1".to_owned()].into(), "before the switch");
        [("rollout promote -g web", version), ("rollback -g web --to v1 --no-wait", "v1")].map(
            |(command, expected)| {
                let begun = Instant::now();
                self.run_line(command, 0);
                self.run_line("rollout show -g web --wait", 0);
                let took = begun.elapsed();
                (0..4 * self.nodes.len())
                    .for_each(|_| assert_eq!(probe(frontend).as_deref(), Some(expected)));
                self.nodes
                    .iter()
                    .for_each(|node| assert_eq!(node.versions(), ["v1", version], "{}", node.name));
                took
            },
        )
    }
}
