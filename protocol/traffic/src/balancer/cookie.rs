//! Decides when a balancer binds its users by a cookie. While two releases serve, the cookie keeps
//! a user who has seen the new release from returning to the old one.
//!
//! A balancer binds a user to a server, or to a fixed order of the servers. A rollout only takes
//! old instances out and adds new ones, so such a user only moves forward.

use std::collections::BTreeSet;

use crate::balancer::weight::Weight;
use baton_base::collect::CollectTree as _;
use baton_base::id::ReleaseId;

/// An instance that gets users.
#[derive(Clone, Copy, Debug)]
pub struct ServingInstance {
    /// `None` if its agent has not named it.
    pub release: Option<ReleaseId>,
    pub weight: Weight,
}

impl ServingInstance {
    pub fn is_canary(self) -> bool {
        self.weight < Weight::FULL
    }
}

/// Whether users can meet two releases. A canary counts as a second one, because the agent of baton
/// 0.5 names no release.
pub fn two_releases_serve(instances: impl IntoIterator<Item = ServingInstance>) -> bool {
    let instances = Vec::from_iter(instances);
    instances.iter().filter_map(|it| it.release).collect_set().len() > 1
        || instances.iter().any(|it| it.is_canary())
}

/// Returns the instances whose users need no cookie, for a balancer that puts instances into
/// service by itself, as HAProxy does.
///
/// An instance that does not serve is never among them. It may start to serve another release at
/// any moment, and must bind its users from its first response on.
pub fn unbound_instances<K: Ord>(
    serving: impl IntoIterator<Item = (K, ServingInstance)>,
) -> BTreeSet<K> {
    let (names, instances): (BTreeSet<_>, Vec<_>) = serving.into_iter().unzip();
    if two_releases_serve(instances) { BTreeSet::new() } else { names }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unbound(serving: &[(&'static str, Option<u8>, u8)]) -> Vec<&'static str> {
        let instance = |&(name, release, weight): &(_, Option<u8>, _)| {
            let release = release.map(|number| format!("{number:064x}").parse().unwrap());
            (name, ServingInstance { release, weight: Weight(weight) })
        };
        Vec::from_iter(unbound_instances(serving.iter().map(instance)))
    }

    #[test]
    fn users_are_bound_while_two_releases_serve_whatever_their_weights() {
        assert_eq!(unbound(&[("a", Some(1), 100), ("b", Some(1), 100)]), ["a", "b"]);
        assert_eq!(unbound(&[("a", Some(1), 100), ("b", None, 100)]), ["a", "b"]);
        assert!(unbound(&[("a", Some(1), 100), ("b", Some(2), 100)]).is_empty());
        assert!(unbound(&[("a", None, 100), ("b", None, 5)]).is_empty());
    }
}
