//! Schedules and evaluates visits, in which the node requests a service's pages as a browser would
//! (rules Visit and Reach of `docs/safety.md`).
//!
//! The old instance is visited before the drain, as a baseline. The new instance is visited before
//! it gets users, and goes through these states:
//!
//! ```text
//! Pending → Passed
//!    ╰─→ Doubted → Failed
//! ```

use core::net::IpAddr;
use core::time::Duration;
use std::collections::BTreeSet;

use super::assignment::HeldPermit;
use super::instance::Instance;
use super::output::ServiceAction;
use super::state::ServiceState;
use super::{ControllerContext, ServiceController};
use crate::releases::ReleaseManager;
use crate::service::ServiceEvent;
use baton_base::id::{PermitId, ReleaseId, RolloutId, Round};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::mutant::Mutant;
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_base::{mutant, text};
use baton_rollout::group::state::MemberState;
use baton_rollout::health::report::ServiceCondition;
use baton_rollout::legacy_text::FAILING_VISIT;
use baton_traffic::visit::comparison::{Fault, VisitComparison};
use baton_traffic::visit::{
    BASELINE_RESPONSE_TIMEOUT, BalancerSite, NEW_RESPONSE_TIMEOUT, VisitMessage, VisitReport,
    VisitRequest, VisitResponse, VisitResult, VisitRule,
};

/// Time that a cold instance gets to warm up, once its failure is known not to be shared. A release
/// without a process gets less: it does not warm up, and it has users meanwhile.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
const FILES_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Delay between two visits. It is longer while other servers share the failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const SHARED_RETRY_DELAY: Duration = Duration::from_secs(3);

/// Maximum number of reported problems of one kind, and the maximum length of each.
const PROBLEMS_MAX: usize = 3;
const PROBLEM_BYTES_MAX: usize = 300;

/// Progress of the visits to one process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum VisitState {
    /// No visit has ended.
    #[default]
    Pending,
    /// The last visit has found faults.
    Doubted { faults: Vec<Fault>, scope: FailureScope, retry_at: Instant },
    /// The process may have users since this time.
    Passed(Instant),
    /// The release has failed, for this reason.
    Failed(String),
}

/// Whether a failure is specific to this instance, or shared with other servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureScope {
    Unknown,
    Shared,
    LocalSince(Instant),
    /// No other server serves, so a new server cannot be compared, and is better than none.
    Alone,
}

#[derive(Clone, Copy, Debug)]
struct RunningVisit {
    number: u64,
    began_at: Instant,
    purpose: VisitPurpose,
}

#[derive(Clone, Copy, Debug)]
enum VisitPurpose {
    Baseline(PermitId),
    NewInstance,
    Recheck(Round),
    /// Like `Recheck`, for a comparison with a new server.
    Listing(Round),
}

/// Visits of one instance.
#[derive(Debug, Default)]
pub(super) struct InstanceVisits {
    state: VisitState,
    running: Option<RunningVisit>,
    /// Address on which the process listens, if only this machine can reach it.
    local_address: Option<IpAddr>,
    is_ipv4_only: bool,
    /// Reason why the process counts as not ready, whatever its probe says.
    unreachable_reason: Option<String>,
    /// Whether the next start is an automatic restart by the supervisor.
    has_crashed: bool,
}

/// Visits of one service.
#[derive(Debug, Default)]
pub(super) struct ServiceVisits {
    last_number: u64,
    /// Visit of the old instance under a permit.
    baseline: Option<(PermitId, VisitResult)>,
    /// Pages that failed when the leader had the instance in service visited again, with the round
    /// in which that visit began.
    recheck: Option<(Round, Vec<String>)>,
    next_recheck_at: Instant,
    warnings: Option<(RolloutId, Vec<String>)>,
    redirects_since: Option<RolloutId>,
    /// Pages that were already broken when this server was updated in the last rollout. They say
    /// nothing about another server.
    broken_on_arrival: Vec<String>,
    /// Files that the real site serves by itself, so that the instances need not have them.
    served_by_site: BTreeSet<String>,
    is_enabled: bool,
    /// Whether the last new instance got users although no visit reached a page there.
    lacks_page: bool,
}

