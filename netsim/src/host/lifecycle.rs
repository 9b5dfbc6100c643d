//! Starts, stops, crashes and losses of daemons.

use core::time::Duration;

use baton_agent::service::ServiceEvent;
use baton_agent::warm_up::WarmUp;
use baton_base::collect::CollectTree as _;
use baton_base::id::{NodeId, VoterId};
use baton_base::slot::Slot;
use baton_base::time::Instant;
use baton_mesh::membership::NodeAddress;
use baton_protocol::node::{Input, Node, OperationError};
use baton_traffic::balancer::weight::Weight;

use crate::engine::daemon_events::DaemonEvent;
use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::faults::timed_effects::TimedEffect;
use crate::host::service::{AgentResponse, ProcessState, ServiceInstance};
use crate::host::service_steps::PROBE_INTERVAL;
use crate::host::shared_socket::SocketStart;
use crate::host::simulated_host::{Requester, SimulatedHost};
use crate::run::mesh::{TokenVoters, address, group, mesh_name, name, site};

/// Maximum number of inputs that wait for a suspended daemon: more than the kernel's queues hold.
const QUEUED_INPUTS_MAX: usize = 100_000;

/// Time within which peers notice that a daemon is dead.
const DISCONNECT_DELAY_MAX: Duration = Duration::from_millis(200);

impl World {
    /// Starts a daemon. The founder's first start founds the mesh.
    pub(crate) fn start(&mut self, host: Host) {
        let has_release =
            self.checker.newest_state().groups().values().any(|group| group.stable.is_some());
        let may_start = self.hosts[host].effects.is_over(TimedEffect::Down, self.now)
            && (has_release || self.shape.broken_new_server != Some(host));
        if !may_start || self.hosts[host].daemon.is_some() || self.hosts[host].is_lost {
            return;
        }
        let (seed, wall_time) = (self.rng.next_u64(), self.wall_clock(host));
        let state = self.shared_initial_state.clone();
        let machine = &mut self.hosts[host];
        machine.daemon_run += 1;
        if state.is_none() {
            machine.config.seed = seed;
        }
        let shares_socket = machine.shares_socket();
        for instance in [&mut machine.service, &mut machine.spare] {
            (instance.agent_response, instance.weight) = (AgentResponse::Nothing, Weight::FULL);
            (instance.warm_up, instance.socket_start) = (WarmUp::default(), SocketStart::Answering);
            if shares_socket && instance.is_hidden {
                instance.process = ProcessState::None; // a daemon stops an instance that it finds on the private socket
            }
        }
        let (config, local_now) = (machine.config.clone(), machine.local_time(self.now));
        let disk = machine.disk.contents();
        let daemon = match state {
            Some(state) => Node::start_with_state(config, local_now, wall_time, disk, state),
            None if machine.is_founder && disk.is_empty() => {
                Node::found_mesh(config, local_now, wall_time, mesh_name())
            }
            None => Node::start(config, local_now, wall_time, disk),
        };
        match daemon {
            Ok(daemon) => {
                (machine.process_settings, machine.daemon) =
                    (daemon.process_settings(&group()), Some(daemon))
            }
            Err(error) if self.checker.is_too_old(machine) => {
                return self.note(&format!("host {host} is too old for its disk: {error}"));
            }
            Err(error) => return self.checker.fail(&format!("host {host} cannot start: {error}")),
        }
        self.note(&format!("host {host} starts"));
        self.checker.on_daemon_start(self.now, &self.hosts, host);
        let daemon_run = self.hosts[host].daemon_run;
        let found_event = self.hosts[host].store.found_event(&self.catalog);
        self.feed(host, Input::Store(found_event));
        let delay = self.random_up_to(Duration::from_millis(100));
        for slot in self.hosts[host].slots() {
            let revision = self.hosts[host].instance(slot).settings.id;
            // Revision 0 is the default, which need not be reported.
            if revision.0 != 0 {
                self.feed(
                    host,
                    Input::Service(slot.with_name(&group()), ServiceEvent::StartedWith(revision)),
                );
            }
            let event = self.hosts[host].instance(slot).found_event();
            self.schedule_in(
                delay,
                Event::Daemon(host, DaemonEvent::Service { daemon_run, slot, event }),
            );
        }
        if self.hosts[host].config.groups.contains_key(&site()) {
            self.report_site_event(host, ServiceEvent::Found { running: self.hosts[host].site });
        }
        // A daemon probes the service that it has found at once; the answer takes some time.
        let probe_delay = self.random_up_to(PROBE_INTERVAL);
        self.schedule_in(delay + probe_delay, Event::Probe { host, daemon_run });
        self.schedule_in(
            Duration::from_secs(1),
            Event::Daemon(host, DaemonEvent::Clock { daemon_run }),
        );
        self.feed(host, Input::Timeout);
    }

