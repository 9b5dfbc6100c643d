//! Per-second request counts of each instance of a group over the last minutes, derived from the
//! balancers' counters.
//!
//! An instance is one deployment on one server.

use std::collections::{BTreeMap, VecDeque};

use super::exemptions::Exemptions;
use super::symptom::Symptom;
use super::timeline::RequestTimeline;
use crate::Deployment;
use crate::request_counts::RequestCount;
use crate::routes::counts::{RequestOutcome, RouteCount};
use crate::routes::history::RouteHistory;
use crate::routes::stalls::StalledRequests;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, RevisionId};
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_spec::intended::IntendedResponses;

/// Seconds for which requests are remembered.
pub const HISTORY_SECONDS: u64 = 300;
/// Longest gap between two samples, in seconds, whose requests are still counted. During a longer
/// gap, the server may have changed its deployment twice.
const GAP_MAX: u64 = 3;

/// Second of the leader's clock.
pub type Second = u64;
/// Requests per second. It has an entry for every second in which a balancer was seen to use the
/// instances, even without requests.
pub type RequestSeries = BTreeMap<Second, RequestCount>;

pub fn second(now: Instant) -> Second {
    now.since(Instant::ZERO).as_secs()
}

/// Counter of one balancer for one instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CounterId {
    /// Node that reads the balancer.
    pub watcher: NodeId,
    pub node: NodeId,
    pub slot: Slot,
}

/// What one reading of a balancer shows about an instance.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestObservation<'a> {
    /// Deployment that responds, unless an instance there is draining or stopping.
    pub deployment: Option<Deployment>,
    /// Whether the balancer sends new requests.
    pub gets_requests: bool,
    /// Requests since the balancer loaded its configuration.
    pub count: RequestCount,
    /// Requests since the previous reading, if the balancer reports paths.
    pub routes: Option<&'a [RouteCount]>,
    pub stalled_requests: Option<u32>,
    /// Whether a visit (baton's own test requests) reaches the instance's page.
    pub reaches_page: bool,
    pub intended: Option<&'a IntendedResponses>,
}

#[derive(Clone, Copy, Debug)]
struct CounterSample {
    at: Second,
    count: RequestCount,
    /// Deployment that gets the requests from here on.
    deployment: Option<Deployment>,
    has_routes: bool,
}

/// Requests of one group. A new leader begins without any.
#[derive(Debug, Default)]
pub struct RequestHistory {
    last_samples: BTreeMap<CounterId, CounterSample>,
    instances: BTreeMap<(NodeId, Deployment), VecDeque<(Second, RequestCount)>>,
    /// Requests since the start of the last rollout.
    pub timeline: RequestTimeline,
    /// Requests of each route.
    pub routes: RouteHistory,
    pub stalls: StalledRequests,
    revision: Option<RevisionId>,
    /// Revision that was in force before the present one.
    pub replaced_revision: Option<RevisionId>,
    /// Deployment that answers even a visit (baton's own test requests) of the real site with 429.
    pub rate_limited_deployment: Option<Deployment>,
}

impl RequestHistory {
    pub fn observe(&mut self, now: Second, id: CounterId, server: RequestObservation<'_>) {
        let count = server.count;
        let last_sample = self.last_samples.get(&id).copied();
        // The balancer counts connections that a restart ends as errors, but they belong to neither
        // deployment. So a deployment counts only from the first sample in which the balancer sends
        // to it.
        let deployment = server.deployment.filter(|responding| {
            server.gets_requests
                || last_sample
                    .is_some_and(|last_sample| last_sample.deployment == Some(*responding))
        });
        self.last_samples.insert(
            id,
            CounterSample { at: now, count, deployment, has_routes: server.routes.is_some() },
        );
        if let Some(stalled) = server.stalled_requests {
            self.stalls.record_sample(now, id, deployment, stalled);
        }
        let last_sample = last_sample.filter(|sample| {
            sample.deployment == deployment && now.saturating_sub(sample.at) <= GAP_MAX
        });
        // After a reload, the balancer counts from 0 again. That loses the requests of one sample.
        if let Some((deployment, new_requests)) =
            deployment.zip(last_sample.and_then(|it| count.checked_sub(it.count)))
            && (server.gets_requests || new_requests != RequestCount::default())
        {
            let reaches_page =
                server.reaches_page && self.rate_limited_deployment != Some(deployment);
            let exemptions =
                Exemptions { intended: server.intended, reaches_page, route_history: &self.routes };
            // A report may repeat the last sample.
            let routes = server
                .routes
                .into_iter()
                .flatten()
                .filter(|_| new_requests != RequestCount::default());
            let routes = Vec::from_iter(routes.filter(|route_count| {
                !matches!(route_count.outcome, RequestOutcome::Error(_))
                    || !exemptions.covers(route_count)
            }));
            let judged_requests = exemptions.apply(new_requests, server.routes);
            self.add(now, (id.node, deployment), judged_requests);
            routes
                .into_iter()
                .for_each(|route_count| self.routes.add(now, (id.node, deployment), route_count));
        }
    }

    pub fn add(&mut self, now: Second, instance: (NodeId, Deployment), count: RequestCount) {
        let series = self.instances.entry(instance).or_default();
        match series.back_mut().filter(|(second, _)| *second == now) {
            Some((_, sum)) => *sum += count,
            None => series.push_back((now, count)),
        }
        self.timeline.add(now, instance.1, count);
    }

