//! Puts the guard's evidence into words for admins.

use super::status::GroupStatus;
use crate::health::state::CRASH_LOOP_WINDOW_SECS;
use crate::legacy_text::{SHARED_FAILURE, SHARED_PAGE};
use crate::rollout::state::Rollout;
use baton_base::limits::{PAGE_BYTES_MAX, SERVICE_OUTPUT_BYTES_MAX};
use baton_base::text;
use baton_guard::requests::history::second;
use baton_guard::requests::symptom::Symptom;
use baton_guard::verdict::{Blame, Evidence};

/// Maximum bytes of a service's output that an alarm quotes.
const LINE_BYTES_MAX: usize = 200;

impl GroupStatus<'_> {
    /// `rollout` is the one on trial, or for an alarm the last change.
    pub fn describe(self, rollout: Option<&Rollout>, blame: Blame, evidence: &Evidence) -> String {
        let Self { now, cluster, group, .. } = self;
        let version =
            |release: Option<_>| release.map(|it| cluster.version_of(it)).unwrap_or_default();
        let new_version = rollout.map(|it| self.candidate_version(it)).unwrap_or_default();
        let old_version = version(rollout.and_then(|it| it.previous));
        let counting = |symptom: &Option<Symptom>| {
            symptom.map(|it| format!(", counting {}", it.description())).unwrap_or_default()
        };
        let failing_routes = |deployment| {
            let routes =
                self.requests().map(|it| it.routes.describe_most_failing(second(now), deployment));
            routes.unwrap_or_default()
        };
        let first_line =
            |text: &str| text::shorten(text.lines().next().unwrap_or_default(), LINE_BYTES_MAX);
        let quote = |output: &str| text::shorten(output, SERVICE_OUTPUT_BYTES_MAX);
        let failed_on =
            |node, output: &str| format!("{} failed: {}", cluster.node_name(node), quote(output));
        match evidence {
            Evidence::Process { node, output } if blame == Blame::Baseline => format!(
                "requests have failed, so {} went back to {old_version} for a comparison, and is \
                 not ready there: {}",
                cluster.node_name(*node),
                quote(output)
            ),
            Evidence::Process { node, output } => failed_on(*node, output),
            Evidence::Relapse { node, failing, updated } => {
                let state = self.describe_service(*node);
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
                text + &counting(symptom) + &failing_routes(rollout.map(|it| group.candidate(it)))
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
                cluster.node_name(*holder),
                cluster.node_name(*reference),
            ),
            Evidence::Gate { gate, server, finding } => {
                format!("the gate {gate} failed, as {server} has measured: {}", quote(finding))
            }
            Evidence::NoGateResult { gate, reason } => {
                format!("the gate {gate} has no result: {}", quote(reason))
            }
            Evidence::Outage { node } => format!(
                "{SHARED_FAILURE}, so baton keeps them in the balancer ({} is {})",
                cluster.node_name(*node),
                first_line(&self.describe_service(*node))
            ),
            Evidence::Crashes { release, count, node, output, .. } => format!(
                "{} has crashed {count} times within {} minutes, last on {} ({})",
                cluster.version_of(*release),
                CRASH_LOOP_WINDOW_SECS / 60,
                cluster.node_name(*node),
                first_line(output)
            ),
            Evidence::ErrorRise { judged, before, symptom } => {
                let version = version(rollout.map(|it| it.release));
                let change =
                    match rollout.and_then(|it| Some((it.settings.as_ref()?, it.is_restart))) {
                        Some((step, true)) => format!("the new {}", step.names),
                        Some((step, false)) => format!("{version} and the new {}", step.names),
                        None => version,
                    };
                format!("{judged} requests have failed with {change}, and {before} before")
                    + &counting(symptom)
                    + &failing_routes(None)
            }
            Evidence::ErrorRate { judged, counted_on, symptom, .. } => {
                let server = counted_on.map(|it| format!(" on {}", cluster.node_name(it)));
                format!("{judged} requests have failed{}", server.unwrap_or_default())
                    + &counting(symptom)
                    + &failing_routes(None)
            }
            Evidence::ServedRoute(route) => route.describe(&version(group.stable), None),
            Evidence::MissingRoute { route, count, status } => format!(
                "{} has answered all {count} requests for {route} with {status}, and that route \
                 had always worked. If that is meant, name it in `intended` under [ready]",
                version(group.stable)
            ),
        }
    }

    pub(crate) fn candidate_version(self, rollout: &Rollout) -> String {
        let version = self.cluster.version_of(rollout.release);
        if rollout.is_settings_only() {
            format!("{version} with the new settings")
        } else {
            version
        }
    }
}