impl InstanceVisits {
    /// Handles an event of the runtime. Returns an event that must replace it, if any.
    pub(super) fn observe(&mut self, event: &ServiceEvent) -> Option<ServiceEvent> {
        match event {
            ServiceEvent::Ending { .. } | ServiceEvent::Crashed { .. } => self.has_crashed = true,
            // A page that crashes the process must not restart the release's grace period each
            // time.
            ServiceEvent::Started { .. }
                if self.has_crashed && !matches!(self.state, VisitState::Passed(_)) =>
            {
                self.has_crashed = false;
            }
            ServiceEvent::Started { .. } | ServiceEvent::Exited { .. } | ServiceEvent::Retired => {
                *self = Self::default();
            }
            ServiceEvent::ListensLocally(address) => self.local_address = Some(*address),
            ServiceEvent::ListensOnIpv4Only => self.is_ipv4_only = true,
            ServiceEvent::Probed(Ok(())) => {
                return self
                    .unreachable_reason
                    .clone()
                    .map(|reason| ServiceEvent::Probed(Err(reason.into())));
            }
            _ => {}
        }
        None
    }

    /// Forgets a failure, because an admin wants another attempt.
    pub(super) fn clear_failure(&mut self) {
        self.unreachable_reason = None;
        if matches!(self.state, VisitState::Failed(_)) {
            self.state = VisitState::Pending;
        }
    }

    /// Returns why the release has failed on this instance.
    pub(super) fn failure(&self) -> Option<String> {
        match &self.state {
            VisitState::Failed(reason) => Some(reason.clone()),
            _ => self.unreachable_reason.clone(),
        }
    }

    pub(super) fn passed_at(&self) -> Instant {
        if let VisitState::Passed(at) = self.state { at } else { Instant::ZERO }
    }

    /// Returns the time of the next try.
    pub(super) fn next_visit_at(&self) -> Option<Instant> {
        let VisitState::Doubted { retry_at: next_visit_at, .. } = self.state else { return None };
        Some(next_visit_at)
    }

    /// Returns the step of a service that waits for this instance.
    pub(super) fn describe_step(&self) -> String {
        match &self.state {
            VisitState::Doubted { faults, .. } => {
                format!("{FAILING_VISIT} ({})", summarize(faults).join("; "))
            }
            _ => "being visited".to_owned(),
        }
    }
}

impl ServiceController {
    /// Returns the pages to request; `None` if there is no visit, for example because the service
    /// does not speak HTTP.
    fn pages(&self, release_manager: &ReleaseManager) -> Option<Vec<String>> {
        let assignment = &self.assignment;
        let release = match assignment.held_permit.as_ref() {
            Some(permit) => permit.release,
            None if assignment.is_joining => assignment.installable_release?,
            None => assignment.target?,
        };
        self.pages_of(release_manager, release)
            .filter(|_| assignment.is_joining || assignment.visit_rule != VisitRule::Off)
    }

    fn pages_of(
        &self,
        release_manager: &ReleaseManager,
        release: ReleaseId,
    ) -> Option<Vec<String>> {
        let site = self.assignment.site.as_ref();
        let ready = &release_manager.service(release)?.ready;
        ready.pages_to_visit(BalancerSite::front_page_of(site), site.is_some())
    }

    /// Returns the condition of a new server that is ready, but has not passed its visit.
    pub(super) fn joining_condition(&self) -> Option<ServiceCondition> {
        let visits = &self.active.visits;
        match &visits.state {
            _ if !self.assignment.is_joining || self.active.ready_since().is_none() => None,
            VisitState::Passed(_) => None,
            VisitState::Doubted { faults, scope: FailureScope::LocalSince(_), .. } => {
                let faults = summarize(faults).join("; ");
                Some(ServiceCondition::Unready {
                    reason: format!("{faults}, and works on another server"),
                })
            }
            VisitState::Doubted { faults, scope: FailureScope::Alone, .. } => {
                Some(ServiceCondition::Unready { reason: summarize(faults).join("; ") })
            }
            _ => Some(ServiceCondition::Moving { step: visits.describe_step() }),
        }
    }

    pub(super) fn is_ready_but_unvisited(&self) -> bool {
        self.active.ready_since().is_some()
            && !matches!(self.active.visits.state, VisitState::Passed(_))
    }

