//! Visits of a service: the old instance before the drain, and the new one before it gets users (rules Visit and Reach of
//! `docs/safety.md`).
//!
//! ```text
//! Open → Passed
//!   ╰─→ Doubted → Failed
//! ```

use core::net::IpAddr;
use core::time::Duration;
use std::collections::BTreeSet;

use super::assignment::HeldPermit;
use super::instance::Instance;
use super::output::ServiceAction;
use super::state::ServiceState;
use super::{Context, ServiceController};
use crate::agent::releases::ReleaseManager;
use crate::agent::service::ServiceEvent;
use crate::agent::visit::verdict::{Comparison, Verdict};
use crate::agent::visit::{
    Answer, NEW_ANSWERS_WITHIN, OLD_ANSWERS_WITHIN, Site, Tour, VisitOrder, VisitReport, VisitRule,
    VisitWord,
};
use crate::fleet::group::Standing;
use crate::released_text::FAILING_VISIT;
use crate::slot::Slot;
use baton_base::id::{PermitId, RolloutId, Round};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::text;
use baton_base::time::Instant;

/// Time that a cold instance gets once its failure is known to be its own. Files do not warm up, and have users meanwhile.
const PATIENCE: Duration = Duration::from_secs(10);
const PATIENCE_WITH_FILES: Duration = Duration::from_secs(2);

/// Pause between two visits, and the same while a failure is shared.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
const AGAIN_WHILE_SHARED: Duration = Duration::from_secs(3);

/// Findings of one kind that are told, and the length of each.
const FINDINGS_MAX: usize = 3;
const FINDING_BYTES_MAX: usize = 300;

/// Progress of the visits to one process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Trial {
    /// No visit has ended.
    #[default]
    Open,
    /// The last visit has found faults.
    Doubted { verdict: Verdict, blame: Blame, again_at: Instant },
    /// The process may have users since this time.
    Passed(Instant),
    /// The release has failed, for this reason.
    Failed(String),
}

/// Knowledge of whether a failure is the instance's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blame {
    Unknown,
    Shared,
    OwnSince(Instant),
}

/// Visit that the runtime makes at the moment.
#[derive(Clone, Copy, Debug)]
struct Running {
    number: u64,
    began: Instant,
    purpose: Purpose,
}

#[derive(Clone, Copy, Debug)]
enum Purpose {
    Before(PermitId),
    Trial,
    SecondLook(Round),
}

/// Visits of one instance.
#[derive(Debug, Default)]
pub(super) struct Visitor {
    trial: Trial,
    running: Option<Running>,
    /// Address on which the process listens, if only this machine can reach it.
    local_address: Option<IpAddr>,
    /// Reason why the process counts as not ready, whatever its probe says.
    unreached: Option<String>,
    /// Whether the next start is one that the supervisor makes by itself.
    has_crashed: bool,
}

/// Visits of one service.
#[derive(Debug, Default)]
pub(super) struct Visits {
    /// Number of the last order.
    number: u64,
    /// Visit of the old instance under a permit.
    before: Option<(PermitId, Tour)>,
    second_look: Option<(Round, Vec<String>)>,
    look_again_from: Instant,
    warnings: Option<(RolloutId, Vec<String>)>,
    redirects_since: Option<RolloutId>,
    /// Pages that were out of order when this server arrived in the last rollout. They say nothing about another server.
    broken_on_arrival: Vec<String>,
    /// Files that the instances need not have.
    served_by_site: BTreeSet<String>,
    is_on: bool,
    lacks_page: bool,
}

impl Visitor {
    /// Follows an event of the runtime. Returns another one if that is to take its place.
    pub(super) fn observe(&mut self, event: &ServiceEvent) -> Option<ServiceEvent> {
        match event {
            ServiceEvent::Ending { .. } | ServiceEvent::Crashed { .. } => self.has_crashed = true,
            // A page that ends the process must not give the release new time again and again.
            ServiceEvent::Started { .. }
                if self.has_crashed && !matches!(self.trial, Trial::Passed(_)) =>
            {
                self.has_crashed = false;
            }
            ServiceEvent::Started { .. } | ServiceEvent::Exited { .. } | ServiceEvent::Retired => {
                *self = Self::default();
            }
            ServiceEvent::ListensLocally(address) => self.local_address = Some(*address),
            ServiceEvent::Probed(Ok(())) => {
                return self.unreached.clone().map(|why| ServiceEvent::Probed(Err(why.into())));
            }
            _ => {}
        }
        None
    }

