//! Care of the services, with or without a rollout: the word on shared failures, alarms, and servers that come and go.

use core::time::Duration;

use super::alarms::Checkup;
use super::presence::FAREWELL;
use super::{Coordinator, Output};
use crate::fleet::Fleet;
use crate::fleet::command::Command;
use crate::fleet::departure::Departure;
use crate::fleet::settings::SettingsCommand;
use crate::fleet::settings::newcomers::{Lack, Parity, ParityReport};
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_base::time::{Instant, UnixTime};

/// Pause between two checkups of the services. Each adds at most two entries for a group to the log.
const CHECKUP_EVERY: Duration = Duration::from_millis(1_900);

/// Time without a serving server after which a new one starts without the group's files. A restart of a daemon is shorter.
const UNSERVED_TIMEOUT: Duration = Duration::from_secs(10);

impl Coordinator {
    /// Tells each failing server whether it stays in the balancers: at once, and again in each round, as a message may be lost.
    pub(super) fn tell_failing(&mut self, now: Instant, fleet: &Fleet) {
        self.evidence.follow_outages(now, fleet);
        let before = core::mem::take(&mut self.words);
        for name in fleet.groups().keys() {
            // A new leader that has not heard most servers yet must not take back the word of the last one.
            let outage = self
                .evidence
                .outage(name)
                .filter(|it| it.is_shared || self.evidence.has_listened(now));
            let Some(outage) = outage else { continue };
            let stays = outage.keeps_running();
            let word = (stays, self.evidence.round());
            for key in outage.running.iter().map(|node| (*node, name.clone())) {
                if before.get(&key) != Some(&word) {
                    self.outputs.push_back(Output::SharedFailure(key.0, name.clone(), stays));
                }
                self.words.insert(key, word);
            }
        }
    }

    /// Records crashes and alarms, and follows the servers that come and go.
    pub(super) fn check_services(&mut self, (now, wall): (Instant, UnixTime), fleet: &Fleet) {
        if fleet.level() < Level::FOURTH
            || now < self.checkup_at
            || !self.evidence.has_listened(now)
        {
            return;
        }
        self.checkup_at = now.after(CHECKUP_EVERY);
        self.evidence.tidy_requests(now, fleet);
        let evidence = &self.evidence;
        for (name, group) in fleet.groups() {
            let news = Checkup { now, wall, fleet, evidence, name, group }
                .news()
                .map(Command::RecordHealth);
            // The first of these changes the generation of the group, which the second names.
            let presence = evidence.presence(now, fleet, (name, group)).map(Command::SetPresence);
            let step = presence
                .or_else(|| evidence.catch_up(now, fleet, (name, group)).map(Command::CatchUp));
            self.outputs.extend(news.into_iter().chain(step).map(Output::Propose));
        }
        self.admit_needed_servers(now, fleet);
        self.remove_leavers(now, fleet);
    }

    /// Lets new servers start without the files of a group that no other server has served for a while.
    fn admit_needed_servers(&mut self, now: Instant, fleet: &Fleet) {
        let before = core::mem::take(&mut self.unserved_since);
        for (name, group) in fleet.groups() {
            let awaits_files =
                |node: &NodeId| matches!(fleet.lack(group, *node), Some(Lack::Files(_)));
            let waiting = Vec::from_iter(group.members.keys().copied().filter(awaits_files));
            // A server that a rollout restarts is back before a new one could start.
            let is_serving = |node| {
                self.evidence.serves_well(now, fleet, name, node)
                    || self.evidence.outage(name).is_some_and(|outage| outage.keeps_in(node))
                    || self.evidence.is_restarting(now, fleet, name, node)
            };
            if waiting.is_empty() || group.counted().any(is_serving) {
                continue;
            }
            let since = before.get(name).copied().unwrap_or(now);
            self.unserved_since.insert(name.clone(), since);
            for node in waiting.into_iter().filter(|_| now.since(since) >= UNSERVED_TIMEOUT) {
                let (group, person) = (name.clone(), String::new());
                let report =
                    ParityReport { group, node, lines: None, parity: Parity::Needed(()), person };
                self.outputs
                    .push_back(Output::Propose(Command::Settings(SettingsCommand::Parity(report))));
            }
        }
    }

    /// Removes the members that have left, once they have had time to hear of that.
    fn remove_leavers(&mut self, now: Instant, fleet: &Fleet) {
        self.left.retain(|node, _| fleet.has_left(*node));
        for (node, _) in fleet.members().iter().filter(|(_, member)| member.has_left) {
            if now.since(*self.left.entry(*node).or_insert(now)) >= FAREWELL {
                self.outputs
                    .push_back(Output::Propose(Command::Depart(Departure::Complete(*node))));
            }
        }
    }
}
