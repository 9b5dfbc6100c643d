//! Request counts of each deployment over the whole of a group's last rollout, in bounded memory.

use std::collections::BTreeMap;

use super::history::Second;
use crate::Deployment;
use crate::request_counts::RequestCount;
use baton_base::id::RolloutId;

/// Maximum number of steps in a timeline. When it is reached, adjacent steps are merged in pairs.
const STEPS_MAX: u64 = 60;

/// Requests in steps of equal length, starting when this leader learned of the rollout.
#[derive(Clone, Debug, Default)]
pub struct RequestTimeline {
    pub rollout: Option<RolloutId>,
    pub began_at: Second,
    /// Last second, once the rollout is over.
    pub ended_at: Option<Second>,
    /// Seconds in each step.
    pub step_seconds: u64,
    /// Requests of each deployment in each step.
    pub deployments: BTreeMap<Deployment, Vec<RequestCount>>,
    /// How many of these requests came from visits, baton's own test requests.
    visit_requests: BTreeMap<Deployment, u64>,
}

impl RequestTimeline {
    /// Starts a new timeline for a new rollout, and ends the timeline when `rollout` is `None`.
    pub fn track_rollout(&mut self, now: Second, rollout: Option<RolloutId>) {
        if rollout.is_none() {
            self.ended_at.get_or_insert(now);
        } else if rollout != self.rollout {
            *self = Self { rollout, began_at: now, step_seconds: 2, ..Self::default() };
        }
    }

    pub(super) fn add(&mut self, now: Second, deployment: Deployment, count: RequestCount) {
        if self.rollout.is_none() || self.ended_at.is_some() {
            return;
        }
        let elapsed_seconds = now.saturating_sub(self.began_at);
        while elapsed_seconds / self.step_seconds >= STEPS_MAX {
            self.step_seconds *= 2;
            for steps in self.deployments.values_mut() {
                *steps = steps.chunks(2).map(|pair| pair.iter().copied().sum()).collect();
            }
        }
        let steps = self.deployments.entry(deployment).or_default();
        steps.resize((elapsed_seconds / self.step_seconds) as usize + 1, RequestCount::default());
        if let Some(last) = steps.last_mut() {
            *last += count;
        }
    }

    /// Records that `count` of the requests that a balancer counted came from a visit.
    pub fn exclude_visit_requests(&mut self, deployment: Deployment, count: u64) {
        let sum = self.visit_requests.entry(deployment).or_default();
        *sum = sum.saturating_add(count);
    }

    /// Returns all requests to a deployment, except those of visits.
    pub fn total(&self, deployment: Deployment) -> RequestCount {
        let total: RequestCount =
            self.deployments.get(&deployment).into_iter().flatten().copied().sum();
        RequestCount {
            served: total
                .served
                .saturating_sub(self.visit_requests.get(&deployment).copied().unwrap_or_default()),
            ..total
        }
    }
}
