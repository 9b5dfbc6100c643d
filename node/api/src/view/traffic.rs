//! View of the traffic of each version in a group (requests, errors and restarts), and of the
//! verdict of the error guard, which stops a rollout whose release makes requests fail.

use core::fmt;
use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, LogIndex};
use baton_base::time::Instant;
use baton_guard::Deployment;
use baton_guard::record::{ErrorRecord, GuardResult};
use baton_guard::request_counts::RequestCount;
use baton_guard::requests::history::{RequestHistory, second};
use baton_guard::requests::symptom::Symptom;
use baton_protocol::node::Node;
use baton_rollout::group::state::Group;
use baton_rollout::health::leader::requests::BalancerEntry;
use baton_rollout::health::leader::status::GroupStatus;
use baton_rollout::rollout::state::{Rollout, RolloutPhase, RouteCoverage};
use baton_rollout::state::ClusterState;
use baton_traffic::balancer::reading::Weighting;
use baton_traffic::balancer::weight::Weight;
use serde::{Deserialize, Serialize};

use crate::command_names::with_current_names;
use crate::fix::Fix;
use crate::shell::suggest;

/// Window over which a group's recent traffic is summed.
const RECENT_WINDOW_SECONDS: u64 = 60;

/// Highest share of failed requests with which a release counts as clean.
const CLEAN_FAILURE_SHARE_MAX: f64 = 0.01;

/// Traffic of one version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VersionTraffic {
    /// Version.
    pub version: String,
    /// Part of the weights that the balancers use now, in percent; `None` if they are not read, or send to no server.
    pub weight_percent: Option<u64>,
    /// Requests; `None` if no balancer counts them.
    pub requests: Option<RequestCount>,
    /// Restarts after a crash since the last rollout began, as far as the group remembers them.
    pub restarts: u32,
    /// Requests in each step of a rollout's time. Steps without any are left out at the end.
    pub steps: Vec<RequestCount>,
}

impl fmt::Display for VersionTraffic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.version)?;
        self.weight_percent.iter().try_for_each(|it| write!(f, "weight {it} %, "))?;
        if let Some(count) = self.requests {
            write!(f, "{count} requests failed, ")?;
            if count.details.unanswered > 0 {
                write!(f, "{} unanswered, ", count.details.unanswered)?;
            }
            count
                .typical_milliseconds()
                .iter()
                .try_for_each(|it| write!(f, "typically {it} ms, "))?;
        }
        write!(f, "{} restart{}", self.restarts, if self.restarts == 1 { "" } else { "s" })
    }
}

/// Traffic during a rollout, since the present leader knows of it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RolloutTraffic {
    /// Length of a step in seconds.
    pub step_seconds: u64,
    /// Versions, the oldest first.
    pub versions: Vec<VersionTraffic>,
}

/// Judgment of a rollout by the error guard.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ErrorGuardView {
    /// Result; `None` if the guard does not watch this rollout.
    pub result: Option<GuardResult>,
    /// Result in one line.
    pub text: String,
    /// Whether hardly any request of the release has failed or gone unanswered. One that has passed may only be no worse than the last.
    pub is_clean: bool,
    /// Most important of the usual routes that the release had not served when its rollout ended.
    pub unserved_routes: Vec<String>,
    /// Lines on what the requests have not shown.
    pub remarks: Vec<String>,
}

type NamedGroup<'a> = (&'a GroupName, &'a Group);

/// Returns the traffic of a group in the last minute. Only the leader knows it.
pub(super) fn recent_traffic(
    node: &Node,
    now: Instant,
    (name, group): NamedGroup<'_>,
) -> Vec<VersionTraffic> {
    let Some(status) = node.group_status(now, name) else { return Vec::new() };
    let start_second = second(now).saturating_sub(RECENT_WINDOW_SECONDS);
    let totals = status.requests().into_iter().flat_map(|it| it.totals(start_second));
    let counts = totals
        .filter(|(_, count)| count.total() + count.details.unanswered > 0)
        .map(|((_, deployment), count)| (deployment, vec![count]));
    let trial = group.rollouts.last().filter(|it| it.phase != RolloutPhase::Done);
    let versions = traffic_by_version(status, trial, counts).into_iter();
    versions.map(|traffic| VersionTraffic { steps: Vec::new(), ..traffic }).collect()
}

/// Returns the traffic during a group's last rollout. Only a leader that has seen the rollout knows
/// it.
pub(super) fn last_rollout_traffic(
    node: &Node,
    now: Instant,
    (name, group): NamedGroup<'_>,
) -> Option<RolloutTraffic> {
    let status = node.group_status(now, name)?;
    let timeline = match status.requests() {
        Some(history) => Some(&history.timeline).filter(|it| it.rollout == group.last_rollout())?,
        None => &Default::default(),
    };
    let (trial, counts) = (group.rollouts.last(), timeline.deployments.clone());
    let versions = traffic_by_version(status, trial, counts);
    Some(RolloutTraffic { step_seconds: timeline.step_seconds, versions })
}

