//! A node's self-check: it collects the local facts that the cluster state does not have, such as
//! disk space, clock offset and reachability.

mod balancer;
mod disks;
mod reachability;
mod setup;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Weak};

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::slot::ServerName;
use baton_base::time::Instant;
use baton_files::disk::free_bytes;
use baton_mesh::membership::FULL_MESH_MAX;
use baton_protocol::node::Node;
use baton_rollout::group::state::{Group, MemberState};
use baton_rollout::health::report::{ServiceCondition, ServiceReport, WriteFault};
use baton_traffic::balancer::reading::BalancerReading;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::MonitorState;
use crate::driver::ScrubHandle;
use baton_api::health::{DifferingFile, NodeHealth, ServiceProblem, follower_unit};
use baton_api::view::local_directory;
use baton_balancer::HaProxyClient;
use baton_files::paths::current_link;
use baton_host::clock::wall_ms;
use baton_host::config::Config;
use baton_host::{external_address, follower_state};
use baton_service::preflight::PreflightFacts;
use baton_service::services::Services;
use baton_service::systemd;
use reachability::DialTarget;

/// Link that exists while the package's timer for reboots is enabled.
const REBOOT_TIMER: &str = "/etc/systemd/system/timers.target.wants/baton-reboot.timer";

/// Directory in which systemd has a link for each running unit.
const RUNNING_UNITS: &str = "/run/systemd/units";

/// Members to which a self-check tries to connect.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DialTargets {
    All,
    Only(BTreeSet<String>),
}

#[derive(Serialize, Deserialize)]
struct SelfCheckResponse {
    /// Wall-clock time of the sender, in milliseconds since 1970.
    at_ms: i64,
    health: NodeHealth,
}

/// Decodes another node's response, and computes the offset of its clock.
pub(crate) fn decode_response(response: &[u8]) -> Option<NodeHealth> {
    let SelfCheckResponse { at_ms, health } = serde_json::from_slice(response).ok()?;
    Some(NodeHealth { clock_ahead_ms: at_ms.saturating_sub(wall_ms()), ..health })
}

/// In a large mesh, only this node and its neighbors are checked.
pub(crate) fn nodes_to_check(node: &Node) -> Vec<(NodeId, String)> {
    let members = node.cluster().members();
    let neighbors = node.connected().chain([node.id()]).collect_set();
    let is_queried = |id: &NodeId| members.len() <= FULL_MESH_MAX || neighbors.contains(id);
    let queried_members = members.iter().filter(|(id, _)| is_queried(id));
    queried_members.map(|(id, member)| (*id, member.name.to_string())).collect()
}

/// A self-check that has not run yet, with a copy of the node state that it needs.
pub(crate) struct SelfCheck {
    /// The results that need no I/O.
    partial_health: NodeHealth,
    config: Arc<Config>,
    setup: setup::ExpectedSetup,
    scrub: Option<ScrubHandle>,
    /// Groups with an alarm, and the services from whose output their errors are read.
    alarmed_groups: (Vec<GroupName>, Option<Weak<Services>>),
    targets: Vec<DialTarget>,
    /// All groups of the mesh, because a node may follow a source for any of them.
    all_groups: Vec<GroupName>,
    haproxy: HaProxyClient,
    samples: BTreeMap<GroupName, BalancerReading>,
    /// Groups whose service runs in a systemd unit that an admin wrote.
    adopted_groups: Vec<GroupName>,
    affinity_groups: BTreeSet<GroupName>,
    /// Members of the groups whose balancer this node polls.
    balanced_servers: BTreeMap<GroupName, BTreeSet<ServerName>>,
}

