//! Measures the share of users that a canary gets behind a real HAProxy, and whether they stay on
//! it.

use std::fmt;

use crate::load_test::LoadTest;
use crate::users::{self, User};

/// Number of users with cookies.
const USERS: usize = 2_000;

/// Largest accepted difference between the configured and the measured share, in percentage points.
const TOLERANCE: f64 = 0.5;

/// Observations of the first stage of a canary.
#[derive(Debug)]
pub struct CanaryShares {
    configured: f64,
    /// Percentage of the requests without a cookie that the canary has served.
    of_new_users: f64,
    /// Percentage of returning users that the canary served. These users made no request while it
    /// started.
    of_returning_users: f64,
    /// Number of users with cookies who saw the canary. `fallen_back` counts those who saw the old
    /// version afterward.
    on_canary: usize,
    fallen_back: usize,
}

impl LoadTest {
    /// Deploys a version up to the first stage, where the rollout waits for approval. Measures the
    /// canary's share with `requests` requests, and tracks users with cookies throughout.
    pub fn measure_first_stage(&self, version: &str, share: u8, requests: usize) -> CanaryShares {
        let (mesh, frontend) = (&self.mesh, self.balancer.haproxy.frontend_port);
        mesh.cli(0, &["group", "set", "web", "--gates", "approval"]).assert_code(0);
        let (mut active, mut returning) = (users::new_users(USERS), users::new_users(USERS));
        users::share_of(version, &mut returning, frontend);
        let source = mesh.release(version, "");
        users::visit_during(&mut active, frontend, || {
            let output =
                mesh.cli(0, &["deploy", &source, "-g", "web", "--version", version]).assert_code(4);
            assert!(
                output.stdout.contains(&format!("stage 1: {share} % of the users on")),
                "{output:?}"
            );
        });
        let mut new = users::new_users(requests);
        let of_new_users = users::share_of(version, &mut new, frontend);
        let of_returning_users = users::share_of(version, &mut returning, frontend);
        new.truncate(USERS);
        let mut all = [active, returning, new].concat();
        users::share_of(version, &mut all, frontend);
        all.retain(|user| user.versions.iter().any(|seen| seen == version));
        let has_fallen_back =
            |user: &&User| user.versions.iter().rev().skip(1).any(|seen| seen == version);
        let (on_canary, fallen_back) = (all.len(), all.iter().filter(has_fallen_back).count());
        CanaryShares {
            configured: share.into(),
            of_new_users,
            of_returning_users,
            on_canary,
            fallen_back,
        }
    }

    /// Lets the waiting rollout finish. Later rollouts need no approval.
    pub fn promote(&self) {
        self.mesh.cli(0, &["group", "set", "web", "--gates", "none"]).assert_code(0);
        self.mesh.cli(0, &["rollout", "promote", "-g", "web"]).assert_code(0);
        self.mesh.cli(0, &["rollout", "show", "-g", "web", "--wait"]).assert_code(0);
    }
}

impl CanaryShares {
    /// Returns whether the canary got its share and no more, and kept its users.
    pub fn passed(&self) -> bool {
        (self.of_new_users - self.configured).abs() <= TOLERANCE
            && self.of_returning_users <= self.configured + TOLERANCE
            && self.on_canary > 0
            && self.fallen_back == 0
    }
}

impl fmt::Display for CanaryShares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} % wanted: the canary got {:.2} % of the new users and {:.2} % of the returning ones; {} of its {} users \
             with cookies saw the old version again",
            self.configured,
            self.of_new_users,
            self.of_returning_users,
            self.fallen_back,
            self.on_canary
        )
    }
}
