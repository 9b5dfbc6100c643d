//! Model of visits to the real site: baton's own test requests, which go through the balancer. The
//! daemon on the balancer's host makes them if the balancer reports routes.

use core::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_protocol::node::Input;
use baton_traffic::balancer::local::BalancerEvent;
use baton_traffic::visit::real_site::{ServingRelease, SiteVisitRequest, SiteVisitResult};
use baton_traffic::visit::{BalancerSite, VisitResponse, VisitResult};

use crate::engine::daemon_events::DaemonEvent;
use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::host::balancer::SimulatedBalancer;
use crate::host::store::ReleaseBehavior;
use crate::host::users::BrokenPart;
use crate::run::mesh::group;

/// Longest time of a visit.
const VISIT_DURATION_MAX: Duration = Duration::from_millis(600);

impl World {
    /// Announces the site to the daemon on the balancer's host, unless the daemon already knows it.
    pub(super) fn announce_site(&mut self, host: Host) {
        let is_unknown = self.hosts[host]
            .daemon
            .as_ref()
            .is_some_and(|daemon| !daemon.agent().balancer().sites.contains_key(&group()));
        if is_unknown && self.load().is_some_and(|load| load.routes > 0) {
            self.feed(
                host,
                Input::Balancer(group(), BalancerEvent::Site(Some(BalancerSite::default()))),
            );
        }
    }

    /// Whether the balancer sends traffic only to instances of a release that returns errors.
    pub(crate) fn serves_only_failing_release(&self) -> bool {
        let mut targets = self.balancer.iter().flat_map(SimulatedBalancer::targets).peekable();
        targets.peek().is_some()
            && targets.all(|(host, slot)| {
                self.release_behavior(host, slot) == Some(ReleaseBehavior::Errs)
            })
    }

    /// Requests the front page from one instance of each release.
    pub(crate) fn visit_real_site(&mut self, visitor: Host, request: &SiteVisitRequest) {
        let new_release = self
            .checker
            .newest_state()
            .groups()
            .get(&group())
            .and_then(|group| group.active_rollout())
            .map(|rollout| rollout.release);
        let can_break = self.load().is_some_and(|load| {
            load.breaks == BrokenPart::RealSite
                && (self.conditions.failing_release_had_all_traffic || !load.is_late)
        });
        let results_by_side =
            self.balancer.iter().flat_map(SimulatedBalancer::targets).filter_map(|(host, slot)| {
                let machine = &self.hosts[host];
                let slot = if machine.shares_socket() { machine.service.slot } else { slot };
                let side = if Some(machine.instance(slot).release()?) == new_release {
                    ServingRelease::New
                } else {
                    ServingRelease::Old
                };
                let is_broken = can_break
                    && (self.now < self.conditions.burst.1
                        || self.release_behavior(host, slot) == Some(ReleaseBehavior::Errs));
                let response =
                    if is_broken { VisitResponse::Loop } else { self.front_page(host, slot) };
                request
                    .addresses_by_release
                    .contains_key(&side)
                    .then(|| (side, VisitResult::from_front_page("/", response)))
            });
        let visit = Box::new(SiteVisitResult {
            id: request.id,
            results: results_by_side.collect_map().into_iter().collect(),
            ..SiteVisitResult::default()
        });
        let (delay, daemon_run) =
            (self.random_up_to(VISIT_DURATION_MAX), self.hosts[visitor].daemon_run);
        self.schedule_in(
            delay,
            Event::Daemon(visitor, DaemonEvent::SiteVisited { daemon_run, visit }),
        );
    }
}