impl SelfCheck {
    pub(crate) fn new(
        node: &Node,
        now: Instant,
        config: &Arc<Config>,
        state: &MonitorState,
        dials: &DialTargets,
    ) -> Self {
        let (cluster, local_id) = (node.cluster(), node.id());
        // In a large mesh, a node needs to reach the voters but few other members.
        let must_reach = |id: &NodeId| {
            *id != local_id && (cluster.members().len() <= FULL_MESH_MAX || cluster.is_voter(*id))
        };
        let connected = node.connected().collect_set();
        let targets = cluster.members().iter().filter(|(id, member)| {
            must_reach(id)
                && match dials {
                    DialTargets::All => true,
                    DialTargets::Only(names) => names.contains(member.name.as_str()),
                }
        });
        // Groups whose release allows no visit (baton's own test requests to the site).
        let unvisited_groups = cluster.groups().iter().filter(|(_, group)| {
            let spec =
                group.stable.and_then(|release| node.agent().release_manager().service(release));
            spec.is_some_and(|spec| spec.ready.pages_to_visit("/", true).is_none())
        });
        let server_names = |group: &Group| {
            let members = group
                .members
                .iter()
                .filter(|(id, _)| !group.has_external_balancer() || **id == node.id())
                // The balancer is meant to send nothing to a new server that is held back.
                .filter(|(id, _)| !cluster.is_joining(group, **id))
                .filter_map(|(id, membership)| {
                    Some((cluster.members().get(id)?, membership.ports))
                });
            members
                .flat_map(|(member, ports)| {
                    ports.balanced_slots().map(|slot| slot.with_name(&member.name))
                })
                .collect_set()
        };
        let alarmed_groups = (cluster.groups().iter())
            .filter(|(_, it)| !it.health.alarms.is_empty() && it.members.contains_key(&local_id));
        let adopted = config.groups.iter().filter(|(_, group)| group.unit.is_adopted());
        let backends = &config.balancer.backends;
        let groups = cluster
            .groups()
            .iter()
            .filter(|(name, _)| config.balancer.groups().any(|(it, _)| it == *name));
        Self {
            partial_health: NodeHealth {
                node: cluster
                    .members()
                    .get(&local_id)
                    .map_or_else(|| local_id.short(), |it| it.name.to_string()),
                services: unready_services(node, now, config),
                remarks: balancer::warnings(node),
                refused_groups: node
                    .group_rejections()
                    .iter()
                    .map(baton_api::with_current_names)
                    .collect(),
                unvisited: unvisited_groups.map(|(name, _)| name.clone()).collect(),
                undelivered: state.notifier.failures(),
                notification_errors: state.notifier.errors(),
                nginx_faults: state.nginx_errors.borrow().clone(),
                damaged_releases: damaged_releases(node),
                directories: (cluster.groups().iter())
                    .filter_map(|(name, group)| Some((name.clone(), local_directory(node, group)?)))
                    .collect_map(),
                lacks_room: node.write_fault() == Some(&WriteFault::Full),
                ..NodeHealth::default()
            },
            config: Arc::clone(config),
            setup: setup::ExpectedSetup::new(node, config),
            scrub: state.scrub.get().cloned(),
            alarmed_groups: (
                alarmed_groups.map(|(name, _)| name.clone()).collect(),
                state.services.get().cloned(),
            ),
            targets: targets
                .map(|(id, member)| DialTarget::new(*id, member, connected.contains(id)))
                .collect(),
            affinity_groups: (cluster.groups().iter().filter(|(_, group)| group.has_affinity()))
                .map(|(name, _)| name.clone())
                .collect_set(),
            all_groups: cluster.groups().keys().cloned().collect(),
            adopted_groups: adopted.map(|(name, _)| name.clone()).collect(),
            samples: node.agent().report(now).balancers,
            haproxy: HaProxyClient {
                socket: config.balancer.haproxy.clone(),
                backends: backends.clone(),
            },
            balanced_servers: groups
                .map(|(name, group)| (name.clone(), server_names(group)))
                .collect_map(),
        }
    }

