//! The loop that tells the HAProxy beside this node whose users need no cookie.

use std::time::{Duration, Instant};

use baton_balancer::HaProxyClient;
use baton_balancer::haproxy_cookie::{CookieSchedule, UnboundList};
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_rollout::state::ClusterState;

use crate::driver::NodeHandle;

/// Shorter than the time from the start of a rollout to the first response of a new instance.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Between rollouts, only a reload of HAProxy changes the list.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts a loop for each group, because the silent agents of one must not delay the others.
pub(crate) fn start(node: &NodeHandle) {
    let haproxy = HaProxyClient {
        socket: node.balancer.haproxy.clone(),
        backends: node.balancer.backends.clone(),
    };
    for group in haproxy.backends.keys() {
        tokio::spawn(run(node.clone(), haproxy.clone(), UnboundList::new(group.clone())));
    }
}

async fn run(node: NodeHandle, haproxy: HaProxyClient, mut list: UnboundList) {
    let mut last_update: Option<(Instant, CookieSchedule)> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let group = list.group().clone();
        let schedule = node.inspect(move |state, _| {
            schedule(state.cluster(), &group).filter(|_| state.agent().has_current_log())
        });
        // Binding users never does harm, so it is the choice without news of the group.
        let schedule = schedule.await.flatten().unwrap_or(CookieSchedule::Always);
        let is_idle = !matches!(schedule, CookieSchedule::WhileTwoServe(_))
            && last_update
                .as_ref()
                .is_some_and(|(at, last)| *last == schedule && at.elapsed() < IDLE_INTERVAL);
        if !is_idle {
            list.update(&haproxy, &schedule).await;
            last_update = Some((Instant::now(), schedule));
        }
    }
}

fn schedule(cluster: &ClusterState, name: &GroupName) -> Option<CookieSchedule> {
    let group = cluster.groups().get(name)?;
    let members = group.members.iter().filter_map(|(node, member)| {
        Some((cluster.members().get(node)?.name.clone(), member.ports.agent_check))
    });
    Some(match group.may_serve_two_releases(cluster) {
        _ if group.has_affinity() => CookieSchedule::Always,
        true => CookieSchedule::WhileTwoServe(
            members.filter_map(|(name, port)| Some((name, port?))).collect_map(),
        ),
        false => CookieSchedule::Never(members.map(|(name, _)| name).collect_set()),
    })
}
