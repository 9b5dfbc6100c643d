//! Carries out the outputs of a daemon on the simulated network, disk, store and service.

use core::time::Duration;

use baton_agent::releases::{StoreCommand, StoreEvent};
use baton_base::disk::WriteBatch;
use baton_base::mutant::{self, Mutant};
use baton_mesh::membership::ConnectionCommand;
use baton_mesh::swarm::TransferCommand;
use baton_protocol::node::{NodeDiagnostic, Output};
use baton_release::portion::PortionCommand;

use crate::engine::daemon_events::DaemonEvent;
use crate::engine::event::{Event, Host};
use crate::engine::world::World;
use crate::faults::fault::Fault;
use crate::faults::timed_effects::TimedEffect;
use crate::invariants::portions;
use crate::run::mesh::site;

impl World {
    pub(crate) fn apply_output(&mut self, host: Host, output: Output) {
        let daemon_run = self.hosts[host].daemon_run;
        match output {
            Output::Connection(ConnectionCommand::Dial { address: to, .. }) => self.dial(host, to),
            Output::Connection(ConnectionCommand::HangUp { node, reason }) => {
                self.hang_up(host, node, &reason)
            }
            Output::Admit(_) | Output::Query { .. } | Output::QueryResponse { .. } => {}
            Output::Send { to, frame } => self.send(host, to, frame),
            Output::Transfer(TransferCommand::Upload { to, object, chunks, policy }) => {
                self.upload(host, to, object, chunks, policy)
            }
            Output::Transfer(TransferCommand::CancelUpload { to, object, chunks }) => {
                self.cancel_upload(host, to, object, chunks);
            }
            Output::Persist(batch) => self.persist(host, batch),
            Output::Store(command) => {
                let event = self.run_store_command(host, command);
                if let Some(event) = event {
                    let delay =
                        Duration::from_millis(5) + self.random_up_to(Duration::from_millis(100));
                    self.schedule_in(
                        delay,
                        Event::Daemon(
                            host,
                            DaemonEvent::Store { daemon_run, event: Box::new(event) },
                        ),
                    );
                }
            }
            Output::Service(instance, action) if instance.name == site() => {
                self.act_on_site(host, &action)
            }
            Output::Service(instance, action) => self.act_on_service(host, instance.slot, &action),
            Output::Task(action) => self.apply_task_action(host, action),
            Output::Job(action) => self.apply_job_action(host, action),
            Output::LimitWorkers(name, _) if name == site() || !self.mesh.has_once => {}
            Output::LimitWorkers(_, limits) => self.limit_workers(host, limits),
            // The server has left its group. The daemon gets the confirmation at once, and restarts
            // a little later.
            Output::Clear(_) => {
                self.schedule_in(
                    Duration::ZERO,
                    Event::Daemon(host, DaemonEvent::Cleared { daemon_run }),
                );
                self.schedule_in(
                    Duration::from_secs(5),
                    Event::Fault(Box::new(Fault::Crash { host, wait: Duration::ZERO })),
                );
            }
            Output::Settings(name, _) if name == site() => {}
            Output::Settings(_, settings) => {
                self.checker.check_decrypted_settings(host, &self.hosts[host], &settings);
                self.hosts[host].process_settings = settings;
            }
            Output::VisitSite(_, request) => self.visit_real_site(host, &request),
            Output::Measure(measurement) => self.start_measurement(host, measurement),
            // The simulator never runs one key on two hosts.
            Output::SearchTwin(_) => {
                self.schedule_in(
                    Duration::from_secs(1),
                    Event::Daemon(host, DaemonEvent::NoTwin { daemon_run }),
                );
            }
            Output::Restart => {
                self.tally.record("daemon on an old disk starts anew");
                let wait = Duration::from_secs(1);
                self.schedule_in(
                    Duration::ZERO,
                    Event::Fault(Box::new(Fault::Crash { host, wait })),
                );
            }
            Output::Response(id, response) => self.handle_response(host, id, response),
            Output::Diagnostic(diagnostic) => self.record_diagnostic(host, &diagnostic),
        }
    }

