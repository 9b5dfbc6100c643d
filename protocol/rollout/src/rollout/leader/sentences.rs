//! Tells admins why a rollout waits, where to look for a failure, and what they can do next.

use super::{RolloutEvaluation, RolloutProgress};
use baton_guard::judge::CATCH_UP_DURATION;
use baton_guard::requests::hold::SUSPICION_TIMEOUT_SECONDS;
use baton_guard::requests::sequential_test::Certainty;
use baton_guard::verdict::{Blame, Evidence, Need};
use baton_problem::fix::{Explanation, Fix, explain, log_hint};

impl RolloutEvaluation<'_> {
    pub(super) fn describe(self, blame: Blame, evidence: &Evidence) -> String {
        self.status().describe(Some(self.rollout), blame, evidence)
    }

    pub(super) fn new_version(self) -> String {
        self.status().candidate_version(self.rollout)
    }

    pub(super) fn describe_where_to_look(self, evidence: &Evidence) -> String {
        if let Evidence::Process { node, .. }
        | Evidence::Relapse { node, .. }
        | Evidence::CrashLoop { node, .. } = evidence
        {
            // A release that consists only of files has no output, but its workers do.
            let is_worker = self.service(*node).is_some_and(|it| it.worker_failure.is_some());
            let command = if is_worker { log_hint(self.name, false) } else { self.log_hint() };
            return format!("On {}, see: {command}", self.node_name(*node));
        }
        format!(
            "For the cause, on a server that had {}: {}. If these answers are meant, name them in \
             `intended` under [ready], or {} with --no-error-guard",
            self.new_version(),
            self.log_hint(),
            if self.rollout.is_settings_only() { "repeat the change" } else { "deploy" }
        )
    }

    /// Says why the rollout waits for more requests, if it does.
    pub fn describe_suspicion(self, progress: &RolloutProgress) -> Option<String> {
        let is_moving = self.rollout.may_start() && !self.rollout.is_rolling_back();
        Some(match progress.judge.need().filter(|_| is_moving)? {
            Need::CatchUp => format!("a new leader first counts them for {CATCH_UP_DURATION:?}"),
            Need::Answers => {
                format!("unusually many requests wait for an answer of {}", self.new_version())
            }
            Need::Comparison => {
                "one server has gone back for a comparison, and does no better so far".to_owned()
            }
            Need::Requests(suspicion) | Need::ControlServer(suspicion) => {
                let text = self.describe(Blame::Unclear, &suspicion.evidence);
                match suspicion.certainty {
                    Certainty::Alike | Certainty::Doubtful => text,
                    Certainty::Suspect | Certainty::Worse => format!(
                        "{text}. baton decides within {SUSPICION_TIMEOUT_SECONDS} s. To go back \
                         now: {}",
                        Fix::roll_back(self.name)
                    ),
                }
            }
            Need::Measurement => return None,
        })
    }

    /// Tells the admin where to find the output that explains a failure of the release.
    pub(super) fn log_hint(self) -> Explanation {
        let services = || self.group.present_members().filter_map(|node| self.service(node));
        // No web server is known to read these files. The output of hooks goes to the daemon's log.
        if self.group.has_activation()
            || self.cluster.is_plain(self.rollout.release)
            || services().any(|it| it.files.has_no_process && it.has_hooks)
        {
            return "journalctl -u baton".into();
        }
        log_hint(self.name, services().any(|it| it.files.has_no_process))
    }

    /// Lists the commands for an admin who must decide about the next stage.
    pub(super) fn next_commands(self) -> Explanation {
        let action = if self.rollout.is_preparing() {
            "switch all servers to green"
        } else {
            "go on with the next stage"
        };
        explain(format!("To {action}"))
            .suggest(": ", Fix::promote(self.name))
            .suggest(". To go back: ", Fix::roll_back(self.name))
    }
}
