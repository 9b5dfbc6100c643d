//! Decisions of the leader: which permits, promotions and rollbacks to propose next.
//!
//! The coordinator runs on the leader alone. It asks every member for evidence, judges each group's rollout by it
//! ([`judge`]), grants permits for [`maintenance`], schedules `jobs`, looks after the `services`, and manages the voters ([`voters`]). Every decision is proposed to the log, where `fleet` checks it
//! again. A new leader has no evidence, and grants nothing.
//!
//! [`Coordinator::handle`] takes the current fleet as an argument. Otherwise the interface is that of a
//! [`Machine`](baton_base::machine::Machine).

mod alarms;
pub mod errors;
pub mod evidence;
pub mod gates;
mod jobs;
pub mod judge;
pub mod left_open;
pub mod maintenance;
pub mod once;
pub mod outage;
mod presence;
mod real_site;
mod returns;
pub mod routes;
mod services;
pub mod traffic;
mod unread;
pub mod users;
pub mod visits;
pub mod voters;
mod weights;

use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use crate::agent::balancer::TrafficUpdate;
use crate::agent::report::{Condition, Report, ServiceReport};
use crate::agent::visit::VisitWord;
use crate::fleet::Fleet;
use crate::fleet::command::Command;
use crate::fleet::group::Group;
use crate::fleet::permit::{Permit, Purpose};
use crate::fleet::rollout::Rollout;
use baton_base::id::{GroupName, NodeId, PermitId, Round, Term, VoterId};
use baton_base::time::{Instant, UnixTime, earliest};
use baton_mesh::consensus::ReplicationProgress;

use evidence::Evidence;
use jobs::Scheduler;
use judge::{RolloutEvaluation, RolloutProgress};
use left_open::LeftOpen;
use voters::{VoterManager, VoterStep};

/// Pause between two questions to all members while a decision depends on the answers.
const ASK_EVERY: Duration = Duration::from_millis(1000);

/// Pause between two questions while no decision is pending. An idle leader of 20 nodes then used 0.83 % of a core
/// instead of 0.97 %. The last answers are still fresh when a rollout begins ([`HEALTH_REPORT_AGE_MAX`]).
///
/// [`HEALTH_REPORT_AGE_MAX`]: baton_base::limits::EVIDENCE_AGE_MAX
const ASK_IDLE_EVERY: Duration = Duration::from_millis(2000);

/// Pause before a further question when a holder has taken a step, and the same for each member, if that is longer. A holder believes
/// only readings of the balancers from a later round than its step, so it would otherwise wait for the next regular one.
const ASK_SOON: Duration = Duration::from_millis(100);
const ASK_SOON_PER_MEMBER: Duration = Duration::from_millis(5);

/// How long a decision may take to reach the log before it is considered lost.
const DECISION_LOST_AFTER: Duration = Duration::from_secs(3);

/// Pause between two judgments without new evidence, which are needed because evidence expires. The next input after
/// the pause triggers one.
const JUDGE_EVERY: Duration = Duration::from_millis(250);

/// Pause between two judgments for each member, as a judgment examines all of them.
const JUDGE_PAUSE: Duration = Duration::from_micros(10);

/// Pause between two checks of the voters.
const VOTERS_EVERY: Duration = Duration::from_millis(500);

/// Inputs of a coordinator.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time of `poll_timeout` has come.
    Timeout,
    /// The fleet has changed.
    Changed {
        /// Whether the members changed.
        roster: bool,
    },
    /// Report of a member, identified by its connection.
    Report(NodeId, Report),
    /// A proposal of this coordinator was applied or refused, so the next decisions may follow.
    Decided,
    /// Time of the wall clock, once a second.
    WallClock(UnixTime),
    /// Replication progress of the voters.
    Voters(BTreeMap<VoterId, ReplicationProgress>),
}

/// Outputs of a coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Request for a report from every member, including this node.
    Ask(Round),
    /// Command to put into the log. Answered by `Decided`.
    Propose(Command),
    /// Change of the voters.
    Voters(VoterStep),
    /// Traffic update for the holder of a permit, or for a node with two instances.
    Tell(NodeId, Option<PermitId>, GroupName, TrafficUpdate),
    /// Word for a node whose service fails its probe: whether the failure is shared.
    SharedFailure(NodeId, GroupName, bool),
    /// Word for a node about the visits of a group.
    Visit(NodeId, GroupName, VisitWord),
}

