//! Load balancers beside this node.
//!
//! * `haproxy`, `stats`, `pace`, `checks`, `processes`, `state_file`: reading HAProxy; `configuration`: changing its file
//! * `nginx`: steering and reading nginx; `reach`: the address that a balancer gets for a server; `entrance`: the one at which users come in
//! * `domains`: the sites that baton writes itself, and their certificates; `backlog`, `stalled`: requests that wait

pub mod address_probe;
mod backlog;
pub mod binary;
mod connections;
pub mod domains;
pub mod haproxy;
pub mod haproxy_checks;
pub mod haproxy_config;
mod haproxy_latency;
pub mod haproxy_processes;
mod haproxy_stats;
pub mod nginx;
pub mod remote_setup;
pub mod site_frontend;
pub mod state_file;

use std::sync::Arc;
use std::time::Duration;

use baton_base::id::GroupName;
use baton_rollout::agent::balancer::BalancerStatus;
use baton_rollout::agent::config_warning::BalancerConfigWarning;
use baton_rollout::agent::server_list::ServerList;
use baton_rollout::agent::visit::BalancerSite;
use baton_rollout::cluster::suspension::ClosureReport;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};

pub use haproxy::{HaProxy, main_backend};
use haproxy_config::update::ServerListUpdate;

/// Pause between two readings.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Pause between two readings while a drain begins, and the time for which that holds. HAProxy asks an agent every half second to two seconds.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(50);
const FAST_POLL_DURATION: Duration = Duration::from_secs(3);

/// Least pause in multiples of a reading's own time, so that a balancer with thousands of servers is not kept busy.
const FAST_POLL_PAUSE_FACTOR: u32 = 10;

/// Result of one look at a balancer for one group.
pub struct BalancerObservation {
    /// Group that was looked for.
    pub group: GroupName,
    /// State of its servers.
    pub status: BalancerStatus,
    /// Lines of the configuration that work against baton.
    pub warnings: Vec<BalancerConfigWarning>,
    /// Site in front of the group, if the balancer reaches that by HTTP.
    pub site: Option<BalancerSite>,
    /// State of the sites, while they show the page of a maintenance.
    pub closure: Option<ClosureReport>,
}

/// Load balancer on this machine.
#[allow(async_fn_in_trait)] // each balancer has a thread of its own
pub trait LocalBalancer {
    /// Sees to it that the balancer has the weights which the agents name. Returns for each group which servers the balancer has,
    /// what it sends to each, and how many of their requests have failed.
    async fn poll(&mut self) -> Vec<BalancerObservation>;

    /// Gives the balancer another list of servers for one group.
    ///
    /// # Errors
    /// The list is as it was, for this reason.
    async fn update_servers(
        backend: &mut ServerListUpdate<'_>,
        next: &ServerList,
    ) -> Result<(), String>;
}

/// Looks at a balancer again and again, until the receiver is dropped. That takes a thread, because a look can wait for the
/// balancer's program. After a signal of `hurry`, the looks follow each other closely for a while.
pub fn watch(
    mut balancer: impl LocalBalancer + Send + 'static,
    sender: mpsc::Sender<BalancerObservation>,
    hurry: Arc<Notify>,
) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut run = async move || {
        let mut fast_until = Instant::now();
        loop {
            // The node dates a reading by the arrival of the one before it.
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
                () = hurry.notified() => fast_until = Instant::now() + FAST_POLL_DURATION,
                () = sleep_until(started + pause) => {}
            }
        }
    };
    std::thread::Builder::new()
        .name("balancer".to_owned())
        .spawn(move || runtime.block_on(run()))
        .map(drop)
}
