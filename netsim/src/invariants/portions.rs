//! Invariant: a server stores portions (batches of chunks that are sent ahead of their release)
//! only if a publisher has signed them, and only within its quota (rule Portions).

use baton_base::id::ReleaseId;
use baton_release::portion::{Portion, QUOTA_BYTES};

use crate::engine::event::Host;

/// Checks the portions for which the store of `host` has reserved space.
pub(crate) fn check<'a>(
    host: Host,
    portions: impl Iterator<Item = (ReleaseId, &'a Portion)>,
    is_signed: impl Fn(ReleaseId) -> bool,
) -> Result<(), String> {
    let mut bytes = 0;
    for (id, portion) in portions {
        if !is_signed(id) {
            return Err(format!(
                "rule Portions: host {host} takes one that no publisher has signed"
            ));
        }
        bytes += portion.chunks.iter().map(|it| u64::from(it.len)).sum::<u64>();
    }
    match bytes <= QUOTA_BYTES {
        true => Ok(()),
        false => Err(format!("rule Portions: host {host} takes {bytes} bytes, beyond its quota")),
    }
}
