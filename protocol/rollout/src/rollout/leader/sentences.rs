//! Puts the guard's evidence into words for admins.

use super::{RolloutEvaluation, RolloutProgress, SERVICE_OUTPUT_BYTES_MAX};
use crate::rollout::state::{SHARED_FAILURE, SHARED_PAGE};
use baton_base::limits::PAGE_BYTES_MAX;
use baton_base::text;
use baton_guard::judge::CATCH_UP_DURATION;
use baton_guard::requests::history::second;
use baton_guard::requests::hold::SUSPICION_TIMEOUT_SECONDS;
use baton_guard::requests::sequential_test::Certainty;
use baton_guard::verdict::{Blame, Evidence, Need};
use baton_problem::fix::log_hint;
use baton_problem::fix::{Explanation, Fix, explain};

impl RolloutEvaluation<'_> {
    pub(super) fn describe(self, blame: Blame, evidence: &Evidence) -> String {
        let Self { now, cluster, reports, name, .. } = self;
        let new_version = self.new_version();
        let old_version =
            self.rollout.previous.map(|it| cluster.version_of(it)).unwrap_or_default();
        let quote = |output: &str| text::shorten(output, SERVICE_OUTPUT_BYTES_MAX);
        let failed_on =
            |node, output: &str| format!("{} failed: {}", self.node_name(node), quote(output));
        match evidence {
            Evidence::Process { node, output } if blame == Blame::Baseline => format!(
                "requests have failed, so {} went back to {old_version} for a comparison, and is not ready there: {}",
                self.node_name(*node),
                quote(output)
            ),
            Evidence::Process { node, output } => failed_on(*node, output),
            Evidence::Relapse { node, failing, updated } => {
                let state = reports.describe_service(now, cluster, name, *node);
                let count = format!("{failing} of the {updated} updated servers");
                failed_on(
                    *node,
                    &format!("{count} were ready, and fail their probe now. This one is {state}"),
                )
            }
            Evidence::CrashLoop { node, count, output } => failed_on(
                *node,
                &format!("the release has crashed {count} times, last here: {output}"),
            ),
            Evidence::Probes { failure } => {
                let failure =
                    failure.as_ref().map(|(node, it)| format!("\n{}", failed_on(*node, it)));
                format!(
                    "{SHARED_FAILURE}, so something that they depend on seems to be down. The \
                     rollout goes on when that is back. A correction can be deployed meanwhile{}",
                    failure.unwrap_or_default()
                )
            }
            Evidence::Requests { candidate, baseline, is_concurrent, symptom } => {
                let mut text = format!("{new_version} has failed {candidate} requests, ");
                text += &match is_concurrent {
                    true => format!("while {old_version} has failed {baseline}"),
                    false => format!("and {old_version} had failed {baseline} before"),
                };
                text.extend(symptom.map(|it| format!(", counting {}", it.description())));
                let routes = reports.requests(name).map(|it| &it.routes);
                text.extend(
                    routes.map(|it| it.describe_most_failing(second(now), Some(self.candidate()))),
                );
                text
            }
            Evidence::Route(route) => route.describe(&new_version, Some(&old_version)),
            Evidence::RealSite { fault } => {
                format!("{new_version} has failed through the real site: {fault}")
            }
            Evidence::Page { path, holder, reference } => format!(
                "{SHARED_PAGE}: {} on the new instance of {}, and on the one that serves on {}. \
                 Something that both depend on seems to be down, and the rollout goes on when that \
                 is back. A correction can be deployed meanwhile. For the cause: ",
                text::shorten(path, PAGE_BYTES_MAX),
                self.node_name(*holder),
                self.node_name(*reference),
            ),
            Evidence::Gate { gate, server, finding } => {
                format!("the gate {gate} failed, as {server} has measured: {}", quote(finding))
            }
            Evidence::NoGateResult { gate, reason } => {
                format!("the gate {gate} has no result: {}", quote(reason))
            }
        }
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
                        "{text}. baton decides within {SUSPICION_TIMEOUT_SECONDS} s. To go back now: {}",
                        Fix::roll_back(self.name)
                    ),
                }
            }
            Need::Measurement => return None,
        })
    }

    pub(super) fn new_version(self) -> String {
        let version = self.cluster.version_of(self.rollout.release);
        if self.rollout.is_settings_only() {
            format!("{version} with the new settings")
        } else {
            version
        }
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
