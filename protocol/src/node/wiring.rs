//! Routes the outputs of each state machine to the inputs of the others, or to the driver.

use crate::node::event::{NodeDiagnostic, Output};
use crate::node::requests::INTERNAL_REQUEST;
use crate::node::start::swarm_zone;
use crate::node::updates::PendingUpdates;
use crate::node::{BatchOwner, LinkMessage, Node};
use crate::replica;
use crate::wire::Message;
use baton_base::disk::DiskKey;
use baton_base::id::{LogIndex, ReleaseId};
use baton_base::level::Level;
use baton_base::limits::CONTROL_FRAME_BYTES_MAX;
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_leader::Coordinator;
use baton_mesh::consensus::{self, Voter, VoterRole};
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::swarm::{self, ObjectId, ReleasePart, TransferCommand, TransferEvent};
use baton_mesh::{gossip, membership};
use baton_rollout::health::report::HealthReport;

impl Node {
    /// Passes every waiting output to its receiver. Returns whether there was any.
    pub(super) fn route(&mut self, now: Instant) -> bool {
        let mut had_output = self.drain_membership_outputs(now);
        had_output |= self.drain_gossip_outputs(now);
        had_output |= self.drain_swarm_outputs(now);
        had_output |= self.drain_voter_outputs(now);
        had_output |= self.drain_replica_outputs(now);
        had_output |= self.drain_agent_outputs(now);
        had_output |= self.drain_coordinator_outputs(now);
        if self.pending_updates.has_changes {
            self.propagate_state(now);
            had_output = true;
        }
        had_output
    }

    fn drain_membership_outputs(&mut self, now: Instant) -> bool {
        let mut had_output = false;
        while let Some(output) = self.membership.poll_output() {
            had_output = true;
            match output {
                membership::Output::Connection(command) => {
                    self.outputs.push_back(Output::Connection(command));
                }
                membership::Output::SaveAddressBook(book) => {
                    self.persist(
                        BatchOwner::Nobody,
                        vec![(DiskKey::AddressBook, Some(book.into()))],
                    );
                }
                membership::Output::Up { node } => {
                    self.gossip.handle(now, gossip::Input::Up { node });
                }
                membership::Output::Near { node, zone } => {
                    let zone = swarm_zone(zone.as_ref());
                    self.swarm.handle(now, swarm::Input::PeerUp { node, zone });
                }
                membership::Output::Far { node } => {
                    self.swarm.handle(now, swarm::Input::PeerDown { node });
                }
                membership::Output::Down { node } => {
                    self.gossip.handle(now, gossip::Input::Down { node });
                    self.swarm.handle(now, swarm::Input::PeerDown { node });
                }
            }
        }
        had_output
    }

    fn drain_gossip_outputs(&mut self, now: Instant) -> bool {
        let mut had_output = false;
        while let Some(output) = self.gossip.poll_output() {
            had_output = true;
            match output {
                gossip::Output::Send { to, message } => self.send(to, &Message::Gossip(message)),
                gossip::Output::Received { from: _, header } => self.handle_header(now, header),
                gossip::Output::NeighborHead { node, head } => {
                    self.learn_leader(now, node, head);
                    self.handle_head(now, node, head.index);
                }
                gossip::Output::Misbehaved { node, reason } => {
                    self.outputs
                        .push_back(Output::Diagnostic(NodeDiagnostic::Misbehaved { node, reason }));
                }
            }
        }
        had_output
    }

    /// Keeps and spreads a release only if a publisher of the mesh has signed it, and every member
    /// can read it.
    fn handle_header(&mut self, now: Instant, header: SignedHeader) {
        let release = header.id();
        let known_credentials = self.cluster().credentials();
        let is_readable = Level::for_frame(&header.bytes) <= self.cluster().level();
        let keep = is_readable
            && baton_release::trust::release::verify(&header, self.config.mesh, known_credentials)
                .is_ok();
        self.gossip.handle(now, gossip::Input::Verdict { release, keep });
        if keep {
            self.agent.handle(now, baton_agent::Input::Announced(header));
        }
    }

