//! Recent health checks that balancers have sent for each group. They show whether a balancer
//! distinguishes the two slots (the two instances that a service can have on one server).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use baton_base::id::GroupName;

/// How long a check is remembered. The slowest cloud balancers check every five minutes.
const CHECK_TTL: Duration = Duration::from_secs(11 * 60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckKind {
    /// Health path of the whole server.
    WholeServer,
    /// Health path of the first slot.
    FirstSlot,
    /// Health path of the second slot.
    SecondSlot,
    /// Agent-check of either slot.
    Agent,
}

/// Times of the last two checks of each kind. A single check may have been sent by hand.
#[derive(Debug, Default)]
pub(crate) struct CheckHistory(BTreeMap<(GroupName, CheckKind), (Option<Instant>, Instant)>);

impl CheckHistory {
    pub(crate) fn record(&mut self, now: Instant, group: &GroupName, kind: CheckKind) {
        self.0
            .entry((group.clone(), kind))
            .and_modify(|it| *it = (Some(it.1), now))
            .or_insert((None, now));
    }

    fn is_repeated(&self, now: Instant, group: &GroupName, kind: CheckKind) -> bool {
        self.0
            .get(&(group.clone(), kind))
            .and_then(|(previous_at, _)| *previous_at)
            .is_some_and(|it| now - it < CHECK_TTL)
    }

    pub(crate) fn checks_second_slot(&self, now: Instant, group: &GroupName) -> bool {
        self.0
            .get(&(group.clone(), CheckKind::SecondSlot))
            .is_some_and(|(_, checked_at)| now - *checked_at < CHECK_TTL)
            && !self.is_repeated(now, group, CheckKind::Agent)
    }

    pub(crate) fn checks_only_whole_server(&self, now: Instant, group: &GroupName) -> bool {
        self.is_repeated(now, group, CheckKind::WholeServer)
            && ![CheckKind::SecondSlot, CheckKind::Agent]
                .into_iter()
                .any(|it| self.is_repeated(now, group, it))
    }
}

/// A balancer that has stopped checking no longer counts after this time.
const CLIENT_TTL: Duration = Duration::from_secs(60);

/// Checks after which a client counts as a balancer, and not as an admin with `curl`.
const CLIENT_CHECKS_MIN: u32 = 3;

const CLIENTS_MAX: usize = 1024;

/// For each group and client, the number of its checks in a row, and the time of the last one.
#[derive(Debug, Default)]
pub(crate) struct RegularClients(BTreeMap<(GroupName, IpAddr), (u32, Instant)>);

impl RegularClients {
    pub(crate) fn record(&mut self, now: Instant, group: &GroupName, client: IpAddr) {
        let key = (group.clone(), client.to_canonical());
        let count = self
            .0
            .remove(&key)
            .filter(|(_, at)| now - *at < CLIENT_TTL)
            .map_or(0, |(count, _)| count);
        if self.0.len() >= CLIENTS_MAX {
            self.0.retain(|_, (_, at)| now - *at < CLIENT_TTL);
        }
        if self.0.len() < CLIENTS_MAX {
            self.0.insert(key, (count.saturating_add(1), now));
        }
    }

    pub(crate) fn of(&self, now: Instant, group: &GroupName) -> Vec<IpAddr> {
        let clients = self.0.iter().filter(|((name, _), (count, at))| {
            name == group && *count >= CLIENT_CHECKS_MIN && now - *at < CLIENT_TTL
        });
        clients.map(|((_, client), _)| *client).collect()
    }
}
