//! Load balancers beside this node.
//!
//! * `haproxy`, `stats`, `pace`, `checks`, `processes`, `state_file`: reading HAProxy; `configuration`: changing its file
//! * `nginx`: steering and reading nginx; `reach`: the address that a balancer gets for a server; `entrance`: the one at which users come in
//! * `domains`: the sites that baton writes itself, and their certificates; `backlog`, `stalled`: requests that wait

mod backlog;
pub mod checks;
pub mod configuration;
pub mod domains;
pub mod entrance;
pub mod haproxy;
pub mod invitation;
pub mod nginx;
mod pace;
pub mod processes;
pub mod program;
pub mod reach;
mod stalled;
pub mod state_file;
mod stats;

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

use configuration::relist::Relisting;
pub use haproxy::{HaProxy, first_of};

/// Pause between two readings.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Pause between two readings while a drain begins, and the time for which that holds. HAProxy asks an agent every half second to two seconds.
const HURRIED_LOOK_EVERY: Duration = Duration::from_millis(50);
const HURRIED_FOR: Duration = Duration::from_secs(3);

/// Least pause in multiples of a reading's own time, so that a balancer with thousands of servers is not kept busy.
const HURRIED_PAUSE_FACTOR: u32 = 10;

/// Result of one look at a balancer for one group.
pub struct Sight {
    /// Group that was looked for.
    pub group: GroupName,
    /// State of its servers.
    pub status: BalancerStatus,
    /// Lines of the configuration that work against baton.
    pub remarks: Vec<BalancerConfigWarning>,
    /// Site in front of the group, if the balancer reaches that by HTTP.
    pub site: Option<BalancerSite>,
    /// State of the sites, while they show the page of a maintenance.
    pub closure: Option<ClosureReport>,
}

/// Load balancer on this machine.
#[allow(async_fn_in_trait)] // each balancer has a thread of its own
pub trait Balancer {
    /// Sees to it that the balancer has the weights which the agents name. Returns for each group which servers the balancer has,
    /// what it sends to each, and how many of their requests have failed.
    async fn look(&mut self) -> Vec<Sight>;

    /// Gives the balancer another list of servers for one group.
    ///
    /// # Errors
    /// The list is as it was, for this reason.
    async fn relist(backend: &mut Relisting<'_>, next: &ServerList) -> Result<(), String>;
}

/// Looks at a balancer again and again, until the receiver is dropped. That takes a thread, because a look can wait for the
/// balancer's program. After a signal of `hurry`, the looks follow each other closely for a while.
pub fn watch(
    mut balancer: impl Balancer + Send + 'static,
    tell: mpsc::Sender<Sight>,
    hurry: Arc<Notify>,
) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut run = async move || {
        let mut hurried_until = Instant::now();
        loop {
            // The node dates a reading by the arrival of the one before it.
            if tell.reserve_many(tell.max_capacity()).await.is_err() {
                return;
            }
            let began = Instant::now();
            for reading in balancer.look().await {
                if tell.send(reading).await.is_err() {
                    return;
                }
            }
            let soon =
                (began.elapsed() * HURRIED_PAUSE_FACTOR).clamp(HURRIED_LOOK_EVERY, LOOK_EVERY);
            let pause = if began < hurried_until { soon } else { LOOK_EVERY };
            sleep_until(began + soon).await;
            tokio::select! {
                biased;
                () = hurry.notified() => hurried_until = Instant::now() + HURRIED_FOR,
                () = sleep_until(began + pause) => {}
            }
        }
    };
    std::thread::Builder::new()
        .name("balancer".to_owned())
        .spawn(move || runtime.block_on(run()))
        .map(drop)
}