    fn drain_swarm_outputs(&mut self, now: Instant) -> bool {
        let mut had_output = false;
        while let Some(output) = self.swarm.poll_output() {
            had_output = true;
            match output {
                swarm::Output::Send { to, message } => self.send(to, &Message::Swarm(message)),
                swarm::Output::Transfer(TransferCommand::Upload { to, object, chunks, .. })
                    if !self.may_have_object(to, Some(object)) =>
                {
                    let upload_failure = TransferEvent::UploadFailed { to, object, chunks };
                    self.swarm.handle(now, swarm::Input::Transfer(upload_failure));
                }
                swarm::Output::Transfer(command) => {
                    self.outputs.push_back(Output::Transfer(command));
                }
                swarm::Output::Complete { object } => {
                    self.agent.handle(now, baton_agent::Input::Fetched(object));
                }
                swarm::Output::Misbehaved { node, reason } => {
                    let reason = reason.to_string();
                    self.outputs
                        .push_back(Output::Diagnostic(NodeDiagnostic::Misbehaved { node, reason }));
                }
            }
        }
        had_output
    }

    pub(super) fn drain_voter_outputs(&mut self, now: Instant) -> bool {
        let mut had_output = false;
        while let Some(output) = self.voter.as_mut().and_then(|voter| voter.poll_output()) {
            had_output = true;
            self.handle_voter_output(now, output);
        }
        had_output
    }

    fn handle_voter_output(&mut self, now: Instant, output: consensus::Output) {
        use consensus::Output as Out;
        match output {
            Out::Persist(batch) => {
                let Some(id) = self.voter.as_ref().map(Voter::id) else { return };
                self.track_entries(&batch.writes);
                self.persist(BatchOwner::Voter(id, batch.token), batch.writes);
            }
            Out::Send { to, message } => self.send(to, &Message::Voter(message)),
            Out::Committed { index, entry, .. } => {
                self.replica.handle(now, replica::Input::Committed(index, entry));
            }
            Out::InstallSnapshot { index, snapshot, .. } => {
                self.replica.handle(now, replica::Input::Install(index, snapshot));
            }
            Out::CreateSnapshot { at } => self.provide_snapshot(now, at),
            Out::FetchSnapshot { from, index, hash, length } => {
                self.replica.handle(now, replica::Input::Fetch { from, index, hash, length });
            }
            Out::Role(role) => self.handle_role_change(now, role),
            Out::UnknownVoter { voter, node } => {
                let allotted_voter =
                    self.cluster().members().get(&node).and_then(|member| member.voter);
                if allotted_voter == Some(voter) {
                    self.sync_voter_ids(now);
                }
            }
            Out::Failed(reason) => {
                self.failed_voter = self.voter.take().map(|voter| voter.id());
                self.handle_role_change(now, VoterRole::Follower { leader: None });
                self.outputs.push_back(Output::Diagnostic(NodeDiagnostic::VoterFailed { reason }));
            }
            // The node sees the outcome in the log, or retries.
            Out::Rejected { .. } | Out::ChangeRejected(_) => {}
        }
    }

    fn drain_replica_outputs(&mut self, now: Instant) -> bool {
        let mut had_output = false;
        while let Some(output) = self.replica.poll_output() {
            had_output = true;
            match output {
                replica::Output::Applied(applied) => self.handle_applied(now, &applied),
                replica::Output::Stopped(index, level) => {
                    self.outputs
                        .push_back(Output::Diagnostic(NodeDiagnostic::LogStopped { index, level }));
                }
                replica::Output::Replaced => {
                    self.pending_updates = PendingUpdates::all();
                }
                replica::Output::Send(to, message) => self.send(to, &Message::Log(message)),
                replica::Output::SendIfFollower(to, message) => {
                    if self.sessions.is_member(to) && !self.cluster().is_voter(to) {
                        self.send(to, &Message::Log(message));
                    }
                }
                replica::Output::Push(first_index, entries) => {
                    self.spread_entries(first_index, entries)
                }
                // Each write has the whole state, so they must not pile up before a broken disk.
                replica::Output::Persist(_) if self.write_fault().is_some() => {
                    self.replica.persist_later(now);
                }
                replica::Output::Persist(bytes) => {
                    self.persist(BatchOwner::Nobody, vec![(DiskKey::ClusterState, Some(bytes))]);
                }
                replica::Output::Fetched(index, bytes) => {
                    let input = match bytes {
                        Some(data) => consensus::Input::SnapshotFetched { index, data },
                        None => consensus::Input::SnapshotFailed { index },
                    };
                    self.send_to_voter(now, input);
                }
            }
        }
        had_output
    }

