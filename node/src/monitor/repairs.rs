//! This server's part of `baton release scrub`. Unlike the daily scrub, it reads at the speed of the
//! disk, and also replaces edited files.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use baton_agent::releases::CheckScope;
use baton_api::request::ScrubStep;
use baton_api::view::{self, ReleaseTransferView, ServerScrub};
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_host::clock;
use baton_protocol::node::Node;
use baton_rollout::group::log_access::LogAccessPass;
use serde::{Deserialize, Serialize};

use crate::driver::ScrubHandle;

/// Steps that run at once, for the commands of several admins.
const STEPS_MAX: usize = 8;

#[derive(Serialize, Deserialize)]
pub(crate) struct ScrubQuery {
    /// Step to start, if any.
    pub step: Option<ScrubStep>,
    /// Groups to scrub, each with an operator's permission if another server asks.
    pub scrubbed_groups: BTreeMap<GroupName, Option<LogAccessPass>>,
    /// Whether a server that asks itself also means the releases of no such group.
    pub is_for_all: bool,
    pub only_edits: bool,
}

/// Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Repairs(Arc<Mutex<RepairState>>);

#[derive(Default)]
struct RepairState {
    running_steps: usize,
    damage: BTreeMap<ReleaseId, Damage>,
}

enum Damage {
    /// Other servers repair it.
    InStore(String),
    Repaired(String),
    Unrepaired(String),
}

impl Repairs {
    /// Starts the requested step for the groups that the server `from` may manage, and returns the state.
    pub(super) fn respond(
        &self,
        scrub: &ScrubHandle,
        from: NodeId,
        node: &Node,
        query: &ScrubQuery,
    ) -> ServerScrub {
        let (cluster, is_local) = (node.cluster(), from == node.id());
        let is_allowed = |(group, pass): &(&GroupName, &Option<LogAccessPass>)| {
            is_local
                || pass
                    .as_ref()
                    .is_some_and(|pass| cluster.may_manage_with(clock::wall(), from, group, pass))
        };
        let groups = Vec::from_iter(
            query.scrubbed_groups.iter().filter(is_allowed).map(|(group, _)| group.clone()),
        );
        let is_busy = query.step.is_some() && self.state().running_steps >= STEPS_MAX;
        if is_busy || groups.len() < query.scrubbed_groups.len() {
            return ServerScrub::default();
        }
        let services =
            Vec::from_iter(groups.iter().filter_map(|group| cluster.expected_service(group)));
        let is_meant = |release: &ReleaseTransferView| {
            (is_local && query.is_for_all)
                || services.iter().any(|service| service.as_str() == release.service)
        };
        let is_in_service = |release: &ReleaseTransferView| {
            let stable = groups.iter().filter_map(|name| cluster.groups().get(name)?.stable);
            stable.into_iter().any(|id| id.to_string() == release.release)
        };
        let is_meant = |it: &_| if query.only_edits { is_in_service(it) } else { is_meant(it) };
        let releases = Vec::from_iter(view::transfers(node).into_iter().filter(is_meant));
        if let Some(step) = query.step {
            let ids = releases.iter().filter_map(|it| it.release.parse().ok()).collect();
            let scope = if query.only_edits { CheckScope::Unverified } else { CheckScope::All };
            self.start(scrub.clone(), (step, scope), ids, groups);
        }
        let state = self.state();
        let with_result = |mut release: ReleaseTransferView| {
            let id = release.release.parse().ok()?;
            let is_usable = scrub.is_usable(id);
            (release.damage, release.staged) = match state.damage.get(&id) {
                Some(Damage::InStore(text)) => (Some(text.clone()), is_usable),
                Some(Damage::Repaired(text)) => (Some(text.clone()), true),
                Some(Damage::Unrepaired(text)) => (Some(text.clone()), false),
                None => (release.damage.filter(|_| !is_usable), is_usable),
            };
            Some(release)
        };
        let releases = releases.into_iter().filter_map(with_result).collect();
        ServerScrub {
            server: String::new(),
            is_running: state.running_steps > 0,
            releases: Some(releases),
        }
    }

    fn start(
        &self,
        scrub: ScrubHandle,
        (step, scope): (ScrubStep, CheckScope),
        releases: Vec<ReleaseId>,
        groups: Vec<GroupName>,
    ) {
        let repairs = self.clone();
        self.state().running_steps += 1;
        tokio::task::spawn_blocking(move || {
            match step {
                ScrubStep::Releases => repairs.check_releases(&scrub, &releases, scope),
                ScrubStep::Directories => repairs.repair_directories(&scrub, &groups),
            }
            repairs.state().running_steps -= 1;
        });
    }

    fn check_releases(&self, scrub: &ScrubHandle, releases: &[ReleaseId], scope: CheckScope) {
        self.state().damage.retain(|release, _| !releases.contains(release));
        for &release in releases {
            if let Some(text) = scrub.check_release(release, scope) {
                self.state().damage.insert(release, Damage::InStore(text));
            }
        }
    }

    fn repair_directories(&self, scrub: &ScrubHandle, groups: &[GroupName]) {
        for group in groups {
            let Some((release, result)) = scrub.repair_directory(group) else { continue };
            let damage = match result {
                Ok(None) => continue,
                Ok(Some(path)) => Damage::Repaired(format!("damage in {}", path.display())),
                Err(reason) => Damage::Unrepaired(reason),
            };
            let mut state = self.state();
            if !matches!(state.damage.get(&release), Some(Damage::Unrepaired(_))) {
                state.damage.insert(release, damage);
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, RepairState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
