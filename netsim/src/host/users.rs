//! Model of user traffic: the requests that reach the balancer, and why they fail.

use core::time::Duration;

use baton_base::id::{ReleaseId, Sequence};
use baton_base::rng::Rng;
use baton_base::time::Instant;
use baton_release::header::ReadHeader as _;
use serde::Deserialize;

use crate::engine::event::{Host, ProcessStep};
use crate::engine::world::World;
use crate::faults::fault::seconds;
use crate::host::service::ServiceInstance;
use crate::host::store::{Catalog, ReleaseBehavior};
use crate::run::mesh::group;

/// Share of the requests that need the database, in thousandths.
const DATABASE_REQUEST_PERMILLE: u64 = 500;

/// User traffic that reaches the balancer. All shares of failed requests are in thousandths.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct UserLoad {
    /// Requests in a second, on average.
    pub(crate) rate: u64,
    /// Share that fails with any release.
    pub(crate) errors: u64,
    /// Additional share that fails with a release whose behavior is "errs" or "broken".
    pub(crate) release_errors: u64,
    /// Additional share that fails with the releases before the last one whose migration has run.
    pub(crate) migration_errors: u64,
    /// Whether the failing release answers these requests with 404, as if the site had vanished.
    pub(crate) refuses: bool,
    /// Whether the failing release lets these requests hang until their clients give up.
    pub(crate) hangs: bool,
    /// Number of routes, which are all equally frequent. With 0, the balancer is like HAProxy: it
    /// reports no routes, and has no site to visit.
    pub(crate) routes: u64,
    /// Part of the site that a failing release or a burst of errors breaks.
    pub(crate) breaks: BrokenPart,
    /// Whether the failing release starts to return errors only once no old server gets traffic.
    pub(crate) is_late: bool,
    /// Host on which a further share fails with any release, and that share.
    pub(crate) bad_server: Option<(Host, u64)>,
    /// Time for which the first release serves before the next one is seeded.
    #[serde(with = "seconds")]
    pub(crate) before: Duration,
}

/// Part of a site that fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum BrokenPart {
    Everything,
    FirstRoute,
    /// The front page, and only through the balancer. No user requests it.
    RealSite,
}

impl Default for UserLoad {
    fn default() -> Self {
        Self {
            rate: 50,
            errors: 0,
            release_errors: 1_000,
            migration_errors: 0,
            refuses: false,
            hangs: false,
            routes: 0,
            breaks: BrokenPart::Everything,
            is_late: false,
            bad_server: None,
            before: Duration::ZERO,
        }
    }
}

/// Causes of failed requests that are outside of the servers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExternalConditions {
    pub(crate) database_down_until: Instant,
    /// Share of the requests that fail on all servers although their probes pass, and until when.
    pub(crate) burst: (u64, Instant),
    /// Whether a failing release has ever had all the traffic.
    pub(crate) failing_release_had_all_traffic: bool,
    /// Sequence of the newest release whose migration has run.
    pub(crate) migrated_to: Option<Sequence>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestResult {
    Succeeded,
    /// The request has failed because of the release that has answered it.
    FailedByRelease,
    Failed,
}

impl UserLoad {
    /// Draws the result of a request to an instance.
    pub(crate) fn serve(
        &self,
        now: Instant,
        (host, service, route): (Host, &ServiceInstance, u64),
        (conditions, catalog): (ExternalConditions, &Catalog),
        rng: &mut Rng,
    ) -> RequestResult {
        let has_failing_release =
            service.release().and_then(|it| catalog.get(&it)).is_some_and(|built| {
                matches!(built.behavior, ReleaseBehavior::Errs | ReleaseBehavior::Broken)
            });
        let is_route_broken = self.breaks == BrokenPart::Everything
            || (self.breaks == BrokenPart::FirstRoute && route == 0);
        let release_can_fail = has_failing_release
            && is_route_broken
            && (conditions.failing_release_had_all_traffic || !self.is_late);
        let unready_failure_permille = if service.listens() && now < conditions.database_down_until
        {
            DATABASE_REQUEST_PERMILLE
        } else {
            1_000
        };
        let sequence = || service.release().and_then(|it| sequence_of(catalog, it));
        let is_outdated = self.migration_errors > 0 && sequence() < conditions.migrated_to;
        let failure_shares = [
            is_outdated.then_some(self.migration_errors),
            Some(self.errors),
            (!service.is_ready()).then_some(unready_failure_permille),
            self.bad_server.filter(|(bad_host, _)| *bad_host == host).map(|(_, share)| share),
            (now < conditions.burst.1 && is_route_broken).then_some(conditions.burst.0),
        ];
        if failure_shares.into_iter().flatten().any(|share| rng.chance(share, 1_000)) {
            RequestResult::Failed
        } else if release_can_fail && rng.chance(self.release_errors, 1_000) {
            RequestResult::FailedByRelease
        } else {
            RequestResult::Succeeded
        }
    }
}

pub(crate) fn sequence_of(catalog: &Catalog, release: ReleaseId) -> Option<Sequence> {
    Some(catalog.get(&release)?.signed.header().ok()?.sequence)
}

impl World {
    /// Returns the requests of the users, if a balancer counts them.
    pub(crate) fn load(&self) -> Option<&UserLoad> {
        self.shape.balancer.as_ref()?.load.as_ref()
    }

    /// Stops the database, without which no probe passes.
    pub(crate) fn stop_database(&mut self, wait: Duration) {
        self.conditions.database_down_until =
            self.conditions.database_down_until.max(self.now.after(wait));
        for (host, process) in self.ready_processes(|_| true) {
            self.service_step(host, process, ProcessStep::Unready);
            self.service_step(host, process, ProcessStep::Ready); // takes effect when the database is back
        }
    }

    /// Once most servers have proved ready on a release with the behavior "hangs", makes all its
    /// instances unready.
    pub(crate) fn trigger_hangs(&mut self) {
        let Some(group) = self.checker.newest_state().groups().get(&group()) else { return };
        let is_hanging_release = |release: &_| {
            self.catalog.get(release).is_some_and(|it| it.behavior == ReleaseBehavior::Hangs)
        };
        let Some(release) = group.active_rollout().map(|it| it.release).filter(is_hanging_release)
        else {
            return;
        };
        if 2 * group.members.values().filter(|it| it.running == Some(release)).count()
            > group.members.len()
        {
            for (host, process) in self.ready_processes(|it| it.release() == Some(release)) {
                self.service_step(host, process, ProcessStep::Unready);
            }
        }
    }

    fn ready_processes(&self, is_chosen: impl Fn(&ServiceInstance) -> bool) -> Vec<(Host, u64)> {
        let instances = (0..).zip(&self.hosts).flat_map(|(host, machine)| {
            machine.slots().map(move |slot| (host, machine.instance(slot)))
        });
        instances
            .filter(|(_, it)| it.is_ready() && is_chosen(it))
            .map(|(host, it)| (host, it.process_number))
            .collect()
    }
}