/// Sums the requests of each release. If `trial` changes only settings, its candidate stands apart.
fn traffic_by_version(
    status @ GroupStatus { cluster, group, .. }: GroupStatus<'_>,
    trial: Option<&Rollout>,
    requests: impl IntoIterator<Item = (Deployment, Vec<RequestCount>)>,
) -> Vec<VersionTraffic> {
    let new_settings = trial.filter(|it| it.is_settings_only()).map(|it| group.candidate(it));
    let row_of = |deployment: Deployment| (deployment.release, Some(deployment) == new_settings);
    let mut counts: BTreeMap<_, Vec<RequestCount>> = BTreeMap::new();
    for (deployment, steps) in requests {
        let sums = counts.entry(row_of(deployment)).or_default();
        sums.resize(sums.len().max(steps.len()), RequestCount::default());
        sums.iter_mut().zip(steps).for_each(|(sum, step)| *sum += step);
    }
    let mut weights: BTreeMap<_, u64> = BTreeMap::new();
    for BalancerEntry { server, deployment, .. } in
        status.all_balancer_entries().filter(|it| it.server.gets_requests)
    {
        let weight = match server.weighting {
            Weighting::Exact(weight) => weight.0.into(),
            Weighting::Scaled { configured } => configured,
            Weighting::Ignored { .. } => Weight::FULL.0.into(),
        };
        *weights.entry(deployment.map(row_of)).or_default() += u64::from(weight);
    }
    let total_weight: u64 = weights.values().sum();
    let running = group.members.values().filter_map(|it| Some((it.running?, false)));
    let rows = weights.keys().flatten().chain(counts.keys()).copied().chain(running).collect_set();
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|(release, _)| cluster.releases().get(release).map(|it| it.header.sequence));
    let rollout_start_index = group.last_rollout().map_or(LogIndex::default(), |it| it.0);
    let view = |row @ (release, has_new_settings)| {
        let steps = counts.get(&row).cloned().unwrap_or_default();
        let suffix = if has_new_settings { " with new settings" } else { "" };
        VersionTraffic {
            version: cluster.version_of(release) + suffix,
            weight_percent: (100 * weights.get(&Some(row)).unwrap_or(&0) + total_weight / 2)
                .checked_div(total_weight),
            requests: status.requests().map(|_| steps.iter().copied().sum()),
            restarts: group
                .health
                .crashes_of(release, rollout_start_index)
                .filter(|_| !has_new_settings)
                .map(|it| it.report.count)
                .fold(0, u32::saturating_add),
            steps,
        }
    };
    rows.into_iter().map(view).collect()
}

/// Returns why baton would not notice failed requests in a group. `are_requests_counted` says
/// whether a balancer counts them.
///
/// Scripts compare these strings in the JSON output, so they must not change. They are reworded
/// only for display.
pub(super) fn blind_spot(group: &Group, are_requests_counted: bool) -> Option<&'static str> {
    let reasons = [
        (group.watchers.is_empty(), "no node reads its balancer"),
        (!group.document.policy.error_guard, "its error guard is off"),
        (!are_requests_counted, "its balancer counts no HTTP answers"),
    ];
    reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

