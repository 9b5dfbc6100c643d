//! Applies configuration changes while the daemon runs: a reload of `node.toml`, or new group
//! definitions in the mesh.
//!
//! The daemon validates the new configuration, and then restarts within the same process. Services
//! are not affected.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use crate::driver::NodeHandle;
use baton_agent::reloads::ReloadQueue;
use baton_base::time::Instant;
use baton_host::config::{Config, GroupDefinitions, GroupSources};
use baton_protocol::node::Node;
use baton_service::kind::InitSystem;
use baton_service::services::{classify_groups, find_orphaned_slot};

/// Minimum interval between two checks of the definitions in the log.
const DEFINITIONS_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Delay after definitions could not be applied.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Reads the configuration as a restarted daemon would.
pub type ConfigLoader = Arc<dyn Fn() -> Result<Config, String> + Send + Sync>;

/// Restarts the daemon with a new configuration. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Reloader {
    pub(crate) load_config: ConfigLoader,
    pub(crate) current_config: Arc<Config>,
    pub(crate) node: NodeHandle,
}

impl Reloader {
    /// Restarts the daemon, unless the new configuration is invalid.
    pub(crate) async fn reload(&self) -> Result<(), String> {
        let checked = (self.load_config)().and_then(|new_config| self.check(&new_config));
        checked.map_err(|reason| format!("{reason}\nThe daemon goes on with its old settings"))?;
        self.node.reload().await;
        Ok(())
    }

    /// Rejects a configuration with which the daemon would not start, or would start as a different
    /// node.
    fn check(&self, new_config: &Config) -> Result<(), String> {
        if (&new_config.data_dir, &new_config.run_dir)
            != (&self.current_config.data_dir, &self.current_config.run_dir)
        {
            return Err("data_dir and run_dir change only with a restart of the daemon".to_owned());
        }
        classify_groups(new_config, InitSystem::detect())
            .map_err(|group| crate::driver::NodeError::NeedsSystemd(group).to_string())?;
        if let Some(group) =
            find_orphaned_slot(new_config, &self.node.store()).map_err(|it| it.to_string())?
        {
            return Err(crate::driver::NodeError::SlotInUse(group).to_string());
        }
        let (old_addresses, new_addresses) =
            (listen_addresses(&self.current_config), listen_addresses(new_config));
        for (at, address) in new_addresses.iter().enumerate() {
            if new_addresses.iter().take(at).any(|it| it == address && it.port() != 0) {
                return Err(format!("two keys have the address {address}"));
            }
            // This daemon still holds its ports, so for those only the IP address can be tested.
            let is_ours = old_addresses.iter().any(|it| it.port() == address.port());
            let test_address =
                SocketAddr::new(address.ip(), if is_ours { 0 } else { address.port() });
            TcpListener::bind(test_address)
                .map_err(|error| format!("cannot listen on {address}: {error}"))?;
        }
        Ok(())
    }

    /// Keeps the stored definitions equal to those in the log, and reloads when they change one of
    /// this node's groups.
    pub(crate) async fn watch_definitions(self) {
        let (mut sources, data_dir) =
            (self.current_config.sources.clone(), &self.current_config.data_dir);
        let (mut applied_rx, mut reload_queue) =
            (self.node.applied.clone(), ReloadQueue::default());
        applied_rx.mark_changed();
        while applied_rx.changed().await.is_ok() {
            tokio::time::sleep(DEFINITIONS_POLL_INTERVAL).await;
            let current_sources = sources.clone();
            let mut queue = reload_queue.clone();
            let snapshot = self.node.inspect(move |node, now| {
                let definitions = desired_definitions(node, now, &current_sources)?;
                let is_due = queue.is_due(now, node.cluster(), node.id());
                Some((definitions, node.has_moving_slots(), is_due, queue))
            });
            let Some((definitions, has_moving_slots, is_due, queue)) = snapshot.await.flatten()
            else {
                continue;
            };
            reload_queue = queue;
            if !is_due {
                applied_rx.mark_changed(); // the wait can end without an entry in the log
                continue;
            }
            if has_moving_slots {
                applied_rx.mark_changed(); // a slot gets free without an entry in the log
                // The daemon would not start with stored definitions that lack a slot in use.
                let mut new_config = Config::clone(&self.current_config);
                new_config.sources.definitions.clone_from(&definitions);
                new_config.groups = new_config.sources.resolve(data_dir);
                if !matches!(find_orphaned_slot(&new_config, &self.node.store()), Ok(None)) {
                    continue;
                }
            }
            let store_result = match definitions == sources.definitions {
                true => Ok(()),
                false => sources
                    .store(definitions, data_dir)
                    .map_err(|it| format!("{}: {it}", data_dir.display())),
            };
            let apply_result = match store_result {
                Ok(()) if sources.resolve(data_dir) == self.current_config.groups => continue,
                Ok(()) => self.reload().await,
                failed => failed,
            };
            if let Err(error) = apply_result {
                tracing::error!(
                    error,
                    "the groups that the mesh defines for this server cannot be applied"
                );
            }
            tokio::time::sleep(RETRY_DELAY).await;
            applied_rx.mark_changed();
        }
    }
}

/// Returns the definitions with which this daemon should run; `None` while its log is not current.
pub(crate) fn desired_definitions(
    node: &Node,
    now: Instant,
    sources: &GroupSources,
) -> Option<GroupDefinitions> {
    let groups = node.cluster().groups();
    let is_member =
        |name: &_| groups.get(name).is_some_and(|it| it.members.contains_key(&node.id()));
    let definitions = node.definitions(now, |name| sources.has_node_toml_section(name))?;
    Some(sources.adjust_for_node(definitions, is_member))
}

/// Returns the addresses that the daemon must bind in order to start.
fn listen_addresses(config: &Config) -> Vec<SocketAddr> {
    let addresses = [
        Some(config.listen),
        config.agent_check,
        config.remote_listen,
        config.monitoring.metrics_listen,
    ];
    addresses.into_iter().flatten().collect()
}