    /// Whether the instances of `deployment` serve less than half as many requests from the second
    /// `from` on as the instances of `previous` did.
    ///
    /// This tells a broken site from a scanner. A scanner only adds 4xx responses, even if a
    /// balancer sends all its requests to one server.
    pub fn has_lost_users(
        &self,
        (deployment, from): (Deployment, Second),
        previous: Deployment,
    ) -> bool {
        let rate = |deployment, from| {
            let instances = self.instances.keys().filter(|(_, it)| *it == deployment);
            let served = instances
                .flat_map(|it| self.seconds(*it, from))
                .map(|(_, it)| Symptom::Refused.as_failures(it).served);
            let (sum, seconds) = served
                .fold((0_u64, 0_u64), |(sum, seconds), it| (sum.saturating_add(it), seconds + 1));
            sum as f64 / seconds.max(1) as f64
        };
        2.0 * rate(deployment, from) < rate(previous, 0)
    }

    /// Returns a copy in which requests with `symptom` count as failures. Each instance of
    /// `deployment` is included only after its warm-up, which starts at the second `from` at the
    /// earliest.
    pub fn with_symptom_as_failure(
        &self,
        symptom: Symptom,
        (deployment, from): (Deployment, Second),
    ) -> Self {
        let series = |instance: &(NodeId, Deployment)| {
            let is_new = instance.1 == deployment;
            let first_second =
                if is_new { self.warmup_end(*instance, from, symptom.warmup_seconds()) } else { 0 };
            let seconds = self.seconds(*instance, first_second);
            (*instance, seconds.map(|(second, it)| (second, symptom.as_failures(it))).collect())
        };
        Self { instances: self.instances.keys().map(series).collect_map(), ..Self::default() }
    }

    /// Sums the requests of `deployment` from the second `from` on. It skips the first `warmup`
    /// seconds that each instance has had since `start_second`.
    pub fn total_after_warmup(
        &self,
        (deployment, start_second): (Deployment, Second),
        warmup: u64,
        from: Second,
    ) -> RequestCount {
        let instances = self.instances.keys().filter(|(_, it)| *it == deployment);
        let seconds = |instance: &_| {
            self.seconds(*instance, self.warmup_end(*instance, start_second, warmup).max(from))
        };
        instances.flat_map(seconds).map(|(_, count)| count).sum()
    }

    pub fn warmup_end(
        &self,
        instance: (NodeId, Deployment),
        start_second: Second,
        warmup: u64,
    ) -> Second {
        self.seconds(instance, start_second)
            .next()
            .map_or(start_second, |(first, _)| first + warmup)
    }

    /// Returns the last second in which a balancer was seen to use `deployment`.
    pub fn last_second(&self, deployment: Deployment) -> Option<Second> {
        let deployment_series = self.instances.iter().filter(|((_, it), _)| *it == deployment);
        deployment_series.filter_map(|(_, series)| Some(series.back()?.0)).max()
    }

    /// Notes the revision that is in force.
    pub fn track_revision(&mut self, in_force: RevisionId) {
        let last_revision = self.revision.replace(in_force).filter(|it| *it != in_force);
        self.replaced_revision = last_revision.or(self.replaced_revision);
    }

    pub fn prune(&mut self, now: Second) {
        self.routes.prune(now);
        let is_old = |second: Second| second + HISTORY_SECONDS < now;
        self.last_samples.retain(|_, it| !is_old(it.at));
        self.instances.retain(|_, series| {
            series.drain(..series.partition_point(|(second, _)| is_old(*second)));
            !series.is_empty()
        });
    }

    /// Returns a copy with only the chosen instances.
    #[must_use]
    pub fn filtered(&self, is_chosen: impl Fn(NodeId, Deployment) -> bool) -> Self {
        let chosen_instances =
            self.instances.iter().filter(|((node, deployment), _)| is_chosen(*node, *deployment));
        Self {
            instances: chosen_instances.map(|(key, it)| (*key, it.clone())).collect_map(),
            ..Self::default()
        }
    }

    /// Whether any balancer reports the paths of its requests.
    pub fn has_routes(&self) -> bool {
        self.last_samples.values().any(|sample| sample.has_routes)
    }

    /// Returns whether any balancer counts requests.
    pub fn is_counted(&self) -> bool {
        !self.last_samples.is_empty()
    }

    /// Returns the requests of each instance from the second `from` on.
    pub fn totals(
        &self,
        from: Second,
    ) -> impl Iterator<Item = ((NodeId, Deployment), RequestCount)> {
        self.instances.keys().map(move |instance| {
            (*instance, self.seconds(*instance, from).map(|(_, count)| count).sum())
        })
    }

    /// Returns the requests of one instance from the second `from` on.
    pub fn seconds(
        &self,
        instance: (NodeId, Deployment),
        from: Second,
    ) -> impl Iterator<Item = (Second, RequestCount)> {
        let series = self.instances.get(&instance).into_iter();
        series
            .flat_map(move |seconds| {
                seconds.range(seconds.partition_point(|(second, _)| *second < from)..)
            })
            .copied()
    }

    /// Returns the requests of the chosen instances together, from the second `from` on.
    pub fn series(
        &self,
        from: Second,
        is_chosen: impl Fn(NodeId, Deployment) -> bool,
    ) -> RequestSeries {
        let chosen_instances =
            self.instances.keys().filter(|(node, deployment)| is_chosen(*node, *deployment));
        let mut combined_series = RequestSeries::new();
        for (second, count) in chosen_instances.flat_map(|it| self.seconds(*it, from)) {
            *combined_series.entry(second).or_default() += count;
        }
        combined_series
    }
}