    /// Forgets a failure, because a person wants another try.
    pub(super) fn forgive(&mut self) {
        self.unreached = None;
        if matches!(self.trial, Trial::Failed(_)) {
            self.trial = Trial::Open;
        }
    }

    /// Returns why the release has failed on this instance.
    pub(super) fn failure(&self) -> Option<String> {
        match &self.trial {
            Trial::Failed(reason) => Some(reason.clone()),
            _ => self.unreached.clone(),
        }
    }

    pub(super) fn passed_at(&self) -> Instant {
        if let Trial::Passed(at) = self.trial { at } else { Instant::ZERO }
    }

    /// Returns the time of the next try.
    pub(super) fn due(&self) -> Option<Instant> {
        let Trial::Doubted { again_at, .. } = self.trial else { return None };
        Some(again_at)
    }

    /// Returns the step of a service that waits for this instance.
    pub(super) fn step(&self) -> String {
        match &self.trial {
            Trial::Doubted { verdict, .. } => {
                format!("{FAILING_VISIT} ({})", told(&verdict.faults).join("; "))
            }
            _ => "being visited".to_owned(),
        }
    }
}

impl ServiceController {
    /// Returns the pages that a visit asks for; `None` if there is none, as for a service that does not speak HTTP.
    fn pages(&self, library: &ReleaseManager) -> Option<Vec<String>> {
        let held = self.assignment.held.as_ref().map(|it| it.release);
        let spec = library.service(held.or(self.assignment.target)?)?;
        let is_on = self.assignment.visit != VisitRule::Off;
        let site = self.assignment.site.as_ref();
        spec.ready.visited(Site::front_page_of(site), site.is_some()).filter(|_| is_on)
    }

    fn instance_in(&mut self, slot: Slot) -> &mut Instance {
        if slot == self.active.slot { &mut self.active } else { &mut self.spare }
    }

    /// Returns the instance that runs the release of the permit, or the first release of a new member.
    fn newcomer(&self) -> Option<&Instance> {
        let Some(held) = self.moving_under() else {
            let is_first = self.assignment.standing == Standing::New
                && self.assignment.installable.is_some()
                && self.active.process.release() == self.assignment.installable;
            return is_first.then_some(&self.active);
        };
        let runs_it = |it: &&Instance| {
            it.process.release() == Some(held.release) && !self.runs_other_settings(it)
        };
        match self.state {
            ServiceState::Preparing { cleared, .. } => Some(&self.spare).filter(|_| cleared),
            ServiceState::Draining(_) | ServiceState::Stopping => None,
            _ if runs_it(&&self.active) && !self.is_to_start_anew() => Some(&self.active),
            _ => Some(&self.spare),
        }
        .filter(runs_it)
    }

    /// Whether an instance must not get users yet.
    pub(super) fn awaits_visit(&self, instance: &Instance) -> bool {
        self.assignment.visit == VisitRule::Decides
            && self.moving_under().is_some()
            && !matches!(instance.visitor.trial, Trial::Passed(_))
            && self.newcomer().is_some_and(|it| it.slot == instance.slot)
            && !mutant::active(Mutant::VisitIgnored)
    }

    /// Visits the instance that a permit is about to replace. Returns whether that is done, or not needed.
    pub(super) fn has_visited_old(&mut self, at: Context<'_>, held: &HeldPermit) -> bool {
        let is_due = self.assignment.visit == VisitRule::Decides
            && self.active.ready_since().is_some()
            && self.visits.before.as_ref().is_none_or(|(permit, _)| *permit != held.id);
        let Some(pages) = self.pages(at.library).filter(|_| is_due) else { return true };
        self.order_visit(at.now, self.active.slot, pages, Purpose::Before(held.id));
        false
    }

    /// Returns the status that the old instance has given its front page under this permit.
    pub(super) fn old_front_page(&self, permit: PermitId) -> Option<u16> {
        self.visits.before.as_ref().filter(|(of, _)| *of == permit)?.1.front_page()
    }

    /// Visits a new instance that is ready, and again after a failure.
    pub(super) fn follow_visit(&mut self, at: Context<'_>) {
        self.visits.is_on = self.pages(at.library).is_some();
        let Some(new) = self.newcomer().filter(|it| it.ready_since().is_some()) else { return };
        let is_due = match new.visitor.trial {
            Trial::Open => true,
            Trial::Doubted { again_at, .. } => at.now >= again_at,
            Trial::Passed(_) | Trial::Failed(_) => false,
        };
        let (slot, is_known) = (new.slot, new.spec(at.library).is_some());
        match self.pages(at.library) {
            Some(pages) if is_due => self.order_visit(at.now, slot, pages, Purpose::Trial),
            None if is_due && is_known => {
                self.visits.lacks_page = self.assignment.visit != VisitRule::Off;
                self.instance_in(slot).visitor.trial = Trial::Passed(Instant::ZERO);
            }
            _ => {}
        }
    }