/// Coordinator of the current leader.
#[derive(Debug)]
pub struct Coordinator {
    evidence: Evidence,
    left_open: LeftOpen,
    progress: BTreeMap<GroupName, RolloutProgress>,
    in_flight: BTreeMap<GroupName, Instant>,
    /// Time at which a permit for maintenance was proposed that is not in the log yet.
    granting: Option<Instant>,
    /// Whether maintenance gets the next free place before the rollouts do. They take turns.
    is_maintenance_next: bool,
    /// Last traffic update for each node that gets them, and each of its groups.
    told: BTreeMap<(NodeId, GroupName), (Option<PermitId>, TrafficUpdate)>,
    /// Last word on a shared failure for each failing service, and its round.
    words: BTreeMap<(NodeId, GroupName), (bool, Round)>,
    /// Groups with a new server that waits for their files, and since when no other one serves.
    unserved_since: BTreeMap<GroupName, Instant>,
    checkup_at: Instant,
    /// Members that have left, and since when that is known here.
    left: BTreeMap<NodeId, Instant>,
    voters: VoterManager,
    jobs: Scheduler,
    asked_at: Option<Instant>,
    ask_at: Instant,
    /// Whether a holder behind a balancer has taken a step since the last question.
    is_round_awaited: bool,
    voters_at: Instant,
    look_at: Option<Instant>,
    /// Whether new evidence came since the last judgment.
    news: bool,
    /// Earliest time of the next judgment: with new evidence, and without it.
    judge_from: Instant,
    judge_by: Instant,
    outputs: VecDeque<Output>,
}

impl Coordinator {
    /// Creates the coordinator of a node that became leader of `term` at `now`.
    pub fn new(now: Instant, term: Term) -> Self {
        Self {
            evidence: Evidence::new(term),
            left_open: LeftOpen::default(),
            progress: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            granting: None,
            is_maintenance_next: true,
            told: BTreeMap::new(),
            words: BTreeMap::new(),
            unserved_since: BTreeMap::new(),
            checkup_at: now,
            left: BTreeMap::new(),
            voters: VoterManager::new(now),
            jobs: Scheduler::default(),
            asked_at: None,
            ask_at: now,
            is_round_awaited: false,
            voters_at: now,
            look_at: None,
            news: false,
            judge_from: now,
            judge_by: now,
            outputs: VecDeque::new(),
        }
    }

    /// Handles an input that happened at `now`, with the replicated state `fleet`.
    pub fn handle(&mut self, now: Instant, fleet: &Fleet, input: Input) {
        let mut news = true;
        let mut traffic = true;
        match input {
            Input::Timeout => news = self.look_due().is_some_and(|at| at <= now),
            Input::Changed { roster } => {
                if roster {
                    self.evidence.follow(now, fleet);
                }
                self.progress.retain(|name, _| fleet.groups().contains_key(name));
                self.in_flight.retain(|name, _| fleet.groups().contains_key(name));
            }
            Input::Report(node, report) => {
                traffic = !report.balancers.is_empty();
                let is_step = self.tells_of_step(fleet, node, &report);
                self.left_open.take(fleet, node, &report);
                news = self.evidence.take(now, node, report);
                self.is_round_awaited |= is_step && news;
                if traffic {
                    self.evidence.count_requests(now, fleet, node);
                }
            }
            Input::Decided => {
                self.in_flight.clear();
                self.granting = None;
            }
            Input::WallClock(wall) => {
                self.check_services((now, wall), fleet);
                self.outputs.extend(
                    once::decisions(now, fleet, &self.evidence).into_iter().map(Output::Propose),
                );
                let commands = self.jobs.look((now, wall), fleet, &self.evidence).into_iter();
                return self.outputs.extend(commands.map(Command::Job).map(Output::Propose));
            }
            Input::Voters(progress) => {
                self.voters.progress(now, progress);
                news = false;
            }
        }
        self.ask(now, fleet);
        self.news |= news;
        // Without a reading, no report would cause the updates that a rollback needs.
        let is_unread = |name| !self.evidence.passed_over(now, fleet, name).is_empty();
        if news || traffic || fleet.groups().keys().any(is_unread) {
            self.tell_holders(now, fleet);
        }
        if now >= if self.news { self.judge_from } else { self.judge_by } {
            self.judge_all(now, fleet);
        }
        self.manage_voters(now, fleet);
    }

    /// Returns the connections that drains have left open.
    pub fn left_open(&self) -> &LeftOpen {
        &self.left_open
    }

