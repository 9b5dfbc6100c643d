//! Invariant: only the seed of a release makes patches of it (rule Patches).

use baton_base::id::ReleaseId;
use baton_mesh::swarm::PatchPolicy;

use crate::engine::event::Host;
use crate::host::store::SimulatedStore;

/// Checks an upload that `host` starts.
pub(crate) fn check(
    host: Host,
    store: &SimulatedStore,
    release: ReleaseId,
    patch: Option<PatchPolicy>,
) -> Result<(), String> {
    match patch {
        Some(PatchPolicy::Make { .. }) if !store.has_seeded(release) => Err(format!(
            "rule Patches: host {host} makes a patch of a release that it has not seeded"
        )),
        _ => Ok(()),
    }
}
