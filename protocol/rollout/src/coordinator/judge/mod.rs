//! Judgment of one group's rollout: a verdict, and the permits that follow from it.
//!
//! * `rolling`, `canary`, `blue_green`: the strategies, each a function from the rollout and its evidence to a decision
//! * `progress`: state that is kept from one judgment to the next; `starts`: how long servers take to get ready;
//!   `pace`: how long the rest will take
//! * `budget`: whether the caps let one more member go; `blocker`: why a rollout does not move
//! * `tasks`: which server runs the next task of the release; `assets`: whether all servers have its static files
//! * `error_guard`: whether the release fails its users; `guard_words`: what it says; `control`: an old server to compare with;
//!   `shared_failure`, `visit`: whether something else does; `way_back`: the rollback
//! * `failure`: whether the release has failed, so that the rollout turns back or pauses; `gates`: whether it may go on to the
//!   next stage

mod assets;
mod blocker;
mod blue_green;
mod budget;
mod canary;
mod control;
mod error_guard;
mod failure;
mod gates;
mod guard_words;
mod pace;
mod progress;
mod rolling;
mod shared_failure;
mod starts;
mod tasks;
#[cfg(test)]
mod tests;
mod visit;
mod way_back;

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use crate::agent::report::{Condition, Report, ServiceReport};
use crate::coordinator::evidence::Evidence;
use crate::coordinator::maintenance::silent_voters;
use crate::fleet::Fleet;
use crate::fleet::command::{Decision, Direction, Verdict};
use crate::fleet::findings::Findings;
use crate::fleet::group::{Group, Standing};
use crate::fleet::health::log_of;
use crate::fleet::permit::{Permit, PermitKind};
use crate::fleet::policy::Strategy;
use crate::fleet::rollout::{HoldReason, Rollout, RolloutPhase};
use crate::fleet::settings::newcomers::Lack;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_base::level::Level;
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::time::Instant;
use baton_spec::task::TaskTime;

use budget::DisruptionBudget;
use progress::Mark;
pub use progress::RolloutProgress;
use starts::Start;

/// Maximum bytes of a service's own output in a reason, which also contains other text.
const WORDS_BYTES_MAX: usize = REASON_BYTES_MAX - 500;

/// Inputs of one judgment.
#[derive(Clone, Copy, Debug)]
pub struct RolloutEvaluation<'a> {
    /// Current time.
    pub now: Instant,
    /// Replicated state.
    pub fleet: &'a Fleet,
    /// Reports of the members.
    pub evidence: &'a Evidence,
    /// Name of the group.
    pub name: &'a GroupName,
    /// Group whose rollout is judged.
    pub group: &'a Group,
    /// Rollout in progress on the group.
    pub rollout: &'a Rollout,
}

impl<'a> RolloutEvaluation<'a> {
    /// Returns the decision that is due now, if any.
    pub fn judge(self, progress: &mut RolloutProgress) -> Option<Decision> {
        let mut decision = self.decide(progress)?;
        if let Some(Verdict::Block { hold, .. } | Verdict::Pause { hold, .. }) =
            &mut decision.verdict
        {
            hold.take_if(|_| self.fleet.level() < Level::SIXTH);
        }
        Some(decision)
    }

    fn decide(self, progress: &mut RolloutProgress) -> Option<Decision> {
        progress.start(self.now, self.rollout);
        progress.pace.follow(self.now, &self.permits().map(|permit| permit.id).collect_set());
        if !self.rollout.may_start() {
            return self.after_recovery().or_else(|| self.during_approval(progress));
        }
        if self.is_interrupted() {
            return self.sit_out(progress);
        }
        self.compare_requests(progress);
        let decision =
            if self.rollout.is_back() { self.back(progress) } else { self.forward(progress) }?;
        Some(Decision { findings: self.findings(progress, decision.verdict.as_ref()), ..decision })
    }

    /// Judges a release whose next stage awaits an approval. That can take a night, in which the release has users.
    fn during_approval(self, progress: &mut RolloutProgress) -> Option<Decision> {
        let is_shared = self.evidence.outage(self.name).is_some_and(|it| it.is_recent(self.now));
        if !self.rollout.awaits_approval() || is_shared || self.fleet.level() < Level::FOURTH {
            return None;
        }
        self.compare_requests(progress);
        let verdict = self.suffering(progress).or_else(|| self.too_many_errors(progress))?;
        let decision = self.condemn(progress, verdict)?;
        Some(Decision { findings: self.findings(progress, decision.verdict.as_ref()), ..decision })
    }

