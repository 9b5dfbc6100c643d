//! Integration with the load balancer (HAProxy or nginx) that runs on the same machine as this
//! node.
//!
//! The node polls the balancer to learn which servers get traffic and how many of their requests
//! fail. Rollouts need this to drain a server, and for the error guard. HAProxy gets each server's
//! weight from that server's agent (its `agent-check` port). nginx cannot do that, so the node
//! queries the agents and reloads nginx.
//!
//! [`haproxy`] reads HAProxy, and [`haproxy_config`] edits its configuration. [`nginx`] does both
//! for nginx. [`domains`] manages the TLS certificates of the nginx sites that baton writes.

pub mod address_probe;
mod agent_query;
mod backlog;
pub mod binary;
mod connections;
mod cookie;
pub mod domains;
pub mod haproxy;
pub mod haproxy_checks;
pub mod haproxy_config;
pub mod haproxy_cookie;
mod haproxy_latency;
pub mod haproxy_processes;
mod haproxy_stats;
pub mod nginx;
pub mod remote_setup;
pub mod site_frontend;
pub mod state_file;

use std::sync::Arc;
use std::time::Duration;

use baton_agent::server_list::ServerList;
use baton_base::id::GroupName;
use baton_traffic::balancer::config_warning::BalancerConfigWarning;
use baton_traffic::balancer::reading::BalancerStatus;
use baton_traffic::site::closure::ClosureReport;
use baton_traffic::visit::BalancerSite;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};

pub use haproxy::{HaProxyClient, main_backend};
use haproxy_config::update::ServerListUpdate;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Poll interval at the start of a drain, and how long it applies. HAProxy queries an agent every
/// 0.5 to 2 seconds.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(50);
const FAST_POLL_DURATION: Duration = Duration::from_secs(3);

/// Minimum fast poll interval, as a multiple of the time that a poll takes. It limits the load on a
/// balancer with thousands of servers.
const FAST_POLL_PAUSE_FACTOR: u32 = 10;

/// What one poll of a balancer shows about one group.
pub struct BalancerObservation {
    pub group: GroupName,
    pub status: BalancerStatus,
    /// Lines of the balancer's configuration that interfere with baton.
    pub warnings: Vec<BalancerConfigWarning>,
    /// Site that leads to the group, if the balancer proxies to the group by HTTP.
    pub site: Option<BalancerSite>,
    /// How far the balancer has closed the group's sites for maintenance. `None` unless the group
    /// is in maintenance.
    pub closure: Option<ClosureReport>,
}

/// Load balancer on this machine.
#[allow(async_fn_in_trait)] // each balancer has a thread of its own
pub trait LocalBalancer {
    /// Makes sure that the balancer uses the weights that the agents report. Returns for each group
    /// the balancer's servers, the traffic that it sends to each, and their failed requests.
    async fn poll(&mut self) -> Vec<BalancerObservation>;

    /// Replaces the server list of one group. After an error, the list is unchanged.
    async fn update_servers(
        update: &mut ServerListUpdate<'_>,
        new_list: &ServerList,
    ) -> Result<(), String>;
}

/// Polls a balancer until the receiver is dropped. It runs on its own thread, because a poll can
/// block on the balancer's binary. A signal on `poll_faster` shortens the poll interval for a
/// while.
pub fn watch(
    mut balancer: impl LocalBalancer + Send + 'static,
    sender: mpsc::Sender<BalancerObservation>,
    poll_faster: Arc<Notify>,
) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut poll_loop = async move || {
        let mut fast_until = Instant::now();
        loop {
            // Wait until the channel is empty: the node dates an observation by the arrival of the
            // previous one.
            if sender.reserve_many(sender.max_capacity()).await.is_err() {
                return;
            }
            let started = Instant::now();
            for observation in balancer.poll().await {
                if sender.send(observation).await.is_err() {
                    return;
                }
            }
            let fast_interval = (started.elapsed() * FAST_POLL_PAUSE_FACTOR)
                .clamp(FAST_POLL_INTERVAL, POLL_INTERVAL);
            let pause = if started < fast_until { fast_interval } else { POLL_INTERVAL };
            sleep_until(started + fast_interval).await;
            tokio::select! {
                biased;
                () = poll_faster.notified() => fast_until = Instant::now() + FAST_POLL_DURATION,
                () = sleep_until(started + pause) => {}
            }
        }
    };
    std::thread::Builder::new()
        .name("balancer".to_owned())
        .spawn(move || runtime.block_on(poll_loop()))
        .map(drop)
}
