//! Possible actions, their results, and the properties that must hold.

use std::collections::BTreeSet;

use stateright::{Model, Property};

use super::log::PermitModel;
use super::state::{
    Action, HOLDERS, Holder, Mistake, ModelEntry, OpenPermit, State, VOTERS, Voter,
};

impl PermitModel {
    fn voter_actions(&self, state: &State, at: usize, actions: &mut Vec<Action>) {
        let voter = &state.voters[at];
        let last = |voter: &Voter| (voter.log.last().map_or(0, |it| it.0), voter.log.len());
        let others = (0..VOTERS).filter(|other| *other != at);
        if state.voters.iter().all(|it| it.term < self.bounds.terms) {
            let votes = others.clone().filter(|it| last(&state.voters[*it]) <= last(voter));
            actions.extend(votes.map(|other| Action::Elect(at, other)));
        }
        if !voter.leads {
            return;
        }
        let behind = others.filter(|other| {
            let other = &state.voters[*other];
            other.term < voter.term || (other.term == voter.term && other.log != voter.log)
        });
        actions.extend(behind.map(|other| Action::Replicate(at, other)));
        let log: Vec<_> = voter.log.iter().map(|(_, entry)| *entry).collect();
        if log.iter().filter(|it| **it != ModelEntry::Nothing).count() >= self.bounds.entries {
            return;
        }
        let is_grant = |entry: &ModelEntry| matches!(entry, ModelEntry::Grant { .. });
        let granted = log.iter().filter(|it| is_grant(it)).count();
        let first =
            !state.voters.iter().any(|voter| voter.log.iter().any(|(_, entry)| is_grant(entry)));
        let holders = if first { 1 } else { HOLDERS }; // all are still alike
        let grants = (0..holders).filter(|_| granted < self.bounds.grants);
        let grants = grants.map(|to| ModelEntry::Grant { to });
        let messages = state.messages.iter().copied();
        let entry = grants.chain(messages).filter(|entry| self.has_effect(&log, *entry));
        actions.extend(entry.map(|entry| Action::Append(at, entry)));
    }

    fn holder_actions(&self, state: &State, at: usize, actions: &mut Vec<Action>) {
        let holder = &state.holders[at];
        let sees = |seen: &usize| self.permits_after(&state.committed[..*seen])[at];
        let news = (holder.applied + 1..=state.committed.len())
            .find(|it| sees(it) != sees(&holder.applied));
        actions.extend(news.map(|seen| Action::Learn(at, seen)));
        if state.crashes < self.bounds.crashes {
            actions.push(Action::Crash(at));
        }
        if holder.request.is_some() {
            actions.push(Action::GiveUp(at));
        }
        if holder.down {
            actions.push(Action::Serve(at));
        }
        if holder.acts {
            actions.push(Action::Act(at));
            return;
        }
        let Some((permit, begun)) = sees(&holder.applied) else { return };
        let handed_back = holder.handed_back == Some(permit);
        let echo = holder.request.is_some_and(|(asked, nonce)| {
            asked == permit && begun == Some((holder.incarnation, nonce))
        });
        if holder.renewed && !holder.down {
            // The holder may report ready only in the incarnation that began. A later one must
            // begin again first.
            if begun.is_some_and(|(incarnation, _)| incarnation == holder.incarnation) {
                actions.push(Action::ReportReady(at, permit));
            } else if holder.request.is_none() && holder.nonces < self.bounds.nonces {
                actions.push(Action::Ask(at, permit));
            }
            return;
        }
        let may_act = echo || (self.has(Mistake::ActsOnGrant) && !holder.down);
        if may_act && !holder.down {
            actions.push(Action::Record(at, permit));
        }
        let left_in_service = holder.begun == Some(permit) && !holder.down && begun.is_some();
        if left_in_service && (!echo || self.has(Mistake::GivesBackAndActs)) {
            actions.push(Action::GiveBack(at, permit));
        }
        let untouched = holder.begun != Some(permit) && !holder.down;
        if untouched && holder.request.is_none() && !handed_back {
            actions.push(Action::HandBack(at, permit));
        }
        let may_ask = !handed_back || self.has(Mistake::ForgetsHandBack);
        if may_ask && holder.request.is_none() && holder.nonces < self.bounds.nonces {
            actions.push(Action::Ask(at, permit));
        }
    }

    /// Commits the entries that a leader may count as committed.
    fn commit(&self, state: &mut State, at: usize) {
        let leader = &state.voters[at];
        if !leader.leads {
            return;
        }
        let has = |voter: &&Voter, length: usize| {
            voter.term == leader.term && voter.log.get(..length) == leader.log.get(..length)
        };
        let needed = if self.has(Mistake::AgreesAlone) { 1 } else { VOTERS / 2 + 1 };
        let agreed = (1..=leader.log.len()).rev().find(|length| {
            let of_term = leader.log[length - 1].0 == leader.term;
            of_term && state.voters.iter().filter(|it| has(it, *length)).count() >= needed
        });
        let Some(length) = agreed else { return };
        let log: Vec<_> = leader.log[..length].iter().map(|(_, entry)| *entry).collect();
        let same = log.iter().zip(&state.committed).all(|(a, b)| a == b);
        state.diverged |= !same;
        if log.len() > state.committed.len() {
            state.committed = log;
        }
    }
}

