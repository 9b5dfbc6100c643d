//! Why the new members of a group do not serve yet.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_rollout::group::state::{Group, MemberState};
use baton_rollout::health::report::ServiceCondition;
use serde::{Deserialize, Serialize};

/// Reason why a new member does not serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Obstacle"))]
pub struct MemberBlocker {
    /// Description, with the last lines of a service that has ended.
    pub cause: String,
    /// Chance that it passes by itself.
    pub outlook: BlockerOutlook,
}

/// Chance that an obstacle passes by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[cfg_attr(feature = "schemas", schemars(rename = "Outlook"))]
pub enum BlockerOutlook {
    /// The service still has time to get ready.
    Starting,
    /// The service has failed, and is tried again.
    Failing,
    /// Nothing changes without a person.
    GivenUp,
}

/// Returns the blocker of each new member that has one, by member name.
pub(super) fn member_blockers(
    local_node: &Node,
    now: Instant,
    (name, group): (&GroupName, &Group),
) -> BTreeMap<String, MemberBlocker> {
    let cluster = local_node.cluster();
    let blocker = |node: NodeId| {
        let status = local_node.group_status(now, name)?;
        if let Some(cause) = status.describe_failed_check(node) {
            return Some(MemberBlocker { cause, outlook: BlockerOutlook::Failing });
        }
        let service = status.service(node)?;
        let outlook = match service.condition {
            ServiceCondition::Moving { .. } => BlockerOutlook::Starting,
            ServiceCondition::Unready { .. } if !service.visit.is_unreached => {
                BlockerOutlook::Failing
            }
            _ => BlockerOutlook::GivenUp,
        };
        Some(MemberBlocker { cause: service.condition.cause()?.to_owned(), outlook })
    };
    let new_members = group.members.iter().filter(|(_, it)| it.state == MemberState::New);
    new_members
        .filter_map(|(node, _)| Some((cluster.node_name(*node), blocker(*node)?)))
        .collect_map()
}
