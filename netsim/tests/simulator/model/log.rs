//! Computes which permits are open after a log of the model, by applying the log to the real
//! cluster state.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use baton_base::id::{Incarnation, LogIndex, Nonce, PermitId};
use baton_rollout::log::command::{CloseProof, ClusterCommand, Decision};
use baton_rollout::permit::state::{PermitKind, PermitPhase};
use baton_rollout::state::ClusterState;

use super::founding::{RolloutIds, apply_command, found_mesh, node};
use super::state::{Bounds, EntryIndex, HOLDERS, Mistake, ModelEntry, OpenPermit};

pub(crate) struct PermitModel {
    pub(crate) bounds: Bounds,
    pub(crate) mistake: Option<Mistake>,
    pub(crate) initial: ClusterState,
    pub(crate) ids: RolloutIds,
    /// Results of the logs seen so far.
    pub(crate) cache: Mutex<HashMap<Vec<ModelEntry>, Arc<[OpenPermit; HOLDERS]>>>,
}

impl PermitModel {
    pub(crate) fn new(bounds: Bounds, mistake: Option<Mistake>) -> Self {
        let (founded, setting) = found_mesh();
        Self { bounds, mistake, initial: founded, ids: setting, cache: Mutex::default() }
    }

    pub(crate) fn has(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    /// Returns the permit of each holder after this log.
    pub(crate) fn permits_after(&self, log: &[ModelEntry]) -> Arc<[OpenPermit; HOLDERS]> {
        if let Some(known) = self.cache.lock().unwrap().get(log) {
            return Arc::clone(known);
        }
        let mut cluster = self.initial.clone();
        for entry in log {
            self.apply_entry(&mut cluster, *entry);
        }
        let held = core::array::from_fn(|holder| {
            let permit = cluster.permit_of(node(holder))?;
            let begun = match permit.phase {
                PermitPhase::Granted => None,
                PermitPhase::Begun { incarnation, nonce } => {
                    Some((incarnation.0 as u8, nonce.0 as u8))
                }
            };
            let index = permit.id.granted_at.0 - self.initial.applied().0 - 1;
            Some((u8::try_from(index).unwrap(), begun))
        });
        let held = Arc::new(held);
        self.cache.lock().unwrap().insert(log.to_vec(), Arc::clone(&held));
        held
    }

    pub(crate) fn apply_entry(&self, cluster: &mut ClusterState, entry: ModelEntry) {
        let id = |index: EntryIndex| PermitId {
            granted_at: LogIndex(self.initial.applied().0 + 1 + u64::from(index)),
            ordinal: 0,
        };
        let incarnation_of = |number: u8| Incarnation(u64::from(number));
        let (by, command) = match entry {
            ModelEntry::Nothing => return,
            ModelEntry::Grant { to } => {
                let grants = [(node(to), PermitKind::Restart)].into();
                (0, ClusterCommand::Decide(Decision { grants, ..self.ids.decision(cluster) }))
            }
            ModelEntry::Begin { by, permit, incarnation: at, nonce } => {
                let (permit, incarnation) = (id(permit), incarnation_of(at));
                (by, ClusterCommand::Begin { permit, incarnation, nonce: Nonce(u64::from(nonce)) })
            }
            ModelEntry::Ready { by, permit, incarnation: at } => {
                let (permit, incarnation) = (id(permit), incarnation_of(at));
                let RolloutIds { release, rollout, .. } = self.ids;
                let proof = CloseProof::Ready { release, rollout, settings: Default::default() };
                (by, ClusterCommand::Close { permit, incarnation, proof })
            }
            ModelEntry::NeverBegan { by, permit, incarnation: at } => {
                let (permit, incarnation) = (id(permit), incarnation_of(at));
                (by, ClusterCommand::Close { permit, incarnation, proof: CloseProof::NeverBegan })
            }
            ModelEntry::Serves { by, permit, incarnation: at, begun } => {
                let (permit, incarnation) = (id(permit), incarnation_of(at));
                let release = self.ids.release;
                let proof = CloseProof::Serves { release, begin_nonce: Nonce(u64::from(begun)) };
                (by, ClusterCommand::Close { permit, incarnation, proof })
            }
            ModelEntry::Live { by, incarnation: at } => {
                (by, ClusterCommand::Live { incarnation: incarnation_of(at) })
            }
            ModelEntry::Override { permit, begun } => {
                let (reason, person) = (String::new(), String::new());
                let begun = begun.map(|(at, nonce)| PermitPhase::Begun {
                    incarnation: incarnation_of(at),
                    nonce: Nonce(u64::from(nonce)),
                });
                let (permit, phase) = (id(permit), begun.unwrap_or(PermitPhase::Granted));
                (0, ClusterCommand::Override { permit, phase, fenced: false, reason, person })
            }
        };
        apply_command(cluster, by, command); // the fleet may refuse it
    }

    /// Returns whether the entry has an effect after the log. A rejected entry is left out, as it
    /// may arrive later instead.
    pub(crate) fn has_effect(&self, log: &[ModelEntry], entry: ModelEntry) -> bool {
        let longer = [log, &[entry]].concat();
        let new_incarnation = matches!(entry, ModelEntry::Live { .. }) && !log.contains(&entry);
        new_incarnation || self.permits_after(&longer) != self.permits_after(log)
    }
}