    pub(crate) fn crash(&mut self, host: Host) {
        if self.hosts[host].daemon.is_none() {
            return;
        }
        self.note(&format!("host {host} crashes"));
        let machine = &mut self.hosts[host];
        machine.daemon = None;
        machine.daemon_run += 1;
        self.checker.record_unreachable(self.now, host);
        machine.wake_at = None;
        machine.disk.crash(&mut self.rng);
        machine.store.crash(&mut self.rng);
        (machine.synced_until, machine.held_batches) = (Instant::ZERO, 0);
        machine.suspended = None;
        machine.shutdown = None;
        machine.effects.end(TimedEffect::Suspended);
        let requests = core::mem::take(&mut machine.requests);
        for request in requests.into_values() {
            match request.requester {
                Requester::Operator { tries } => self.retry_request(host, request.operation, tries),
                Requester::Follower { run } => {
                    let response = Err(OperationError::NoQuorum("the daemon has ended".to_owned()));
                    self.schedule_at(
                        self.now,
                        Event::Follower { host, follower_run: run, response: Box::new(response) },
                    );
                }
            }
        }
        for other in self.net.peers_of(host) {
            if let Some(conn) = self.net.between(host, other) {
                let delay = self.random_up_to(DISCONNECT_DELAY_MAX);
                self.schedule_in(delay, Event::Cut { conn });
            }
        }
    }

    /// Takes a daemon down for a while. Returns whether one was running.
    pub(crate) fn crash_for(&mut self, host: Host, wait: Duration) -> bool {
        let was_running = self.hosts[host].daemon.is_some();
        self.crash(host);
        self.start_effect(host, TimedEffect::Down, wait);
        was_running
    }

    /// Returns a random host that holds a permit.
    pub(crate) fn random_holder(&mut self) -> Option<Host> {
        let holders = self.checker.newest_state().permits().values().map(|permit| permit.node);
        let holders: Vec<_> =
            holders.filter_map(|node| self.host_by_node.get(&node).copied()).collect();
        self.rng.pick(&holders).copied()
    }

    /// Cuts the power of several machines at once, with daemons and services.
    pub(crate) fn power_cut(&mut self, hosts: &[Host], wait: Duration) -> bool {
        let mut had_effect = false;
        for host in hosts {
            let downtime = self.random_up_to(wait);
            had_effect |= self.power_off(*host, downtime);
        }
        had_effect
    }

    /// Takes a machine down with its daemon, service and tasks, and boots it after `wait`.
    pub(crate) fn power_off(&mut self, host: Host, wait: Duration) -> bool {
        let had_service = self.kill_all_instances(host);
        self.hosts[host].config.boot.0 += 1;
        self.hosts[host].tasks.clear();
        self.hosts[host].job_run = None;
        self.hosts[host].once_worker = Default::default();
        self.crash_follower(host, wait);
        self.crash_for(host, wait) || had_service
    }

    pub(crate) fn lose(&mut self, host: Host) -> bool {
        if self.hosts[host].is_lost || self.is_needed_for_quorum(host) {
            return false;
        }
        self.destroy_machine(host);
        true
    }

    /// Wipes the disk of a host, which returns as a new node.
    pub(crate) fn wipe(&mut self, host: Host, wait: Duration) -> bool {
        if self.hosts[host].is_lost || self.is_needed_for_quorum(host) {
            return false;
        }
        self.destroy_machine(host);
        let returns_at = self.now.after(wait.max(2 * DISCONNECT_DELAY_MAX));
        let returns_at = self.hosts[host].effects.extend(TimedEffect::Down, returns_at);
        self.schedule_at(returns_at, Event::RejoinAsNewNode { host });
        true
    }