impl Model for PermitModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let voter = Voter { term: 0, leads: false, log: Vec::new() };
        let holder = Holder { incarnation: 1, ..Holder::default() };
        vec![State {
            voters: vec![voter; VOTERS],
            committed: Vec::new(),
            diverged: false,
            holders: vec![holder; HOLDERS],
            messages: BTreeSet::new(),
            crashes: 0,
            overrides: 0,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        (0..VOTERS).for_each(|at| self.voter_actions(state, at, actions));
        (0..HOLDERS).for_each(|at| self.holder_actions(state, at, actions));
        if state.overrides < self.bounds.overrides {
            let open = self.permits_after(&state.committed);
            actions.extend(
                open.iter().flatten().map(|(permit, begun)| Action::Override(*permit, *begun)),
            );
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Elect(at, other) => {
                let term = state.voters.iter().map(|it| it.term).max().unwrap_or_default() + 1;
                (state.voters[at].term, state.voters[at].leads) = (term, true);
                state.voters[at].log.push((term, ModelEntry::Nothing));
                (state.voters[other].term, state.voters[other].leads) = (term, false);
            }
            Action::Replicate(at, other) => {
                let Voter { term, log, .. } = state.voters[at].clone();
                state.voters[other] = Voter { term, leads: false, log };
            }
            Action::Append(at, entry) => {
                let voter = &mut state.voters[at];
                voter.log.push((voter.term, entry));
            }
            Action::Override(permit, begun) => {
                state.overrides += 1;
                state.messages.insert(ModelEntry::Override { permit, begun });
            }
            Action::Learn(at, seen) => state.holders[at].applied = seen,
            Action::Ask(by, permit) => {
                let holder = &mut state.holders[by];
                holder.nonces += 1;
                let (incarnation, nonce) = (holder.incarnation, holder.nonces);
                holder.request = Some((permit, nonce));
                state.messages.insert(ModelEntry::Begin { by, permit, incarnation, nonce });
            }
            Action::GiveUp(at) => state.holders[at].request = None,
            Action::HandBack(by, permit) => {
                let holder = &mut state.holders[by];
                holder.handed_back = Some(permit);
                state.messages.insert(ModelEntry::NeverBegan {
                    by,
                    permit,
                    incarnation: holder.incarnation,
                });
            }
            Action::GiveBack(by, permit) => {
                let Holder { incarnation, applied: seen, .. } = state.holders[by];
                let held = self.permits_after(&state.committed[..seen])[by];
                let (_, begun) = held.and_then(|(_, begun)| begun)?;
                state.messages.insert(ModelEntry::Serves { by, permit, incarnation, begun });
            }
            Action::Record(at, permit) => {
                let holder = &mut state.holders[at];
                (holder.request, holder.begun, holder.acts) = (None, Some(permit), true);
            }
            Action::Act(at) => {
                let holder = &mut state.holders[at];
                (holder.acts, holder.down) = (false, true);
            }
            Action::Serve(at) => {
                let holder = &mut state.holders[at];
                (holder.down, holder.renewed) = (false, true);
            }
            Action::ReportReady(by, permit) => {
                let incarnation = state.holders[by].incarnation;
                state.messages.insert(ModelEntry::Ready { by, permit, incarnation });
            }
            Action::Crash(by) => {
                state.crashes += 1;
                let holder = &mut state.holders[by];
                holder.incarnation += 1;
                (holder.request, holder.acts, holder.handed_back, holder.applied) =
                    (None, false, None, 0);
                state.messages.insert(ModelEntry::Live { by, incarnation: holder.incarnation });
            }
        }
        for at in 0..VOTERS {
            self.commit(&mut state, at);
        }
        state.voters.sort();
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no more than one is down", |_: &Self, state: &State| {
                state.holders.iter().filter(|it| it.down).count() <= 1
            }),
            Property::always(
                "who is down has a permit that has begun",
                |model: &Self, state: &State| {
                    let held = model.permits_after(&state.committed);
                    let covered = |(holder, held): (&Holder, &OpenPermit)| {
                        !holder.down || held.is_some_and(|(_, begun)| begun.is_some())
                    };
                    state.holders.iter().zip(held.iter()).all(covered)
                },
            ),
            Property::always("what was agreed stays", |_: &Self, state: &State| !state.diverged),
            Property::sometimes("all are on the new release", |model: &Self, state: &State| {
                let closed = model.permits_after(&state.committed).iter().all(Option::is_none);
                closed && state.holders.iter().all(|it| it.renewed && !it.down)
            }),
        ]
    }
}