    /// Whether a page fails on this new server, which therefore gets no users.
    pub(super) fn is_held_back(&self) -> bool {
        self.assignment.is_joining
            && matches!(self.active.visits.state, VisitState::Doubted { .. })
            && !self.serves_alone()
    }

    /// Whether a new server has users despite a failing page. It stays new, so that it loses them
    /// when the others are back.
    pub(super) fn serves_alone(&self) -> bool {
        matches!(self.active.visits.state, VisitState::Doubted { scope: FailureScope::Alone, .. })
    }

    fn instance_in(&mut self, slot: Slot) -> &mut Instance {
        if slot == self.active.slot { &mut self.active } else { &mut self.spare }
    }

    /// Returns the instance that runs the release of the permit, or the first release of a new
    /// member.
    fn new_instance(&self) -> Option<&Instance> {
        let Some(held) = self.begun_permit() else {
            let is_first = self.assignment.member_state == MemberState::New
                && self.assignment.installable_release.is_some()
                && self.active.process.release() == self.assignment.installable_release;
            return is_first.then_some(&self.active);
        };
        let runs_permit_release = |instance: &&Instance| {
            instance.process.release() == Some(held.release) && !self.runs_other_settings(instance)
        };
        match self.state {
            ServiceState::Preparing { is_slot_cleared: cleared, .. } => {
                cleared.then_some(&self.spare)
            }
            ServiceState::Draining(_) | ServiceState::Stopping => None,
            _ if runs_permit_release(&&self.active) && !self.needs_restart() => Some(&self.active),
            _ => Some(&self.spare),
        }
        .filter(runs_permit_release)
    }

    /// Whether an instance must not get users yet.
    pub(super) fn awaits_visit(&self, instance: &Instance) -> bool {
        self.assignment.visit_rule == VisitRule::Decides
            && self.begun_permit().is_some()
            && !matches!(instance.visits.state, VisitState::Passed(_))
            && self.new_instance().is_some_and(|it| it.slot == instance.slot)
            && !mutant::active(Mutant::VisitIgnored)
    }

    /// Visits the instance that a permit is about to replace. Returns whether that is done, or not
    /// needed.
    pub(super) fn has_visited_old(
        &mut self,
        context: ControllerContext<'_>,
        held: &HeldPermit,
    ) -> bool {
        let is_due = self.assignment.visit_rule == VisitRule::Decides
            && self.active.ready_since().is_some()
            && self.visits.baseline.as_ref().is_none_or(|(permit, _)| *permit != held.id);
        let Some(pages) = self.pages(context.release_manager).filter(|_| is_due) else {
            return true;
        };
        self.start_visit(context.now, self.active.slot, pages, VisitPurpose::Baseline(held.id));
        false
    }

    /// Returns the status that the old instance has given its front page under this permit.
    pub(super) fn old_front_page(&self, permit: PermitId) -> Option<u16> {
        self.visits
            .baseline
            .as_ref()
            .filter(|(baseline_permit, _)| *baseline_permit == permit)?
            .1
            .front_page_status()
    }

    /// Visits a new instance that is ready, and again after a failure.
    pub(super) fn visit_new_instance(&mut self, context: ControllerContext<'_>) {
        self.visits.is_enabled = self.pages(context.release_manager).is_some();
        let Some(instance) = self.new_instance().filter(|it| it.ready_since().is_some()) else {
            return;
        };
        let is_due = match instance.visits.state {
            VisitState::Pending => true,
            VisitState::Doubted { retry_at: next_visit_at, .. } => context.now >= next_visit_at,
            VisitState::Passed(_) | VisitState::Failed(_) => false,
        };
        let (slot, has_spec) = (instance.slot, instance.spec(context.release_manager).is_some());
        match self.pages(context.release_manager) {
            Some(pages) if is_due => {
                self.start_visit(context.now, slot, pages, VisitPurpose::NewInstance)
            }
            None if is_due && has_spec => {
                self.visits.lacks_page = self.assignment.visit_rule != VisitRule::Off;
                self.instance_in(slot).visits.state = VisitState::Passed(Instant::ZERO);
            }
            _ => {}
        }
    }