    /// Returns the decision against a release, unless its failure may be about to turn out as shared.
    fn condemn(self, progress: &mut RolloutProgress, verdict: Verdict) -> Option<Decision> {
        (!self.is_failure_spreading() || progress.has_hesitated(self.now))
            .then(|| self.verdict(verdict))
    }

    /// Returns the findings that go into the log with a decision.
    fn findings(self, progress: &RolloutProgress, verdict: Option<&Verdict>) -> Findings {
        if self.fleet.level() < Level::FOURTH {
            return Findings::default();
        }
        let ends = matches!(verdict, Some(Verdict::Done | Verdict::RolledBack));
        let behind = self.rollout.target().filter(|_| ends).map(|it| {
            self.fleet.behind(self.group, it).chain(self.absent_without(it)).collect_set()
        });
        Findings {
            // A comparison is no verdict yet.
            errors: progress.guard.record.filter(|_| !matches!(verdict, Some(Verdict::Compare(_)))),
            front_page: self
                .evidence
                .site_trial(self.name)
                .and_then(|trial| trial.results.front_page())
                .or(self.rollout.findings.front_page),
            coverage: (verdict == Some(&Verdict::Done)).then(|| self.coverage(progress)).flatten(),
            has_failed: matches!(verdict, Some(Verdict::Pause { hold, .. }) if *hold != Some(HoldReason::Approval))
                || self.shares_page(),
            left_behind: behind.unwrap_or_default(),
            switches_files: verdict == Some(&Verdict::Done)
                && (self.keeps_files() || self.all_switch_to(self.rollout.release)),
            uncounted: self
                .evidence
                .uncounted(self.now, self.fleet, (self.name, self.group))
                .filter(|_| self.fleet.level() >= Level::FIFTH),
            redirects_are_meant: self.redirects_are_meant(),
            site: self.evidence.site(self.name, self.group),
        }
    }