    /// Runs the check, and returns the encoded response.
    pub(crate) async fn run(self) -> Vec<u8> {
        let dials = join_all(self.targets.iter().map(DialTarget::dial));
        let (dial_results, balancer_problems) = tokio::join!(
            dials,
            balancer::problems(
                &self.haproxy,
                &self.balanced_servers,
                &self.affinity_groups,
                self.samples,
                &self.config
            )
        );
        let disk_free_bytes = free_bytes(&self.config.data_dir).ok();
        // A unit stays adopted if an admin only deletes it from `node.toml`.
        let (mounted_links, mut adopted) = (systemd::drop_in::mounted_links(), self.adopted_groups);
        for group in &self.all_groups {
            if mounted_links.contains(&current_link(&self.config.data_dir, group))
                && !adopted.contains(group)
            {
                adopted.push(group.clone());
            }
        }
        let config = Arc::clone(&self.config);
        let variables = tokio::task::spawn_blocking(move || {
            let problems_by_group = config
                .groups
                .keys()
                .map(|group| (group.clone(), PreflightFacts::env_file_problems(&config, group)));
            problems_by_group.filter(|(_, problems)| !problems.is_empty()).collect_map()
        });
        let (config, groups, setup, scrub) =
            (Arc::clone(&self.config), self.all_groups.clone(), self.setup, self.scrub);
        let (mut partial_health, (alarmed_groups, services)) =
            (self.partial_health, self.alarmed_groups);
        let disk_results = tokio::task::spawn_blocking(move || {
            for (group, directory) in &mut partial_health.directories {
                directory.free_bytes = disk_free_bytes;
                directory.activation_output = baton_service::activation_output(&config, group);
            }
            let services = services.and_then(|it| it.upgrade());
            let errors = alarmed_groups.into_iter().filter_map(|group| {
                services.as_ref()?.frequent_error(&group).map(|error| (group, error))
            });
            NodeHealth {
                drift: setup.drift(),
                disabled_units: setup.disabled_units(),
                stopped_sites: setup.stopped_sites(),
                local_setup: setup.local_setup(&config, &groups),
                differing_files: scrub.as_ref().map(differing_files).unwrap_or_default(),
                frequent_errors: errors.collect_map(),
                ..partial_health
            }
        });
        let Ok(partial_health) = disk_results.await else { return Vec::new() };
        let health = NodeHealth {
            variables: variables.await.unwrap_or_default(),
            has_open_page: self.config.monitoring.web_listen.is_some()
                && !self.config.monitoring.web_sign_in,
            disk_free_bytes,
            disk_free_inodes: disks::free_inodes(&self.config.data_dir),
            addresses: if_addrs::get_if_addrs()
                .unwrap_or_default()
                .iter()
                .map(if_addrs::Interface::ip)
                .collect(),
            external_address: external_address::load(&self.config.data_dir),
            // With port 0, the configuration does not say where the daemon listens.
            listen: Some(self.config.listen).filter(|it| it.port() != 0),
            reached: dial_results.iter().flatten().flatten().cloned().collect(),
            unreachable: dial_results.into_iter().flatten().filter_map(Result::err).collect(),
            balancer: balancer_problems,
            followers: follower_state::load(&self.config.data_dir, &self.all_groups),
            version: crate::VERSION.to_owned(),
            adopted,
            disks: disks::usage(&self.config.data_dir),
            reboots_by_timer: Path::new(REBOOT_TIMER).is_symlink(),
            stopped_followers: self.all_groups.into_iter().filter(has_stopped_follower).collect(),
            ..partial_health
        };
        serde_json::to_vec(&SelfCheckResponse { at_ms: wall_ms(), health }).unwrap_or_default()
    }
}

fn damaged_releases(node: &Node) -> BTreeMap<String, String> {
    let releases = node.agent().release_manager();
    let damaged = releases.headers().filter_map(|(signed, header)| {
        let damage = releases.damage(signed.id()).filter(|_| releases.is_damaged(signed.id()))?;
        Some((format!("{} {}", header.service, header.version), damage.to_owned()))
    });
    damaged.collect_map()
}

/// Does blocking I/O.
fn differing_files(scrub: &ScrubHandle) -> Vec<DifferingFile> {
    let files = scrub.differing_files().into_iter();
    files.map(|(group, path)| DifferingFile { path: path.display().to_string(), group }).collect()
}

fn has_stopped_follower(group: &GroupName) -> bool {
    let unit = follower_unit(group);
    Path::new(systemd::UNIT_DIR).join(&unit).exists() && !is_running(&unit)
}

fn is_running(unit: &str) -> bool {
    Path::new(RUNNING_UNITS).join(format!("invocation:{unit}")).is_symlink()
}

fn unready_services(node: &Node, now: Instant, config: &Config) -> Vec<ServiceProblem> {
    let cluster = node.cluster();
    let was_ready = |group: &GroupName| {
        let member = cluster.groups().get(group).and_then(|group| group.members.get(&node.id()));
        member.is_some_and(|member| member.state != MemberState::New)
    };
    let problem = |(group, service): (GroupName, ServiceReport)| {
        let is_dead = matches!(service.condition, ServiceCondition::Dead { .. });
        let (ServiceCondition::Unready { reason } | ServiceCondition::Dead { reason }) =
            service.condition
        else {
            return None;
        };
        let settings =
            config.groups.get(&group).filter(|_| is_dead && systemd::runs_this_process());
        let failed_unit = settings.map(|settings| settings.slot_unit(service.slot).name);
        Some(ServiceProblem {
            was_ready: was_ready(&group),
            hangs: baton_service::probe::is_timeout(&reason),
            group: group.to_string(),
            reason,
            failed_unit,
        })
    };
    node.agent().report(now).services.into_iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_yields_the_clock_offset_of_the_sender() {
        let sent = SelfCheckResponse { at_ms: wall_ms() - 60_000, health: NodeHealth::default() };
        let received = decode_response(&serde_json::to_vec(&sent).unwrap()).unwrap();
        assert!((-70_000..=-60_000).contains(&received.clock_ahead_ms), "{received:?}");
        assert!(decode_response(b"").is_none(), "an empty answer is none");
    }
}