    fn drain_agent_outputs(&mut self, now: Instant) -> bool {
        let mut had_output = false;
        while let Some(output) = self.agent.poll_output() {
            had_output = true;
            match output {
                baton_agent::Output::Persist(batch) => {
                    self.persist(BatchOwner::Agent(batch.token), batch.writes);
                }
                baton_agent::Output::Service(instance, action) => {
                    self.outputs.push_back(Output::Service(instance, action));
                }
                baton_agent::Output::Task(action) => self.outputs.push_back(Output::Task(action)),
                baton_agent::Output::Job(action) => self.outputs.push_back(Output::Job(action)),
                baton_agent::Output::LimitWorkers(group, limits) => {
                    self.outputs.push_back(Output::LimitWorkers(group, limits))
                }
                baton_agent::Output::Clear(group) => self.outputs.push_back(Output::Clear(group)),
                baton_agent::Output::VisitSite(group, request) => {
                    self.outputs.push_back(Output::VisitSite(group, request))
                }
                baton_agent::Output::Measure(gate) => self.outputs.push_back(Output::Measure(gate)),
                baton_agent::Output::Store(command) => self.forward_store_command(now, command),
                baton_agent::Output::Want(wanted_object) => {
                    // An earlier request for the object may be based on another state, so it is
                    // dropped first.
                    let object = wanted_object.object;
                    self.swarm.handle(now, swarm::Input::Forget { object });
                    self.swarm.handle(now, swarm::Input::Want(wanted_object));
                    for base in self.patch_bases(object.release) {
                        self.swarm.handle(now, swarm::Input::PatchBase { object, base });
                    }
                }
                baton_agent::Output::Unwant(release) => self.cancel_fetch(now, release),
                baton_agent::Output::Publish(header) => {
                    self.gossip.handle(now, gossip::Input::Publish(header));
                }
                // Dropped until the log has this node's new ports.
                baton_agent::Output::Propose(command)
                    if self.awaits_port_announcement(&command) => {}
                baton_agent::Output::Propose(command) => self.propose(now, command),
                baton_agent::Output::Report(report) => self.send_report(now, report),
            }
        }
        had_output
    }

    fn cancel_fetch(&mut self, now: Instant, release: ReleaseId) {
        for part in [ReleasePart::Manifest, ReleasePart::Content] {
            let object = ObjectId { release, part };
            self.swarm.handle(now, swarm::Input::Forget { object });
        }
    }

    fn send_report(&mut self, now: Instant, mut report: HealthReport) {
        report.unreached_members = self.membership.unreached_members();
        if self.cluster().level() >= Level::EIGHTH {
            (report.write_fault, report.lost_voter) =
                (self.write_fault().cloned(), self.lost_voter());
        }
        match self.leader {
            Some(leader) if leader == self.config.node => self.handle_report(now, leader, report),
            Some(leader) => {
                report.shrink_to(CONTROL_FRAME_BYTES_MAX - 1); // the message adds its variant
                self.send(leader, &Message::Report(report));
            }
            None => {}
        }
    }

    pub(super) fn drain_coordinator_outputs(&mut self, now: Instant) -> bool {
        let mut had_output = false;
        while let Some(output) = self.coordinator.as_mut().and_then(Coordinator::poll_output) {
            had_output = true;
            match output {
                baton_leader::Output::RequestReports(round) => self.request_reports(now, round),
                baton_leader::Output::RequestLinks { relay, member, round } => {
                    self.send_link_message(now, relay, LinkMessage::Query(member, round));
                }
                baton_leader::Output::Found(node) => {
                    self.membership.handle(now, membership::Input::SeenByOthers(node));
                }
                baton_leader::Output::Carry(node, release) => {
                    self.send_link_message(now, node, LinkMessage::Carry(release));
                }
                baton_leader::Output::Propose(command) => {
                    let signed = self.sign(INTERNAL_REQUEST, LogIndex::default(), command);
                    self.append(now, signed, None);
                }
                baton_leader::Output::SendTraffic(holder, permit, group, update) => {
                    self.send_traffic_update(now, holder, permit, (group, update));
                }
                baton_leader::Output::SharedFailure(node, group, is_shared) => {
                    self.send_shared_failure(now, node, group, is_shared);
                }
                baton_leader::Output::Visit(node, group, visit_update) => {
                    self.send_visit_update(now, node, group, visit_update);
                }
                baton_leader::Output::Voters(step) => self.change_voters(now, step),
            }
        }
        had_output
    }
}
