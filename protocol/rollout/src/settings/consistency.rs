//! The consistency check for new servers (rule Parity of `docs/safety.md`). A new server starts no
//! release until it has the group's config snippets and persistent files.

use serde::{Deserialize, Serialize};

use super::state::{Consistency, Inconsistency};
use crate::group::state::{Group, MemberState};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::id::{GroupName, KeyId, NodeId};
use baton_base::limits::REASON_BYTES_MAX;
use baton_base::mutant::{self, Mutant};
use baton_base::text::shorten;

/// A consistency result for a new server. It comes from the server itself, from the leader, or from
/// an admin who waives the check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsistencyReport {
    pub group: GroupName,
    pub node: NodeId,
    /// Key of the config snippets that the server was compared with.
    #[serde(rename = "lines")]
    pub snippets_key: Option<KeyId>,
    #[serde(rename = "parity")]
    pub consistency: Consistency,
    /// Admin who waives the check; otherwise empty.
    pub person: String,
}

impl Group {
    /// Returns whether the leader has found that only this new server could serve.
    pub fn is_only_candidate(&self, node: NodeId) -> bool {
        self.settings.consistency.get(&node) == Some(&Consistency::Needed(()))
    }

    /// Returns whether servers in service may share directories that a new one must have, too.
    pub fn may_share_storage(&self) -> bool {
        !self.document.persist.is_empty() && !self.document.separate_files && self.stable.is_some()
    }
}

impl ClusterState {
    /// Whether `node` is a new server whose pages must do as well as those of the servers in
    /// service.
    pub fn is_joining(&self, group: &Group, node: NodeId) -> bool {
        group.members.get(&node).is_some_and(|member| member.state == MemberState::New)
            && group.stable.is_some()
            && group.counted_members().next().is_some()
            && group.settings.consistency.get(&node) != Some(&Consistency::Waived)
            && group.document.policy.error_guard
            // A page request would reach the database that an admin is working on.
            && group.maintenance().is_none()
            && !mutant::active(Mutant::BrokenNewServerServes)
    }

    /// Returns why `node` may not install the group's release yet. Returns `None` for any server
    /// that has been in service.
    pub fn inconsistency(&self, group: &Group, node: NodeId) -> Option<Inconsistency> {
        let is_new = group.members.get(&node)?.state == MemberState::New;
        let needs_comparison =
            || group.may_share_storage() || !group.snippet_targets(node).is_empty();
        if !is_new || !needs_comparison() || mutant::active(Mutant::UnequalServerStarts) {
            return None;
        }
        match group.settings.consistency.get(&node) {
            None | Some(Consistency::Needed(())) => Some(Inconsistency::Comparison),
            // Without a server in service, waiting would only keep the site down.
            Some(Consistency::Lacks(Inconsistency::Files(_)))
                if group.counted_members().next().is_none() || !group.may_share_storage() =>
            {
                None
            }
            Some(Consistency::Lacks(inconsistency)) => Some(inconsistency.clone()),
            Some(Consistency::Equal | Consistency::Waived) => None,
        }
    }

    pub(crate) fn record_consistency(
        &mut self,
        report: &ConsistencyReport,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let ConsistencyReport {
            group: name, node, snippets_key: lines, consistency: parity, ..
        } = report;
        let node_name = self.node_name(*node);
        let group = self.group_mut(name)?;
        if !group.members.contains_key(node) {
            return Err(CommandRejection::Unknown(format!("server {node_name} in {name}")));
        }
        let settings = &mut group.settings;
        let is_outdated_report = settings.snippets.as_ref().map(|lines| lines.key) != *lines
            || settings.consistency.get(node) == Some(&Consistency::Waived);
        let awaits_files = matches!(
            settings.consistency.get(node),
            Some(Consistency::Lacks(Inconsistency::Files(_)))
        );
        let consistency = match parity {
            Consistency::Equal | Consistency::Lacks(_) if is_outdated_report => {
                return Ok(Vec::new());
            }
            Consistency::Needed(()) if !awaits_files => return Ok(Vec::new()),
            Consistency::Lacks(Inconsistency::Files(path)) => {
                Consistency::Lacks(Inconsistency::Files(shorten(path, REASON_BYTES_MAX)))
            }
            Consistency::Lacks(Inconsistency::Storage(path)) => {
                Consistency::Lacks(Inconsistency::Storage(shorten(path, REASON_BYTES_MAX)))
            }
            other => other.clone(),
        };
        settings.consistency.insert(*node, consistency);
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }
}