    /// Starts a visit, unless one is running.
    fn start_visit(&mut self, now: Instant, slot: Slot, pages: Vec<String>, purpose: VisitPurpose) {
        let number = self.visits.last_number + 1;
        let running = &mut self.instance_in(slot).visits.running;
        if running.is_some() {
            return;
        }
        *running = Some(RunningVisit { number, began_at: now, purpose });
        self.visits.last_number = number;
        let timeout = match purpose {
            VisitPurpose::NewInstance => NEW_RESPONSE_TIMEOUT,
            VisitPurpose::Baseline(_) | VisitPurpose::Recheck(_) | VisitPurpose::Listing(_) => {
                BASELINE_RESPONSE_TIMEOUT
            }
        };
        let request = VisitRequest { number, pages, site: self.assignment.site.clone(), timeout };
        let action = self.instance_in(slot).action(ServiceAction::Visit(request));
        self.outputs.push_back(action);
    }

    pub(super) fn on_visited(
        &mut self,
        context: ControllerContext<'_>,
        slot: Slot,
        number: u64,
        result: &VisitResult,
    ) {
        let running = self.instance_in(slot).visits.running.take_if(|it| it.number == number);
        let Some(RunningVisit { began_at: began, purpose, .. }) = running else { return };
        match purpose {
            VisitPurpose::Baseline(permit) => self.visits.baseline = Some((permit, result.clone())),
            VisitPurpose::Recheck(round) => {
                let mut broken_pages = result.broken_pages();
                broken_pages.retain(|page| !self.visits.broken_on_arrival.contains(page));
                self.visits.recheck = Some((round, broken_pages));
                self.visits.next_recheck_at = context.now.after(RETRY_DELAY);
            }
            VisitPurpose::Listing(round) => {
                self.visits.recheck = Some((round, result.broken_pages()));
                self.visits.next_recheck_at = context.now.after(SHARED_RETRY_DELAY);
            }
            VisitPurpose::NewInstance if self.new_instance().is_some_and(|it| it.slot == slot) => {
                self.instance_in(slot).visits.state = self
                    .doubt_about_first_release(context, began, result)
                    .unwrap_or_else(|| self.evaluate_visit(context, slot, began, result));
            }
            VisitPurpose::NewInstance => {}
        }
    }

    /// Returns the state of a first release whose front page fails. It is visited until it works.
    fn doubt_about_first_release(
        &mut self,
        context: ControllerContext<'_>,
        began_at: Instant,
        result: &VisitResult,
    ) -> Option<VisitState> {
        let intended = &self.active.spec(context.release_manager)?.ready.intended;
        let mut result = result.clone();
        result.resources.retain(|it| {
            self.assignment.visit_rule == VisitRule::Decides && !it.is_intended(intended)
        });
        let front_page = BalancerSite::front_page_of(self.assignment.site.as_ref()).to_owned();
        self.fails_first_front_page(began_at, &result, &front_page).then(|| VisitState::Doubted {
            faults: Vec::new(),
            scope: FailureScope::Unknown,
            retry_at: context.now.after(RETRY_DELAY * 2),
        })
    }