    /// Returns the absent members that do not have `release`.
    fn absent_without(self, release: ReleaseId) -> impl Iterator<Item = NodeId> + 'a {
        let running = move |node: &NodeId| self.group.members.get(node).and_then(|it| it.running);
        self.group.absent().filter(move |node| running(node) != Some(release))
    }

    /// Whether the rollout has the files that are in service already. It can then end before any server has heard of it.
    fn keeps_files(self) -> bool {
        self.group.switches_files && self.group.stable == Some(self.rollout.release)
    }

    /// Whether all servers that report go to `release` by a switch of files, and there is one.
    fn all_switch_to(self, release: ReleaseId) -> bool {
        let mut services = self.group.counted().filter_map(|node| self.service(node)).peekable();
        services.peek().is_some() && services.all(|it| it.files.switches_to == Some(release))
    }

    /// Whether the reports cannot tell if the release is one of files: a new leader has none yet, or a server has arrived since its last.
    fn lacks_last_reports(self) -> bool {
        let release = Some(self.rollout.release);
        let mut services = self.group.counted().filter_map(|node| self.service(node)).peekable();
        services.peek().is_none() && self.group.counted().next().is_some()
            || services.any(|it| it.release != release && it.files.switches_to != release)
    }

    /// Names the place that tells why the release fails.
    fn log(self) -> String {
        let mut services = self.group.present().filter_map(|node| self.service(node));
        log_of(self.name, services.any(|it| it.files.has_no_process))
    }

    /// Returns the rest of the present soak, if the rollout soaks.
    pub fn soak_left(self, progress: &RolloutProgress) -> Option<Duration> {
        let since = progress.soaks_since(self.rollout.stage)?;
        let left = self.group.policy.soak.checked_sub(self.now.since(since));
        left.filter(|_| self.rollout.phase == RolloutPhase::Forward)
    }

    /// Estimates the time until the end of the rollout, without that of gates, tasks and people.
    pub fn time_left(self, progress: &RolloutProgress) -> Option<Duration> {
        // A server that is down or slow makes any estimate wrong.
        let is_stalled = self.permits().next().is_none() && self.soak_left(progress).is_none();
        if !self.rollout.may_start() || self.is_blocked() || is_stalled {
            return None;
        }
        let behind = self.awaited(self.rollout.target()?).into_iter();
        let behind = behind.filter(|node| !self.group.is_prepared(*node)).count();
        let servers = progress.pace.time_for(
            self.now,
            behind,
            self.fleet.allowance(self.group, true).ok()?.limit(),
        )?;
        let policy = &self.group.policy;
        let soaks = policy.stages.len().saturating_sub(self.rollout.stage + 1);
        let soaks = if self.rollout.is_back() { 0 } else { u32::try_from(soaks).ok()? };
        let soaked = progress.soaks_since(self.rollout.stage).map(|since| self.now.since(since));
        let soaked = soaked.unwrap_or_default().min(policy.soak);
        Some(servers.saturating_add(policy.soak.saturating_mul(soaks).saturating_sub(soaked)))
    }

    fn forward(self, progress: &mut RolloutProgress) -> Option<Decision> {
        progress
            .starts
            .follow(self.now, self.permits().map(|permit| permit.node), |it| self.start(it));
        if let Some(verdict) = self.shared_page() {
            return Some(self.verdict(verdict));
        }
        if self.shares_page() {
            progress.go_on_waiting(self.now);
            return None;
        }
        if let Some(verdict) = self
            .failed_control()
            .or_else(|| self.failure(progress))
            .or_else(|| self.too_many_errors(progress))
        {
            return self.condemn(progress, verdict);
        }
        if progress.guard.holds() && !self.rollout.promoted {
            progress.go_on_waiting(self.now);
            return self.return_one(progress);
        }
        let target = self.rollout.release;
        let behind = self.awaited(target);
        let found = self.found(&behind, target);
        if !found.is_empty() && !self.awaits_task(TaskTime::Before) {
            return Some(Decision { found_on_target: found, ..self.decision() });
        }
        // A rollout stays blue-green or not, whatever becomes of the policy.
        match self.group.policy.strategy {
            _ if self.rollout.switch.is_some() => self.blue_green(progress, &behind),
            Strategy::Rolling | Strategy::BlueGreen => self.rolling(progress, &behind),
            Strategy::Canary => self.canary(progress, &behind),
        }
    }

    /// Returns the progress of `node` with the release. Nothing starts there before its permit has begun.
    ///
    /// A server that a person has removed says nothing more about the release. Only its permit still counts.
    fn start(self, node: NodeId) -> Start {
        if self.fleet.removed().contains_key(&node) || self.group.is_absent(node) {
            return Start::Left;
        }
        let release = self.rollout.release;
        let Some(permit) = self.permits().find(|permit| permit.node == node) else {
            let member = self.group.members.get(&node);
            let arrived = member.is_some_and(|it| it.prepared || it.running == Some(release));
            return if arrived { Start::Ready } else { Start::Left };
        };
        let service = self.service(node);
        match service.filter(|_| permit.has_begun()).and_then(|it| it.condition_on(release)) {
            None => Start::Unknown,
            // The release is not to blame if the balancer does not send, for example because a person has taken it out.
            Some(Condition::Available | Condition::Settling | Condition::AwaitsBalancer) => {
                Start::Ready
            }
            Some(_)
                if service.is_some_and(|it| it.spare.is_some() && it.release == Some(release)) =>
            {
                Start::Ready
            }
            Some(_) => Start::Starting,
        }
    }

    fn newcomers(self) -> impl Iterator<Item = NodeId> + 'a {
        let new = self.group.members.iter().filter(|(_, it)| it.standing == Standing::New);
        new.map(|(node, _)| *node).filter(move |node| {
            let may_start =
                self.fleet.lack(self.group, *node).is_none_or(|lack| lack == Lack::Comparison);
            may_start
                && !self.fleet.is_shut_out(self.name, *node)
                && !self.fleet.is_left_out(self.name, *node)
        })
    }

    /// Whether new members are still working on their first proof. One that has never reported is not waited for.
    fn awaits_newcomers(self, progress: &mut RolloutProgress) -> bool {
        let early = progress.is_early(self.now);
        let mut gone = self.gone();
        if self.fleet.level() >= Level::FOURTH && self.newcomers().next().is_some() {
            gone.extend(self.evidence.missing(self.now, self.fleet, (self.name, self.group)));
        }
        self.newcomers()
            .filter(|node| !gone.contains(node))
            .any(|node| early || self.evidence.last_report(node).is_some())
    }

    /// Advances the stage once all that has arrived has served for the soak time without a break, and the gates have passed.
    fn soak(self, progress: &mut RolloutProgress, behind: &BTreeSet<NodeId>) -> Option<Decision> {
        if let Some(verdict) = self.failed_gate() {
            return Some(self.verdict(verdict));
        }
        // A server in maintenance says nothing about the release.
        let arrived = self.group.counted().filter(|node| !behind.contains(node));
        let arrived = arrived.filter(|node| self.fleet.permit_in(self.name, *node).is_none());
        let release = self.rollout.release;
        let serves = |node| self.evidence.serves(self.now, self.fleet, self.name, node, release);
        let mut arrived = arrived.peekable();
        if arrived.peek().is_none() || !arrived.all(serves) {
            progress.stop_soaking();
            return self.with_block(progress, behind, self.decision());
        }
        self.after_soak(progress, Verdict::Advance)
    }

    /// Returns the verdict `next` once the soak is over and the gates have passed, or a person has ordered it.
    fn after_soak(self, progress: &mut RolloutProgress, next: Verdict) -> Option<Decision> {
        if self.is_blocked() {
            return Some(self.verdict(Verdict::Unblock));
        }
        if self.rollout.promoted || self.rollout.approved {
            return Some(self.verdict(next));
        }
        let is_over = progress.soaked(self.now, self.rollout.stage, self.group.policy.soak);
        let verdict = if is_over { self.gates(progress, next) } else { None };
        verdict.map(|verdict| self.verdict(verdict))
    }

    /// Watches a rollout whose servers have all arrived, runs its last tasks, and then completes it. The tasks come after the
    /// watch, as they may remove what the previous release needs.
    fn finish(self, progress: &mut RolloutProgress) -> Option<Decision> {
        if self.out_of_reach().is_some() {
            return self.with_block(progress, &BTreeSet::new(), self.decision());
        }
        progress.arrived_at.get_or_insert(self.now);
        if self.watch_left(progress).is_some()
            || self.awaits_real_site()
            || self.is_relapsing()
            || self.lacks_last_reports() && progress.awaits_last_reports(self.now)
        {
            progress.go_on_waiting(self.now);
            return self.is_blocked().then(|| self.verdict(Verdict::Unblock));
        }
        match self.awaits_task(TaskTime::After) {
            true => self.with_block(progress, &BTreeSet::new(), self.run_task()),
            false => Some(self.verdict(Verdict::Done)),
        }
    }

    fn is_blocked(self) -> bool {
        matches!(self.rollout.phase, RolloutPhase::Blocked { .. })
    }

    /// Returns members that run the target although the log does not know it yet, such as one that an operator brought
    /// back.
    fn found(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> BTreeSet<NodeId> {
        if self.rollout.renews() {
            return BTreeSet::new(); // they ran it before, too
        }
        let holders = self.holders();
        let serves = |node: &&NodeId| {
            let settings = self.fleet.wanted_settings(self.name, **node).of(target);
            !holders.contains(node)
                && self.service(**node).is_some_and(|it| it.settings.revision == settings)
                && self.evidence.serves(self.now, self.fleet, self.name, **node, target)
        };
        behind.iter().filter(serves).copied().collect_set()
    }

    /// Grants permits to as many of `behind` as the caps and `wanted` allow. Those that serve nobody or are unavailable
    /// go first, as repairing them takes nothing away.
    fn grants(self, behind: &BTreeSet<NodeId>, target: ReleaseId, wanted: usize) -> Decision {
        let mut decision = self.decision();
        if self.awaited_upgrade().is_some() {
            return decision;
        }
        let wanted = wanted.min(self.repairs_max(target));
        let mut budget = DisruptionBudget::around(self.now, self.fleet, self.evidence, self.name);
        let candidates = self.candidates(behind, target);
        let Some((first, _)) = candidates.first() else { return decision };
        let in_turn = self.fleet.in_turn(self.group, behind, &self.holders(), *first);
        for (node, kind) in candidates {
            if decision.grants.len() >= wanted {
                break;
            }
            let has_users = !self.evidence.serves_nobody(self.now, self.fleet, self.name, node);
            if has_users && !in_turn.contains(&node) || !budget.admits(node, kind) {
                continue;
            }
            if kind == PermitKind::Restart {
                let unavailable = budget.unavailable_beside(node);
                let owned = unavailable.map(|(name, nodes)| (name.clone(), nodes.collect_set()));
                decision.unavailable.extend(owned);
            }
            budget.take(node);
            decision.grants.insert(node, kind);
        }
        decision
    }

    /// Returns a server whose upgrade of baton must end first. The way back to an earlier release waits for none, because users
    /// may suffer meanwhile, and an interrupted upgrade lasts until a person ends it. The upgrade still counts under the cap.
    fn awaited_upgrade(self) -> Option<NodeId> {
        let returns = self.group.direction_to(self.rollout.release) == Direction::Back;
        self.fleet.upgrading(self.group).filter(|_| !returns && !self.rollout.is_back())
    }

    /// Returns the nodes that hold a permit that counts in this group.
    fn holders(self) -> BTreeSet<NodeId> {
        self.fleet.permits_in(self.name).map(|permit| permit.node).collect_set()
    }

    /// Returns members of `behind` that could go now, the most urgent first. A server that a balancer could not follow is
    /// left out, as its permit could never close, and so is one whose service a person has stopped.
    fn candidates(self, behind: &BTreeSet<NodeId>, target: ReleaseId) -> Vec<(NodeId, PermitKind)> {
        let holders = self.holders();
        let ready = behind.iter().copied().filter(|node| !holders.contains(node)).filter(|node| {
            let report = self.evidence.fresh(self.now, self.fleet, *node);
            let is_off = |it: &ServiceReport| matches!(it.condition, Condition::SwitchedOff { .. });
            let may_move = |report: &Report| {
                report.staged.contains(&target)
                    && !report.services.get(self.name).is_some_and(is_off)
            };
            report.is_some_and(may_move)
                && !self.evidence.is_double(self.now, *node)
                && self.evidence.balancer_obstacle(self.now, self.fleet, self.name, *node).is_none()
        });
        // The first server goes alone, and its permit closes only once the balancer sends to it.
        let is_held_out =
            |node: &NodeId| self.evidence.is_held_out(self.now, self.fleet, self.name, *node);
        let needs_another = self.group.awaits_first_proof() && !behind.iter().all(is_held_out);
        let ready = ready.filter(|node| !(needs_another && is_held_out(node)));
        let (mut idle, mut kept, mut ill, mut well) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for node in ready {
            let switches = self.evidence.switches_to(self.now, self.fleet, self.name, node, target);
            let kind = if switches { PermitKind::Repair } else { PermitKind::Restart };
            if self.evidence.serves_nobody(self.now, self.fleet, self.name, node) {
                idle.push((node, PermitKind::Repair));
            } else if self.evidence.is_repairable(self.now, self.fleet, self.name, node) {
                kept.push((node, PermitKind::Repair));
            } else if self.evidence.is_available(self.now, self.fleet, self.name, node) {
                well.push((node, kind));
            } else {
                ill.push((node, kind));
            }
        }
        // Canaries of an aborted rollout are replaced first. Otherwise no server might be left on the stable release.
        if let Some(stage) = self.group.canary_stage() {
            let running = |node: &NodeId| self.group.members.get(node).and_then(|it| it.running);
            well.sort_by_key(|(node, _)| running(node) == Some(stage.stable));
        }
        [idle, kept, ill, well].concat()
    }

    /// Blocks a rollout in which nothing moves, and unblocks it when that is over.
    fn with_block(
        self,
        progress: &mut RolloutProgress,
        behind: &BTreeSet<NodeId>,
        grants: Decision,
    ) -> Option<Decision> {
        let newest = self.permits().map(|permit| permit.id).max();
        let fetched = if newest.is_none() { self.fetched(behind) } else { 0 };
        let mark = Mark {
            stage: self.rollout.stage,
            switch: self.rollout.switch,
            newest,
            behind: behind.len(),
            fetched,
        };
        let moved = progress.moved(self.now, mark);
        if !grants.grants.is_empty() || grants.task.is_some() {
            let verdict = self.is_blocked().then_some(Verdict::Unblock);
            return Some(Decision { verdict, ..grants });
        }
        if moved {
            return self.is_blocked().then(|| self.verdict(Verdict::Unblock));
        }
        let target = self.rollout.target();
        if target.is_some_and(|it| self.busy_disks(behind, it).next().is_some()) {
            progress.disk_works(self.now);
        }
        // A balancer needs a moment to follow a holder that has just got ready.
        if !self.is_blocked() && self.is_holder_moving() {
            progress.go_on_waiting(self.now);
        }
        if !progress.is_stuck(self.now) {
            return None;
        }
        let target = target?;
        let Some(reason) = self.blocker(behind, target) else {
            progress.go_on_waiting(self.now);
            return self.is_blocked().then(|| self.verdict(Verdict::Unblock));
        };
        match &self.rollout.phase {
            RolloutPhase::Blocked { reason: said, .. } if *said == reason => None,
            _ if progress.may_tell(self.now, self.is_blocked()) => {
                Some(self.verdict(HoldReason::Other.block(reason)))
            }
            _ => None,
        }
    }

    /// Returns how much of the target `behind` and the new members have, in thousandths of one server's copy. A server that is there twice
    /// is left out: its two copies answer in turns, which would look like progress forever.
    fn fetched(self, behind: &BTreeSet<NodeId>) -> u64 {
        let Some(target) = self.rollout.target() else { return 0 };
        let awaited = behind.iter().copied().chain(self.newcomers()).collect_set();
        let once = awaited.into_iter().filter(|node| !self.evidence.is_double(self.now, *node));
        let reports = self.evidence.fresh_of(self.now, self.fleet, once);
        let shares = reports.filter_map(|(_, report)| match report? {
            report if report.staged.contains(&target) => Some(1_000),
            report => report.fetching.get(&target).copied().map(u64::from),
        });
        shares.sum()
    }

    fn service(self, node: NodeId) -> Option<&'a ServiceReport> {
        self.evidence.service(self.now, self.fleet, self.name, node)
    }

    fn is_silent(self, node: NodeId) -> bool {
        self.evidence.fresh(self.now, self.fleet, node).is_none()
    }

    fn called(self, node: NodeId) -> String {
        self.fleet.called(node)
    }

    fn permits(self) -> impl Iterator<Item = &'a Permit> {
        self.fleet.awaited_permits(self.group, self.rollout.id)
    }

    fn verdict(self, verdict: Verdict) -> Decision {
        Decision { verdict: Some(verdict), ..self.decision() }
    }

    /// Returns an empty decision.
    fn decision(self) -> Decision {
        Decision {
            rollout: self.rollout.id,
            expected: self.group.generation,
            verdict: None,
            judged_at: self.fleet.applied(),
            unavailable: BTreeMap::new(),
            found_on_target: BTreeSet::new(),
            grants: BTreeMap::new(),
            task: None,
            findings: Findings::default(),
        }
    }
}