    /// Orders a visit, unless one runs.
    fn order_visit(&mut self, now: Instant, slot: Slot, pages: Vec<String>, purpose: Purpose) {
        let number = self.visits.number + 1;
        let running = &mut self.instance_in(slot).visitor.running;
        if running.is_some() {
            return;
        }
        *running = Some(Running { number, began: now, purpose });
        self.visits.number = number;
        let within = match purpose {
            Purpose::Trial => NEW_ANSWERS_WITHIN,
            Purpose::Before(_) | Purpose::SecondLook(_) => OLD_ANSWERS_WITHIN,
        };
        let order = VisitOrder { number, pages, site: self.assignment.site.clone(), within };
        let action = self.instance_in(slot).action(ServiceAction::Visit(order));
        self.outputs.push_back(action);
    }

    /// Takes the result of a visit.
    pub(super) fn visited(&mut self, at: Context<'_>, slot: Slot, number: u64, tour: &Tour) {
        let running = self.instance_in(slot).visitor.running.take_if(|it| it.number == number);
        let Some(Running { began, purpose, .. }) = running else { return };
        match purpose {
            Purpose::Before(permit) => self.visits.before = Some((permit, tour.clone())),
            Purpose::SecondLook(round) => {
                let mut broken = tour.broken_pages();
                broken.retain(|it| !self.visits.broken_on_arrival.contains(it));
                self.visits.second_look = Some((round, broken));
                self.visits.look_again_from = at.now.after(AGAIN_AFTER);
            }
            Purpose::Trial if self.newcomer().is_some_and(|it| it.slot == slot) => {
                self.instance_in(slot).visitor.trial = self.judge_visit(at, slot, began, tour);
            }
            Purpose::Trial => {}
        }
    }

    fn judge_visit(&mut self, at: Context<'_>, slot: Slot, began: Instant, tour: &Tour) -> Trial {
        let permit = self.moving_under().map(|it| it.id);
        let permit = permit.filter(|_| self.assignment.visit == VisitRule::Decides);
        // After a restart of the daemon, only the journal knows of the old instance.
        let front = Site::front_page_of(self.assignment.site.as_ref());
        let recorded =
            self.journal.old_front_page.map(|it| Tour::of_front_page(front, Answer::Status(it)));
        let before = self.visits.before.as_ref().filter(|(of, _)| Some(*of) == permit);
        let before = permit.and(before.map(|(_, tour)| tour).or(recorded.as_ref()));
        let instance = if slot == self.active.slot { &self.active } else { &self.spare };
        let named = instance.spec(at.library).and_then(|it| it.ready.pages.as_deref());
        let has_balancer = self.assignment.watched;
        let comparison = Comparison { before, named: named.unwrap_or_default(), has_balancer };
        let intended = instance.spec(at.library).map(|spec| &spec.ready.intended);
        let mut judged = tour.clone();
        judged.stops.retain(|stop| {
            !self.visits.served_by_site.contains(&stop.path)
                && !intended.is_some_and(|intended| stop.is_intended(intended))
        });
        let mut verdict = comparison.judge(&judged);
        if let Some(spec) = instance.spec(at.library)
            && self.assignment.mixes_files
            && spec.assets.is_empty()
        {
            verdict.warnings.splice(
                ..0,
                comparison.renamed_file(tour, spec.container.is_some(), spec.is_files),
            );
        }
        if verdict.faults.is_empty() {
            let warnings = told(&verdict.warnings);
            self.visits.warnings = self.assignment.last_rollout.map(|it| (it, warnings));
            self.visits.redirects_since =
                self.assignment.last_rollout.filter(|_| verdict.redirects_more);
            self.visits.lacks_page = tour.front_page().is_none_or(|status| status == 429);
            self.visits.broken_on_arrival = tour.broken_pages();
            return Trial::Passed(if permit.is_some() { at.now } else { Instant::ZERO });
        }
        let blame = match instance.visitor.trial {
            Trial::Doubted { blame: own @ Blame::OwnSince(_), .. } => own,
            _ if verdict.doubted.is_empty() => Blame::OwnSince(at.now),
            Trial::Doubted { blame, .. } => blame,
            _ => Blame::Unknown,
        };
        // With 503, a service says that it needs more time.
        let mut broken = tour.stops.iter().filter(|it| it.answer.is_broken()).peekable();
        let is_early = broken.peek().is_some() && broken.all(|it| it.answer == Answer::Status(503));
        let patience = match instance.spec(at.library) {
            Some(spec) if spec.is_files => PATIENCE_WITH_FILES,
            Some(spec) if is_early => spec.ready.deadline.max(PATIENCE),
            _ => PATIENCE,
        };
        match blame {
            Blame::OwnSince(since) if began >= since.after(patience) => {
                let reason = format!("{}\n{}", told(&verdict.faults).join("; "), tour.output);
                let (reason, tried) = (reason.trim_end(), at.now.since(since).as_secs());
                let reason = format!(
                    "{reason}\nbaton has tried for {tried} s. If this answer is meant, name it in `intended` under [ready], or use --no-error-guard"
                );
                Trial::Failed(text::shorten(&reason, REASON_BYTES_MAX))
            }
            Blame::Shared => {
                Trial::Doubted { verdict, blame, again_at: at.now.after(AGAIN_WHILE_SHARED) }
            }
            _ => Trial::Doubted { verdict, blame, again_at: at.now.after(AGAIN_AFTER) },
        }
    }