    /// Returns whether losing this host would cost the mesh its quorum for good, which no mesh
    /// tolerates. This includes the sole voter of a mesh with two members.
    pub(crate) fn is_needed_for_quorum(&self, host: Host) -> bool {
        let daemons = || self.hosts.iter().filter_map(|machine| machine.daemon.as_ref());
        let works = |other: &Host| {
            let machine = &self.hosts[*other];
            let is_cut_off = daemons().any(|daemon| daemon.has_cut_off(machine.config.node));
            !machine.is_lost && machine.disk_defect.is_none() && !is_cut_off
        };
        let survives = |(id, node): &(&VoterId, &NodeId)| {
            !self.lost_voters.contains(*id)
                && self.host_by_node.get(*node).is_some_and(|it| *it != host && works(it))
        };
        let voters = self.checker.newest_state().voters();
        let mut voter_sets =
            [&voters.voters, &voters.outgoing].into_iter().filter(|it| !it.is_empty());
        voter_sets.any(|voters| voters.iter().filter(survives).count() * 2 <= voters.len())
    }

    fn destroy_machine(&mut self, host: Host) {
        self.crash(host);
        self.kill_all_instances(host);
        let machine = &mut self.hosts[host];
        machine.is_lost = true;
        machine.tasks.clear();
        machine.job_run = None;
        machine.once_worker = Default::default();
        self.damaged_releases.extend(machine.store.sealed());
        self.lost_nodes.insert(machine.config.node, machine.config.name.clone());
    }

    fn voters(&self) -> TokenVoters {
        let cluster = self.checker.newest_state();
        let hosts =
            cluster.voters().all().filter_map(|(_, it)| Some((it, *self.host_by_node.get(&it)?)));
        TokenVoters { as_of: cluster.applied(), hosts: hosts.collect_map() }
    }

    /// Gives a node a new token if all voters that it knows are gone, as it could not find its mesh
    /// otherwise.
    pub(crate) fn renew_token_if_stranded(&mut self, host: Host) {
        let Some(daemon) = &self.hosts[host].daemon else { return };
        let (config, cluster) = (&self.hosts[host].config, daemon.cluster());
        let known_voters = match config.token_voters.are_newer_than(cluster.applied()) {
            true => config.token_voters.nodes.clone(),
            false => cluster.voters().all().map(|(_, node)| node).collect(),
        };
        let members = self.checker.newest_state().members();
        let exists = |node: &NodeId| {
            let host = self.host_by_node.get(node).filter(|_| members.contains_key(node));
            host.is_some_and(|it| !self.hosts[*it].is_lost)
        };
        let voters = self.voters();
        if known_voters.iter().any(exists)
            || !voters.to_known_voters().are_newer_than(cluster.applied())
        {
            return;
        }
        self.note(&format!("host {host} gets a new token"));
        let config = &mut self.hosts[host].config;
        (config.token_voters, config.bootstrap_addresses) =
            (voters.to_known_voters(), voters.bootstrap_addresses());
        self.crash_for(host, Duration::from_secs(1));
    }

    pub(crate) fn rejoin_as_new_node(&mut self, host: Host) {
        let voters = self.voters();
        let mut config = self.mesh.config(host, &voters, &self.shape, &mut self.rng);
        // A new token has the addresses that the voters have now.
        let voter_addresses =
            voters.hosts.values().flat_map(|at| &self.hosts[*at].config.addresses);
        let missing_addresses = Vec::from_iter(
            voter_addresses.filter(|it| !config.bootstrap_addresses.contains(it)).cloned(),
        );
        config.bootstrap_addresses.extend(missing_addresses);
        let old_machine = &mut self.hosts[host];
        config.addresses.clone_from(&old_machine.config.addresses);
        self.host_by_node.remove(&old_machine.config.node);
        (config.level, config.upgraded_at) =
            (old_machine.config.level, old_machine.config.upgraded_at);
        config.name = name(&format!("{}-{}", config.name, old_machine.daemon_run));
        self.host_by_node.insert(config.node, host);
        let mut machine = SimulatedHost::new(config, old_machine.clock_offset);
        (machine.drift_ppm, machine.wall_clock_offset, machine.daemon_run) =
            (old_machine.drift_ppm, old_machine.wall_clock_offset, old_machine.daemon_run + 1);
        let process_number_base =
            old_machine.service.process_number.max(old_machine.spare.process_number) + 1;
        [machine.service, machine.spare] =
            Slot::BOTH.map(|slot| ServiceInstance::new(slot, process_number_base));
        (machine.request_count, machine.installed_at) =
            (old_machine.request_count, old_machine.installed_at);
        *old_machine = machine;
        self.checker.forget_host(host);
        self.note(&format!("host {host} is a new node"));
        self.start(host);
    }