/// Whether the evidence still allows a granted permit to begin. For a repair, the service must still serve nobody, or only switch files.
/// Otherwise all that is unavailable by now must be within the cap, and for maintenance also within that of the voters.
pub fn evidence_allows(now: Instant, fleet: &Fleet, evidence: &Evidence, permit: &Permit) -> bool {
    if let Some(step) = permit.step().filter(|step| step.kind == PermitKind::Repair) {
        return evidence.is_repairable(now, fleet, &step.group, permit.node)
            || evidence.switches_to(now, fleet, &step.group, permit.node, step.release);
    }
    if permit.task().is_some() {
        return true; // the service goes on
    }
    // If the cap has fallen below the open permits, these begin one after the other, the oldest first. Otherwise all of
    // them would wait for each other forever.
    let later = |it: &&Permit| !it.has_begun() && it.id > permit.id;
    let holders = |permits: &mut dyn Iterator<Item = &Permit>| -> BTreeSet<_> {
        permits.filter(later).map(|it| it.node).collect_set()
    };
    if permit.maintenance().is_some() {
        let mut away = &fleet.voters_in_maintenance() - &holders(&mut fleet.permits().values());
        away.extend(silent_voters(now, fleet, evidence));
        if !fleet.can_voters_spare(&away, permit.node) {
            return false;
        }
    }
    fleet.groups_of_permit(permit.node, permit.group()).all(|(name, group)| {
        let Ok(allowance) = fleet.allowance(group, permit.step().is_some()) else { return false };
        let disrupted = &fleet.disrupted(name, group) - &holders(&mut fleet.permits_in(name));
        let unavailable = evidence.unavailable(now, fleet, name, group);
        allowance.admits(
            PermitKind::Restart,
            (&disrupted, &(&disrupted | &unavailable)),
            permit.node,
        ) && fleet
            .emptied_zone((group, permit.step().is_some()), (&disrupted, &unavailable), permit.node)
            .is_none()
    })
}