/// Returns the error guard's verdict on a rollout. `None` for a restart or a rollback.
pub(super) fn error_guard(
    node: &Node,
    now: Instant,
    group: &Group,
    rollout: &Rollout,
) -> Option<ErrorGuardView> {
    // The replicated log has the counts as of the last decision. The leader replaces them with its
    // newer ones.
    let (cluster, mut record) = (node.cluster(), rollout.observations.error_record);
    if let Some(status) = node.group_status(now, &rollout.group)
        && let Some(RequestHistory { timeline, .. }) = status.requests()
        && timeline.rollout == Some(rollout.id)
        && let Some((record, baseline)) = record.as_mut().zip(status.baseline(rollout))
        && let requests = timeline.total(group.candidate(rollout))
        && requests.total() >= record.release.total()
    {
        (record.release, record.previous_release) = (requests, timeline.total(baseline));
    }
    let not_judged = |reason: &str| format!("errors not judged: {reason}");
    let has_not_failed = |it: &ErrorRecord| it.result != GuardResult::Failed;
    if let Some((ErrorRecord { release, .. }, uncounted_reason)) =
        record.filter(has_not_failed).zip(rollout.observations.request_hiding_config_line.as_ref())
    {
        let text = not_judged(&format!(
            "{uncounted_reason}. Of the counted requests, {release} failed. For the edit that helps: {}",
            suggest(Fix::doctor())
        ));
        return Some(ErrorGuardView {
            result: Some(GuardResult::Uncounted),
            text,
            ..ErrorGuardView::default()
        });
    }
    let symptom = Symptom::Unanswered;
    let unanswered_count = record.map_or(0, |record| record.release.details.unanswered);
    let record_with_unanswered = record.map(|record| ErrorRecord {
        before_rollout: symptom.as_failures(record.before_rollout),
        previous_release: symptom.as_failures(record.previous_release),
        release: symptom.as_failures(record.release),
        ..record
    });
    let has_routes =
        matches!(rollout.observations.route_coverage, Some(RouteCoverage::Routes { .. }));
    // HAProxy counts every long poll as unanswered, so such requests count as failures only where
    // routes are known.
    let mut text = match if has_routes { record_with_unanswered } else { record } {
        Some(ErrorRecord { result: GuardResult::TooFewRequests, release, .. }) => {
            match release.failed {
                0 if release.total() == 0 => not_judged("no requests"),
                0 if release.total() == 1 => not_judged("only 1 request"),
                0 => not_judged(&format!("only {} requests", release.total())),
                failed => not_judged(&format!(
                    "only {} requests, of which {failed} failed",
                    release.total()
                )),
            }
        }
        Some(ErrorRecord {
            result: GuardResult::Passed | GuardResult::Failed,
            release,
            previous_release: previous,
            before_rollout: before,
        }) => {
            let (new_label, old_label) = if rollout.is_settings_only() {
                ("the new settings".to_owned(), "the old ones".to_owned())
            } else {
                (cluster.version_of(rollout.release), cluster.version_of(rollout.previous?))
            };
            let baseline_text = match previous.total() {
                0 => format!("{before} with {old_label} before the rollout"),
                _ => format!("{previous} with {old_label}, during the rollout"),
            };
            format!("failed requests: {release} with {new_label}, {baseline_text}")
        }
        _ if rollout.is_restart || group.is_rollback(rollout) => return None,
        // Plain files answer no requests.
        _ if cluster.is_plain(rollout.release) => return None,
        _ if rollout.skips_error_guard => not_judged("--no-error-guard"),
        _ if rollout.previous.is_none() => not_judged("no earlier release to compare with"),
        _ => not_judged(&format!(
            "in {}, {}",
            rollout.group,
            with_current_names(blind_spot(group, record.is_none())?)
        )),
    };
    let is_clean = record.is_some_and(|record| {
        Symptom::Unanswered.as_failures(record.release).failure_rate() <= CLEAN_FAILURE_SHARE_MAX
    });
    if unanswered_count > 0 {
        text += &format!(
            "; {unanswered_count} with the release {}",
            if has_routes {
                "got no answer before their clients left"
            } else {
                "waited long for an answer"
            }
        );
    }
    let mut view = ErrorGuardView {
        result: record.map(|it| it.result),
        text,
        is_clean,
        ..ErrorGuardView::default()
    };
    view.remarks.extend(release_warnings(cluster, rollout, record));
    view.add_coverage(rollout.observations.route_coverage.as_ref());
    if rollout.observations.route_coverage == Some(RouteCoverage::NoRoutes)
        && !cluster.intended_responses(rollout.release).0.is_empty()
    {
        view.remarks.push("warning: HAProxy counts only classes of statuses. So `intended = [503]` hides every 5xx, and an entry with a path holds only for visits".to_owned());
    }
    Some(view)
}

/// Describes what the requests show, and what does not stop a rollout.
fn release_warnings(
    cluster: &ClusterState,
    rollout: &Rollout,
    record: Option<ErrorRecord>,
) -> Vec<String> {
    let (version, observed) = (cluster.version_of(rollout.release), &rollout.observations);
    let broken_previous = || {
        Some(format!(
            "warning: {} has failed {} requests since {}, so a rollback would not work",
            cluster.version_of(rollout.previous?),
            observed.broken_previous?,
            rollout.describe_begun_tasks()?
        ))
    };
    let missing_routes = (!observed.missing_routes.is_empty()).then(|| {
        format!(
            "warning: {version} answers only 404 or 405 for {}, which had always worked",
            observed.missing_routes.join(", ")
        )
    });
    let slowdown = record.and_then(ErrorRecord::slowdown).map(|(before, after)| {
        format!(
            "warning: a typical answer takes {after} ms with {version}, and took {before} ms before"
        )
    });
    [broken_previous(), missing_routes, slowdown].into_iter().flatten().collect()
}

impl ErrorGuardView {
    fn add_coverage(&mut self, coverage: Option<&RouteCoverage>) {
        match coverage {
            Some(RouteCoverage::NoRoutes) if self.result == Some(GuardResult::Passed) => {
                self.remarks.push(
                    "baton sees no routes behind HAProxy, so one broken page among many can pass"
                        .to_owned(),
                );
            }
            Some(RouteCoverage::Routes {
                unserved,
                more_unserved: more,
                stalled_requests: stalled,
            }) => {
                self.remarks.extend((*stalled > 0).then(|| {
                    format!(
                        "warning: {stalled} requests still wait for an answer, far more than before"
                    )
                }));
                let more_text =
                    if *more > 0 { format!(", and {more} more") } else { String::new() };
                self.remarks.extend((!unserved.is_empty()).then(|| format!("usual routes not served yet: {}{more_text}. If one fails, baton reports a problem", unserved.join(", "))));
                self.unserved_routes.clone_from(unserved);
            }
            _ => {}
        }
    }
}