    fn evaluate_visit(
        &mut self,
        context: ControllerContext<'_>,
        slot: Slot,
        began_at: Instant,
        result: &VisitResult,
    ) -> VisitState {
        let permit = self.begun_permit().map(|it| it.id);
        let permit = permit.filter(|_| self.assignment.visit_rule == VisitRule::Decides);
        // After a restart of the daemon, only the journal knows of the old instance.
        let front_page = BalancerSite::front_page_of(self.assignment.site.as_ref());
        let journal_baseline = self
            .journal
            .old_front_page_status
            .map(|status| VisitResult::from_front_page(front_page, VisitResponse::Status(status)));
        let baseline = self
            .visits
            .baseline
            .as_ref()
            .filter(|(baseline_permit, _)| Some(*baseline_permit) == permit);
        let baseline = permit.and(baseline.map(|(_, result)| result).or(journal_baseline.as_ref()));
        let instance = if slot == self.active.slot { &self.active } else { &self.spare };
        let configured_pages =
            instance.spec(context.release_manager).and_then(|it| it.ready.pages.as_deref());
        let has_balancer = self.assignment.is_watched;
        let comparison = VisitComparison {
            baseline,
            configured_pages: configured_pages.unwrap_or_default(),
            has_balancer,
        };
        let intended = instance.spec(context.release_manager).map(|spec| &spec.ready.intended);
        let mut filtered_result = result.clone();
        filtered_result.resources.retain(|resource| {
            !self.visits.served_by_site.contains(&resource.path)
                && !intended.is_some_and(|intended| resource.is_intended(intended))
        });
        let (faults, mut warnings) = comparison.evaluate(&filtered_result);
        if self.assignment.is_joining
            && let Some(state) =
                doubt_about_new_server(context.now, &instance.visits.state, &filtered_result)
        {
            return state;
        }
        if let Some(spec) = instance.spec(context.release_manager)
            && self.assignment.mixes_files
            && spec.assets.is_empty()
        {
            warnings.splice(
                ..0,
                comparison.renamed_file_warning(
                    result,
                    spec.container.is_some(),
                    spec.is_files_only,
                ),
            );
        }
        if faults.is_empty() {
            let warnings = summarize(&warnings);
            self.visits.warnings = self.assignment.last_rollout.map(|it| (it, warnings));
            self.visits.redirects_since = self
                .assignment
                .last_rollout
                .filter(|_| comparison.redirects_more(&filtered_result));
            self.visits.lacks_page = result.front_page_status().is_none_or(|status| status == 429);
            self.visits.broken_on_arrival = result.broken_pages();
            return VisitState::Passed(if permit.is_some() { context.now } else { Instant::ZERO });
        }
        let scope = match instance.visits.state {
            VisitState::Doubted { scope: local_scope @ FailureScope::LocalSince(_), .. } => {
                local_scope
            }
            _ if Fault::failing_pages(&faults).is_empty() => FailureScope::LocalSince(context.now),
            VisitState::Doubted { scope: blame, .. } => blame,
            _ => FailureScope::Unknown,
        };
        // With 503, a service says that it needs more time.
        let mut broken_resources =
            result.resources.iter().filter(|it| it.response.is_broken()).peekable();
        let needs_more_time = broken_resources.peek().is_some()
            && broken_resources.all(|resource| resource.response == VisitResponse::Status(503));
        let grace_period = match instance.spec(context.release_manager) {
            Some(spec) if spec.is_files_only => FILES_GRACE_PERIOD,
            Some(spec) if needs_more_time => spec.ready.deadline.max(GRACE_PERIOD),
            _ => GRACE_PERIOD,
        };
        match scope {
            FailureScope::LocalSince(since) if began_at >= since.after(grace_period) => {
                let reason = format!("{}\n{}", summarize(&faults).join("; "), result.output);
                let (reason, tried_secs) = (reason.trim_end(), context.now.since(since).as_secs());
                let reason = format!(
                    "{reason}\nbaton has tried for {tried_secs} s. If this answer is meant, name \
                     it in `intended` under [ready], or use --no-error-guard"
                );
                VisitState::Failed(text::shorten(&reason, REASON_BYTES_MAX))
            }
            FailureScope::Shared => VisitState::Doubted {
                faults,
                scope,
                retry_at: context.now.after(SHARED_RETRY_DELAY),
            },
            _ => VisitState::Doubted { faults, scope, retry_at: context.now.after(RETRY_DELAY) },
        }
    }