    /// Returns the next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns when to wake the coordinator.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let look = if self.news { Some(self.judge_from) } else { self.look_due() };
        // Anything that is due before the next judgment waits for it.
        let look = look.map(|at| at.max(self.judge_from));
        earliest(Some(self.ask_at.min(self.voters_at)), look)
    }

    /// Whether a holder that asks to begin may do so, by the current evidence. If the permit has begun before, the
    /// holder continues when its service is out of action or already runs the target release, or, for maintenance, when no
    /// balancer sends to it. Otherwise the request is judged like the first one: a service that is not proven ready, as
    /// its daemon has just started, may still serve.
    pub fn may_begin(&self, now: Instant, fleet: &Fleet, node: NodeId, permit: PermitId) -> bool {
        let held = fleet.permits().get(&permit).filter(|permit| permit.node == node);
        held.is_some_and(|permit| {
            let step = permit.step();
            let service =
                step.and_then(|step| self.evidence.service(now, fleet, &step.group, node));
            let harmless = |it: &ServiceReport| match it.condition {
                Condition::Moving { .. }
                | Condition::Undrained { .. }
                | Condition::AwaitsBalancer
                | Condition::Absent
                | Condition::Dead { .. } => true,
                Condition::Available
                | Condition::Settling
                | Condition::Unready { .. }
                | Condition::SwitchedOff { .. }
                | Condition::Unseen => {
                    it.release == step.map(|step| step.release) && !fleet.restarts(permit)
                }
            };
            // What an earlier incarnation has told the balancers, only they can prove.
            let is_withdrawn = || {
                let mut groups = groups_of(fleet, permit).peekable();
                permit.maintenance().is_some()
                    && groups.peek().is_some()
                    && groups.all(|name| self.evidence.is_cut_off(now, fleet, name, node))
            };
            let goes_on = permit.has_begun() && (service.is_some_and(harmless) || is_withdrawn());
            let once = !self.evidence.is_double(now, node);
            let is_listed = step.is_none_or(|step| {
                self.evidence.former_port(now, fleet, &step.group, node).is_none()
                    && !self.evidence.awaits_ports(now, fleet, &step.group)
            });
            once && is_listed
                && (goes_on || judge::evidence_allows(now, fleet, &self.evidence, permit))
        })
    }

    /// Whether a holder whose services are ready may close: the balancers are seen to send to them.
    pub fn may_close(&self, now: Instant, fleet: &Fleet, node: NodeId, permit: PermitId) -> bool {
        fleet.permits().get(&permit).is_none_or(|permit| {
            let mut groups = groups_of(fleet, permit);
            groups.all(|name| self.evidence.is_sent_to(now, fleet, name, node))
        })
    }

    /// Takes the vote of a member that an operator removes. The member cannot be removed before that.
    ///
    /// # Errors
    /// The other voters could not agree without the member.
    pub fn unseat(&mut self, now: Instant, fleet: &Fleet, node: NodeId) -> Result<(), String> {
        self.voters.unseat(now, fleet, node)?;
        self.voters_at = now;
        Ok(())
    }

    /// Returns the evidence from the members.
    pub fn evidence(&self) -> &Evidence {
        &self.evidence
    }

    /// Returns the rollout that is under way on a group, with its progress.
    pub fn evaluation<'a>(
        &'a self,
        now: Instant,
        fleet: &'a Fleet,
        name: &'a GroupName,
    ) -> Option<(RolloutEvaluation<'a>, &'a RolloutProgress)> {
        let (group, evidence) = (fleet.groups().get(name)?, &self.evidence);
        let rollout = group.active()?;
        let evaluation = RolloutEvaluation { now, fleet, evidence, name, group, rollout };
        Some((evaluation, self.progress.get(name)?))
    }

    /// Returns whether a report shows a new condition of a service that is under a permit, and whose balancers are read.
    fn tells_of_step(&self, fleet: &Fleet, node: NodeId, report: &Report) -> bool {
        let held = fleet.permits().values().filter(|it| it.node == node && it.has_begun());
        held.flat_map(|permit| groups_of(fleet, permit)).any(|name| {
            let last = self.evidence.last_report(node).and_then(|it| it.services.get(name));
            let [last, new] = [last, report.services.get(name)].map(|it| Some(&it?.condition));
            last != new && fleet.groups().get(name).is_some_and(|it| !it.watchers.is_empty())
        })
    }

    fn ask(&mut self, now: Instant, fleet: &Fleet) {
        let decides = fleet.groups().values().any(|group| group.active().is_some());
        let decides = decides || !fleet.permits().is_empty() || !fleet.waiting().is_empty();
        let pause = if decides { ASK_EVERY } else { ASK_IDLE_EVERY };
        let members = u32::try_from(fleet.members().len()).unwrap_or(u32::MAX);
        let soon = ASK_SOON_PER_MEMBER.saturating_mul(members).clamp(ASK_SOON, pause);
        let wait = if self.is_round_awaited { soon } else { pause };
        self.ask_at = self.asked_at.map_or(now, |asked| asked.after(wait));
        if now >= self.ask_at {
            (self.asked_at, self.ask_at, self.is_round_awaited) =
                (Some(now), now.after(pause), false);
            let round = self.evidence.ask(now);
            self.outputs.push_back(Output::Ask(round));
        }
    }

    /// Sends each holder, and each node with two instances, its traffic update when that has changed or answers a newer
    /// question.
    fn tell_holders(&mut self, now: Instant, fleet: &Fleet) {
        let before = core::mem::take(&mut self.told);
        let holders = fleet
            .permits()
            .values()
            .flat_map(|it| groups_of(fleet, it).map(|name| (it.node, name, Some(it.id))));
        let watched = fleet.groups().iter().filter(|(_, group)| group.is_watched());
        let members = watched.flat_map(|(name, group)| {
            group.members.iter().map(move |(node, it)| (*node, name, it.ports))
        });
        let with_spare = members.filter_map(|(node, name, ports)| {
            ports.side_by_side?;
            self.evidence
                .service(now, fleet, name, node)?
                .spare
                .as_ref()
                .map(|_| (node, name, None))
        });
        for (node, name, permit) in holders.chain(with_spare) {
            let key = (node, name.clone());
            let update = self.evidence.traffic_to_tell(now, fleet, name, node);
            let Some(update) = update.filter(|_| !self.told.contains_key(&key)) else { continue };
            if before.get(&key) != Some(&(permit, update)) {
                self.outputs.push_back(Output::Tell(node, permit, name.clone(), update));
            }
            self.told.insert(key, (permit, update));
        }
    }

    /// Returns when time alone may change a judgment.
    fn look_due(&self) -> Option<Instant> {
        let proposed = self.in_flight.values().chain(&self.granting);
        let lost = proposed.map(|since| since.after(DECISION_LOST_AFTER)).min();
        earliest(self.look_at, lost)
    }

    fn judge_all(&mut self, now: Instant, fleet: &Fleet) {
        let members = u32::try_from(fleet.members().len()).unwrap_or(u32::MAX);
        self.news = false;
        self.judge_from = now.after(JUDGE_PAUSE.saturating_mul(members));
        self.judge_by = now.after(JUDGE_EVERY).max(self.judge_from);
        self.in_flight.retain(|_, since| now.since(*since) < DECISION_LOST_AFTER);
        self.granting = self.granting.filter(|since| now.since(*since) < DECISION_LOST_AFTER);
        self.look_at = None;
        self.tell_failing(now, fleet);
        self.follow_visits(now, fleet);
        self.follow_real_sites(now, fleet);
        // Broken servers go first: a rollback does not wait for maintenance.
        let goes_back = |group: &Group| group.active().is_some_and(Rollout::is_back);
        let first = self.is_maintenance_next && !fleet.groups().values().any(goes_back);
        if first && self.grant_maintenance(now, fleet) {
            self.is_maintenance_next = false;
            return; // the rollouts are judged when this permit is in the log
        }
        let granted = self.judge_rollouts(now, fleet);
        self.is_maintenance_next |= granted;
        if !first && !granted {
            self.grant_maintenance(now, fleet);
        }
    }

    /// Judges the rollout of each group, and returns whether that has proposed any permits.
    fn judge_rollouts(&mut self, now: Instant, fleet: &Fleet) -> bool {
        let mut granted = false;
        for (name, group) in fleet.groups() {
            let Some(rollout) = group.active() else {
                self.progress.remove(name);
                continue;
            };
            let progress = self.progress.entry(name.clone()).or_default();
            let evaluation =
                RolloutEvaluation { now, fleet, evidence: &self.evidence, name, group, rollout };
            let decision = evaluation.judge(progress);
            self.look_at = earliest(self.look_at, progress.poll_timeout(now));
            let Some(decision) = decision.filter(|_| !self.in_flight.contains_key(name)) else {
                continue;
            };
            granted |= !decision.grants.is_empty() || decision.task.is_some();
            self.in_flight.insert(name.clone(), now);
            self.outputs.push_back(Output::Propose(Command::Decide(decision)));
        }
        granted
    }

    fn manage_voters(&mut self, now: Instant, fleet: &Fleet) {
        if now < self.voters_at {
            return;
        }
        self.voters_at = now.after(VOTERS_EVERY);
        match self.voters.look(now, fleet, &self.evidence) {
            None => {}
            Some(VoterStep::Allot(node)) => {
                self.outputs.push_back(Output::Propose(Command::AllotVoter { node }));
            }
            Some(step) => self.outputs.push_back(Output::Voters(step)),
        }
    }
}

/// Returns the groups in which a permit takes its holder out of service.
fn groups_of<'a>(fleet: &'a Fleet, permit: &'a Permit) -> impl Iterator<Item = &'a GroupName> {
    let holds = move |(name, group): &(&GroupName, &Group)| match &permit.purpose {
        Purpose::Rollout(step) => step.group == **name,
        Purpose::Maintenance(_) => group.counts(permit.node),
        Purpose::Task(_) => false,
    };
    fleet.groups().iter().filter(holds).map(|(name, _)| name)
}