    fn run_store_command(&mut self, host: Host, command: StoreCommand) -> Option<StoreEvent> {
        let text = match &command {
            StoreCommand::Begin { header } => format!("Begin {:?}", header.id()),
            StoreCommand::Portion(PortionCommand::Reserve(id, _)) => format!("Reserve {id:?}"),
            other => format!("{other:?}"),
        };
        self.note(&format!("host {host} store {text}"));
        let machine = &mut self.hosts[host];
        let release = match &command {
            StoreCommand::Begin { header } => header.id(),
            StoreCommand::Prepare { release } | StoreCommand::Seal { release } => *release,
            StoreCommand::Portion(_) => {
                let event = machine.store.execute(&self.catalog, command);
                let stored_portions = machine.store.received_portions(machine.config.node);
                self.checker.check(portions::check(host, stored_portions, |id| {
                    self.portions.contains_key(&id)
                }));
                return event;
            }
            StoreCommand::Retain { .. } | StoreCommand::Check { .. } => {
                return machine.store.execute(&self.catalog, command);
            }
        };
        if machine.disk_defect.is_some() {
            return Some(StoreEvent::Failed { release, reason: "I/O error".to_owned() });
        }
        if machine.is_disk_full {
            let reason = "no space left on device".to_owned();
            return Some(StoreEvent::NoRoom { release, missing_bytes: 1, reason });
        }
        machine.store.execute(&self.catalog, command)
    }

    fn record_diagnostic(&mut self, host: Host, diagnostic: &NodeDiagnostic) {
        let text = format!("notes {diagnostic:?}");
        let is_new =
            !matches!(diagnostic, NodeDiagnostic::Rollout { .. }) || self.last_diagnostic != text;
        if is_new {
            self.note(&format!("host {host} {text}"));
            self.last_diagnostic = text;
        }
        if let NodeDiagnostic::VoterFailed { reason } = diagnostic {
            self.checker.fail(&format!("the voter of host {host} failed: {reason}"));
        }
    }

    fn persist(&mut self, host: Host, batch: WriteBatch) {
        let skips_sync = mutant::active(Mutant::SkippedSync);
        let sync_millis_max = if skips_sync { 3000 } else { self.hosts[host].sync_millis };
        let delay =
            Duration::from_micros(300) + self.random_up_to(Duration::from_millis(sync_millis_max));
        let (daemon_run, token) = (self.hosts[host].daemon_run, batch.token);
        self.checker.on_batch_written(self.now, &self.hosts, host, &batch);
        let machine = &mut self.hosts[host];
        if let Some(defect) = machine.disk_defect {
            machine.disk.write(batch);
            machine.held_batches += 1;
            let refused = DaemonEvent::WriteRefused { daemon_run, defect };
            return self.schedule_in(delay, Event::Daemon(host, refused));
        }
        if machine.is_disk_full {
            // The daemon tries again until there is room.
            let disk_full_until = machine.effects.extend(TimedEffect::FullDisk, self.now);
            machine.synced_until = machine.synced_until.max(disk_full_until);
        }
        machine.disk.write(batch);
        machine.synced_until = machine.synced_until.max(self.now.after(delay));
        let synced_at = machine.synced_until;
        self.schedule_at(synced_at, Event::Daemon(host, DaemonEvent::Synced { daemon_run }));
        if confirms_early() {
            self.schedule_at(
                self.now,
                Event::Daemon(host, DaemonEvent::FalselySynced { daemon_run, token }),
            );
        }
    }
}

/// Returns whether a mutant is active that reports data as synced before it is.
pub(crate) fn confirms_early() -> bool {
    mutant::active(Mutant::SkippedSync) || mutant::active(Mutant::SendBeforePersist)
}
