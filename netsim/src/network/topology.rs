//! Networks in which some links are missing for good. In each of them the founder, host 0, reaches all
//! other hosts.

use baton_base::rng::Rng;

use crate::engine::event::Host;
use crate::engine::world::World;

/// The host that has all its links.
pub(crate) const HUB: Host = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TopologyKind {
    /// Each host has only its link to the hub.
    Star,
    /// Two cliques, which only the hub and one more host belong to both.
    TwoCliques,
    /// Two in three hosts accept no connections, as behind NAT.
    DialOutOnly,
    /// A third of the links lose all packets in one direction.
    OneWayLoss,
}

#[derive(Clone, Debug)]
pub(crate) struct Topology {
    blocked_directions: Vec<(Host, Host)>,
    hosts_behind_nat: Vec<Host>,
    /// Whether the links are missing from the start, and not only once the voters have been chosen.
    pub(crate) is_from_start: bool,
}

impl Topology {
    pub(crate) fn draw(seed: u64, hosts: usize) -> Self {
        use TopologyKind::{DialOutOnly, OneWayLoss, Star, TwoCliques};
        let mut rng = Rng::new(seed ^ 0x746f_706f_6c6f_6779);
        let kind = [Star, TwoCliques, DialOutOnly, OneWayLoss][(seed % 4) as usize];
        let directions = (1..hosts).flat_map(|from| (1..hosts).map(move |to| (from, to)));
        let is_blocked = |(from, to): &(Host, Host)| match kind {
            Star => true,
            TwoCliques => from % 2 != to % 2 && ![from, to].contains(&&(hosts - 1)),
            DialOutOnly => false,
            OneWayLoss => rng.chance(1, 6),
        };
        Self {
            blocked_directions: directions.filter(|(a, b)| a != b).filter(is_blocked).collect(),
            hosts_behind_nat: (1..hosts).filter(|it| kind == DialOutOnly && it % 3 != 0).collect(),
            is_from_start: (seed / 4).is_multiple_of(2),
        }
    }

    pub(crate) fn impose(&self, world: &mut World) {
        world.note(&format!("links go missing: {self:?}"));
        world.partition(&self.blocked_directions);
        world.net.hosts_behind_nat.extend(&self.hosts_behind_nat);
    }

    pub(crate) fn lift(&self, world: &mut World) {
        world.tally.record("topology lifted");
        world.heal(&self.blocked_directions);
        world.net.hosts_behind_nat.clear();
    }
}
