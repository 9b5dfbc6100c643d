//! Invariant: no server registers, fetches or starts a release that no publisher has signed (rule
//! Trust).

use baton_base::id::ReleaseId;
use baton_protocol::node::Node;

use crate::engine::event::Host;
use crate::host::simulated_host::SimulatedHost;

/// Checks that `host` has not accepted the forged release in any way.
pub(super) fn check(
    host: Host,
    machine: &SimulatedHost,
    daemon: &Node,
    forged_release: ReleaseId,
) -> Result<(), String> {
    let is_accepted = daemon.cluster().releases().contains_key(&forged_release)
        || daemon.agent().release_manager().fetching().any(|release| release == forged_release)
        || machine.service.release() == Some(forged_release);
    if is_accepted {
        return Err(format!(
            "rule Trust: host {host} accepts a release that no publisher has signed"
        ));
    }
    Ok(())
}