    /// Suspends a daemon: no input reaches it, but its clock keeps running.
    pub(crate) fn pause(&mut self, host: Host, wait: Duration) -> bool {
        // The invariant Shutdown does not cover a daemon that stops responding to its balancer, so
        // do not suspend one during a shutdown.
        if self.hosts[host].daemon.is_none() || self.hosts[host].shutdown.is_some() {
            return false;
        }
        self.checker.record_unreachable(self.now, host);
        self.hosts[host].suspended.get_or_insert_default();
        self.start_effect(host, TimedEffect::Suspended, wait);
        true
    }

    pub(crate) fn resume(&mut self, host: Host) {
        let Some(queued_inputs) = self.hosts[host].suspended.take() else { return };
        self.note(&format!("host {host} goes on"));
        for input in queued_inputs {
            self.feed(host, input);
        }
        self.feed(host, Input::Timeout);
    }

    /// Queues the input if the daemon is suspended. Returns whether the daemon is suspended.
    pub(crate) fn queue_if_suspended(&mut self, host: Host, input: &Input) -> bool {
        let Some(queued_inputs) = &mut self.hosts[host].suspended else { return false };
        if queued_inputs.len() < QUEUED_INPUTS_MAX {
            queued_inputs.push_back(input.clone());
        }
        true
    }

    /// Advances the monotonic clock of a machine, as if it had slept. Returns whether its daemon
    /// runs.
    pub(crate) fn sleep(&mut self, host: Host, by: Duration) -> bool {
        let machine = &mut self.hosts[host];
        let is_running = machine.daemon.is_some();
        machine.clock_offset += u64::try_from(by.as_micros()).unwrap_or_default();
        machine.wake_at = None;
        self.checker.record_sleep(self.now, machine, host, by);
        self.feed(host, Input::Timeout);
        is_running
    }

    /// Points the DNS name in `bootstrap` at another member if its server is gone, as the DNS
    /// record of an auto-scaling group does.
    pub(crate) fn repoint_bootstrap_name(&mut self) {
        let bootstrap_name = address(self.hosts.len() - 1);
        let is_alive = |host: &Host| {
            let machine = &self.hosts[*host];
            let knows_own_membership =
                |daemon: &Node| daemon.cluster().members().contains_key(&machine.config.node);
            machine.daemon.as_ref().is_some_and(knows_own_membership)
                && self.checker.newest_state().members().contains_key(&machine.config.node)
        };
        if !self.addresses.get(&bootstrap_name).is_some_and(is_alive)
            && let Some(host) = (0..self.hosts.len()).rfind(is_alive)
        {
            if let Some(owner) = self
                .hosts
                .iter()
                .position(|member| member.config.addresses.contains(&bootstrap_name))
            {
                self.readdress(owner);
            }
            self.addresses.insert(bootstrap_name, host);
        }
    }

    /// Gives a machine another address, which closes its connections. The old address of the
    /// witness still leads to the witness, as a DNS name in `bootstrap` would.
    pub(crate) fn readdress(&mut self, host: Host) -> bool {
        if self.hosts[host].is_lost {
            return false;
        }
        let old_addresses = self.hosts[host].config.addresses.clone();
        let new_address = address(self.hosts.len() + self.rng.below(1 << 23) as usize);
        let is_bootstrap_name =
            |candidate: &NodeAddress| self.shape.is_witness(host) && *candidate == address(host);
        for stale_address in old_addresses.iter().filter(|it| !is_bootstrap_name(it)) {
            self.addresses.remove(stale_address);
        }
        self.addresses.insert(new_address.clone(), host);
        self.hosts[host].config.addresses = vec![new_address.clone()];
        for other in self.net.peers_of(host) {
            if let Some(conn) = self.net.between(host, other) {
                self.schedule_in(Duration::ZERO, Event::Cut { conn });
            }
        }
        self.feed(host, Input::Addresses(vec![new_address]));
        true
    }
}
