//! Invariant: a host makes patches only of what it has whole (rule Patches).

use baton_mesh::swarm::PatchPolicy;

use crate::engine::event::Host;

/// Checks an upload that `host` starts.
pub(crate) fn check(host: Host, has_whole: bool, patch: Option<PatchPolicy>) -> Result<(), String> {
    match patch {
        Some(PatchPolicy::Make { .. }) if !has_whole => Err(format!(
            "rule Patches: host {host} makes a patch of a release that it still fetches"
        )),
        _ => Ok(()),
    }
}
