//! What a node knows of the balancer on its own machine. Its agent passes that on to the leader,
//! and does not look inside.

use std::collections::{BTreeMap, BTreeSet};

use super::config_warning::{self, BalancerConfigWarning, CONFIG_WARNINGS_MAX};
use super::reading::{BalancerReading, BalancerStatus};
use crate::site::closure::ClosureReport;
use crate::visit::BalancerSite;
use crate::visit::real_site::{SiteVisitResult, SiteVisits};
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, Round};
use baton_base::time::Instant;

/// Maximum age of a balancer reading in a report: four times the polling interval.
const READING_AGE_MAX: core::time::Duration = core::time::Duration::from_secs(2);

#[derive(Debug)]
struct LatestReading {
    at: Instant,
    /// Last report round that this node had seen when the reading arrived.
    round: Round,
    reading: BalancerReading,
}

/// What the runtime has found out about the balancer, for one group.
#[derive(Clone, Debug)]
pub enum BalancerEvent {
    Status(BalancerStatus),
    /// All warnings about its configuration.
    Warnings(Vec<BalancerConfigWarning>),
    /// The group's site, if the balancer reaches the group by HTTP.
    Site(Option<BalancerSite>),
    /// Whether the site lacks baton's rules, so that it serves private files and has no maintenance
    /// page.
    LacksRules(bool),
    /// How far the site is closed for the group's maintenance.
    Closure(Option<ClosureReport>),
    Visited(SiteVisitResult),
}

#[derive(Debug, Default)]
pub struct LocalSites {
    readings: BTreeMap<GroupName, LatestReading>,
    pub warnings: BTreeMap<GroupName, Vec<BalancerConfigWarning>>,
    pub sites: BTreeMap<GroupName, BalancerSite>,
    pub without_rules: BTreeSet<GroupName>,
    pub closures: BTreeMap<GroupName, ClosureReport>,
    pub visits: SiteVisits,
}

impl LocalSites {
    /// `round` is the last report round that this node has seen.
    pub fn observe(&mut self, now: Instant, round: Round, group: GroupName, event: BalancerEvent) {
        match event {
            // Each reading starts after the previous one has arrived, so it shows a later state.
            BalancerEvent::Status(status) => {
                let begun_in = self.readings.get(&group).map(|it| it.round).unwrap_or_default();
                let reading = BalancerReading { round: begun_in, status };
                self.readings.insert(group, LatestReading { at: now, round, reading });
            }
            BalancerEvent::Warnings(mut warnings) => {
                warnings.truncate(CONFIG_WARNINGS_MAX);
                self.warnings.insert(group, warnings);
            }
            BalancerEvent::Site(Some(site)) => _ = self.sites.insert(group, site),
            BalancerEvent::Site(None) => _ = self.sites.remove(&group),
            BalancerEvent::LacksRules(true) => _ = self.without_rules.insert(group),
            BalancerEvent::LacksRules(false) => _ = self.without_rules.remove(&group),
            BalancerEvent::Closure(Some(closure)) => _ = self.closures.insert(group, closure),
            BalancerEvent::Closure(None) => _ = self.closures.remove(&group),
            BalancerEvent::Visited(visit) => self.visits.on_ended(now, group, visit),
        }
    }

    pub fn fresh_readings(&self, now: Instant) -> BTreeMap<GroupName, BalancerReading> {
        let readings = self.readings.iter().filter(|(_, it)| now.since(it.at) <= READING_AGE_MAX);
        readings.map(|(group, it)| (group.clone(), it.reading.clone())).collect_map()
    }

    pub fn warnings_for_leader(&self) -> BTreeMap<GroupName, Vec<BalancerConfigWarning>> {
        let groups =
            self.warnings.iter().map(|(name, it)| (name.clone(), config_warning::for_leader(it)));
        groups.filter(|(_, it)| !it.is_empty()).collect_map()
    }
}