    /// Handles a word of the leader.
    pub fn receive_visit_word(&mut self, at: Context<'_>, word: VisitWord) {
        let new = self.newcomer().map(|it| it.slot);
        match (word, new) {
            (VisitWord::LookAgain, _) => {
                let is_due =
                    self.active.ready_since().is_some() && at.now >= self.visits.look_again_from;
                if let Some(pages) = self.pages(at.library).filter(|_| is_due) {
                    let purpose = Purpose::SecondLook(at.round);
                    self.order_visit(at.now, self.active.slot, pages, purpose);
                }
            }
            (word @ (VisitWord::Shared | VisitWord::Own), Some(slot)) => {
                if let Trial::Doubted { blame, .. } = &mut self.instance_in(slot).visitor.trial {
                    *blame = match (word, *blame) {
                        (VisitWord::Shared, _) => Blame::Shared,
                        (_, own @ Blame::OwnSince(_)) => own,
                        _ => Blame::OwnSince(at.now),
                    };
                }
            }
            (VisitWord::Unreached(balancer), Some(slot)) => {
                let visitor = &mut self.instance_in(slot).visitor;
                visitor.unreached = visitor.local_address.map(|address| {
                    format!(
                        "it listens on {address} only, so the balancer on {} cannot reach it. Let it listen on 0.0.0.0",
                        text::shorten(&balancer, FINDING_BYTES_MAX)
                    )
                });
            }
            (VisitWord::ServedBySite(files), _) => self.visits.served_by_site = files,
            (VisitWord::RealSite(_), _) | (_, None) => {}
        }
        self.advance(at);
    }

    /// Forgets what the visits of an earlier rollout have found.
    pub(super) fn forget_visits(&mut self) {
        self.visits.broken_on_arrival.clear();
        self.visits.served_by_site.clear();
        (self.visits.second_look, self.visits.warnings) = (None, None);
    }

    pub(super) fn visit_report(&self) -> VisitReport {
        let new = self.newcomer().map(|it| &it.visitor);
        let (doubted, missing_files) = match new.map(|it| &it.trial) {
            Some(Trial::Doubted { verdict, .. }) => {
                (verdict.doubted.clone(), verdict.missing_files.clone())
            }
            _ => Default::default(),
        };
        VisitReport {
            doubted,
            missing_files,
            is_on: self.visits.is_on,
            lacks_page: self.visits.lacks_page,
            second_look: self.visits.second_look.clone(),
            warnings: self.visits.warnings.clone().filter(|(_, all)| !all.is_empty()),
            redirects_since: self.visits.redirects_since,
            local_address: new.and_then(|it| it.local_address),
            is_unreached: new.is_some_and(|it| it.unreached.is_some()),
        }
    }
}

/// Returns the first findings, and the number of the others.
fn told(findings: &[String]) -> Vec<String> {
    let more = findings.len().saturating_sub(FINDINGS_MAX);
    let first = findings.iter().take(FINDINGS_MAX).map(|it| text::shorten(it, FINDING_BYTES_MAX));
    first.chain((more > 0).then(|| format!("the visit has {more} more such findings"))).collect()
}
