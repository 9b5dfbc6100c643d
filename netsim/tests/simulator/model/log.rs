//! Results of logs, by the real fleet.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use baton_base::id::{Incarnation, LogIndex, Nonce, PermitId};
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::command::{CloseProof, ClusterCommand, Decision};
use baton_rollout::cluster::permit::{PermitKind, PermitPhase};

use super::founding::{Setting, founded, node, say};
use super::state::{Bounds, HOLDERS, Held, Mistake, Place, Said};

pub(crate) struct Grants {
    pub(crate) bounds: Bounds,
    pub(crate) mistake: Option<Mistake>,
    pub(crate) founded: ClusterState,
    pub(crate) setting: Setting,
    /// Results of the logs seen so far.
    pub(crate) known: Mutex<HashMap<Vec<Said>, Arc<[Held; HOLDERS]>>>,
}

impl Grants {
    pub(crate) fn new(bounds: Bounds, mistake: Option<Mistake>) -> Self {
        let (founded, setting) = founded();
        Self { bounds, mistake, founded, setting, known: Mutex::default() }
    }

    pub(crate) fn has(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    /// Returns the holders' permits after this log, by the real fleet.
    pub(crate) fn held(&self, log: &[Said]) -> Arc<[Held; HOLDERS]> {
        if let Some(known) = self.known.lock().unwrap().get(log) {
            return Arc::clone(known);
        }
        let mut cluster = self.founded.clone();
        for said in log {
            self.tell(&mut cluster, *said);
        }
        let held = core::array::from_fn(|holder| {
            let permit = cluster.permit_of(node(holder))?;
            let begun = match permit.phase {
                PermitPhase::Granted => None,
                PermitPhase::Begun { incarnation, nonce } => {
                    Some((incarnation.0 as u8, nonce.0 as u8))
                }
            };
            let place = permit.id.granted_at.0 - self.founded.applied().0 - 1;
            Some((u8::try_from(place).unwrap(), begun))
        });
        let held = Arc::new(held);
        self.known.lock().unwrap().insert(log.to_vec(), Arc::clone(&held));
        held
    }

    pub(crate) fn tell(&self, cluster: &mut ClusterState, said: Said) {
        let id = |place: Place| PermitId {
            granted_at: LogIndex(self.founded.applied().0 + 1 + u64::from(place)),
            ordinal: 0,
        };
        let incarnation_of = |number: u8| Incarnation(u64::from(number));
        let (by, command) = match said {
            Said::Nothing => return,
            Said::Grant { to } => {
                let grants = [(node(to), PermitKind::Restart)].into();
                (0, ClusterCommand::Decide(Decision { grants, ..self.setting.decision(cluster) }))
            }
            Said::Begin { by, permit, incarnation: at, nonce } => {
                let (permit, incarnation) = (id(permit), incarnation_of(at));
                (by, ClusterCommand::Begin { permit, incarnation, nonce: Nonce(u64::from(nonce)) })
            }
            Said::Ready { by, permit, incarnation: at } => {
                let (permit, incarnation) = (id(permit), incarnation_of(at));
                let Setting { release, rollout, .. } = self.setting;
                let proof = CloseProof::Ready { release, rollout, settings: Default::default() };
                (by, ClusterCommand::Close { permit, incarnation, proof })
            }
            Said::NeverBegan { by, permit, incarnation: at } => {
                let (permit, incarnation) = (id(permit), incarnation_of(at));
                (by, ClusterCommand::Close { permit, incarnation, proof: CloseProof::NeverBegan })
            }
            Said::Serves { by, permit, incarnation: at, begun } => {
                let (permit, incarnation) = (id(permit), incarnation_of(at));
                let release = self.setting.release;
                let proof = CloseProof::Serves { release, begun: Nonce(u64::from(begun)) };
                (by, ClusterCommand::Close { permit, incarnation, proof })
            }
            Said::Live { by, incarnation: at } => {
                (by, ClusterCommand::Live { incarnation: incarnation_of(at) })
            }
            Said::Override { permit, begun } => {
                let (reason, person) = (String::new(), String::new());
                let begun = begun.map(|(at, nonce)| PermitPhase::Begun {
                    incarnation: incarnation_of(at),
                    nonce: Nonce(u64::from(nonce)),
                });
                let (permit, phase) = (id(permit), begun.unwrap_or(PermitPhase::Granted));
                (0, ClusterCommand::Override { permit, phase, fenced: false, reason, person })
            }
        };
        say(cluster, by, command); // the fleet may refuse it
    }

    /// Returns whether the entry has an effect after the log. A refused entry is left out, as it may arrive later
    /// instead.
    pub(crate) fn changes(&self, log: &[Said], said: Said) -> bool {
        let longer = [log, &[said]].concat();
        let new_incarnation = matches!(said, Said::Live { .. }) && !log.contains(&said);
        new_incarnation || self.held(&longer) != self.held(log)
    }
}