    pub fn on_visit_message(&mut self, context: ControllerContext<'_>, message: VisitMessage) {
        let new_slot = self.new_instance().map(|it| it.slot);
        match (message, new_slot) {
            (VisitMessage::LookAgain, _) => {
                let is_due = self.active.ready_since().is_some()
                    && context.now >= self.visits.next_recheck_at;
                if let Some(pages) = self.pages(context.release_manager).filter(|_| is_due) {
                    let purpose = VisitPurpose::Recheck(context.round);
                    self.start_visit(context.now, self.active.slot, pages, purpose);
                }
            }
            (VisitMessage::ListBrokenPages(()), _) => {
                let is_due = self.active.ready_since().is_some()
                    && context.now >= self.visits.next_recheck_at;
                let release = self.active.process.release().filter(|_| is_due);
                if let Some(pages) =
                    release.and_then(|it| self.pages_of(context.release_manager, it))
                {
                    let purpose = VisitPurpose::Listing(context.round);
                    self.start_visit(context.now, self.active.slot, pages, purpose);
                }
            }
            (
                message @ (VisitMessage::Shared | VisitMessage::Own | VisitMessage::Alone(())),
                Some(slot),
            ) => {
                if let VisitState::Doubted { scope: blame, .. } =
                    &mut self.instance_in(slot).visits.state
                {
                    *blame = match (message, *blame) {
                        (VisitMessage::Shared, _) => FailureScope::Shared,
                        (VisitMessage::Alone(()), _) => FailureScope::Alone,
                        (_, local_scope @ FailureScope::LocalSince(_)) => local_scope,
                        _ => FailureScope::LocalSince(context.now),
                    };
                }
            }
            (VisitMessage::Unreached(balancer), Some(slot)) => {
                let visits = &mut self.instance_in(slot).visits;
                let listener = (visits.local_address.map(|it| it.to_string()))
                    .or(visits.is_ipv4_only.then(|| "IPv4".to_owned()));
                visits.unreachable_reason = listener.map(|listener| {
                    format!(
                        "it listens on {listener} only, so the balancer on {} cannot reach it. \
                         In baton.toml, let it listen on ${{listen_ip}}",
                        text::shorten(&balancer, PROBLEM_BYTES_MAX)
                    )
                });
            }
            (VisitMessage::ServedBySite(files), _) => self.visits.served_by_site = files,
            (VisitMessage::RealSite(_), _) | (_, None) => {}
        }
        self.advance(context);
    }

    /// Forgets what the visits of an earlier rollout have found.
    pub(super) fn forget_visits(&mut self) {
        self.visits.broken_on_arrival.clear();
        self.visits.served_by_site.clear();
        (self.visits.recheck, self.visits.warnings) = (None, None);
    }

    pub(super) fn visit_report(&self) -> VisitReport {
        let new_visits = self.new_instance().map(|it| &it.visits);
        let (failing_pages, missing_files) = match new_visits.map(|it| &it.state) {
            Some(VisitState::Doubted { faults, .. }) => {
                (Fault::failing_pages(faults), Fault::missing_files(faults))
            }
            _ => Default::default(),
        };
        VisitReport {
            failing_pages,
            missing_files,
            is_enabled: self.visits.is_enabled,
            lacks_page: self.visits.lacks_page,
            recheck: self.visits.recheck.clone(),
            warnings: self.visits.warnings.clone().filter(|(_, warnings)| !warnings.is_empty()),
            redirects_since: self.visits.redirects_since,
            local_address: new_visits.and_then(|it| it.local_address),
            is_ipv4_only: new_visits.unwrap_or(&self.active.visits).is_ipv4_only,
            is_unreached: new_visits.is_some_and(|it| it.unreachable_reason.is_some()),
        }
    }
}

/// Returns the state of a new server with a broken page; `None` if it has none, or the other
/// servers do no better. The server never gives up, because an admin may mend it, and the release
/// is not at fault.
fn doubt_about_new_server(
    now: Instant,
    before: &VisitState,
    visit: &VisitResult,
) -> Option<VisitState> {
    let scope = match before {
        VisitState::Doubted { scope, .. } => *scope,
        _ => FailureScope::Unknown,
    };
    let broken_pages = visit.resources.iter().filter(|it| it.is_broken_page());
    let faults = Vec::from_iter(
        broken_pages.map(|it| Fault { resource: it.clone(), description: it.to_string() }),
    );
    if faults.is_empty() || scope == FailureScope::Shared {
        return None;
    }
    let delay = if scope == FailureScope::Unknown { RETRY_DELAY } else { SHARED_RETRY_DELAY };
    Some(VisitState::Doubted { faults, scope, retry_at: now.after(delay) })
}

/// Returns the first few problems, followed by a count of the rest.
fn summarize(problems: &[impl ToString]) -> Vec<String> {
    let omitted_count = problems.len().saturating_sub(PROBLEMS_MAX);
    let first_problems = problems
        .iter()
        .take(PROBLEMS_MAX)
        .map(|it| text::shorten(&it.to_string(), PROBLEM_BYTES_MAX));
    first_problems
        .chain(
            (omitted_count > 0)
                .then(|| format!("the visit has {omitted_count} more such findings")),
        )
        .collect()
}
