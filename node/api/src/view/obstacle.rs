//! Obstacles that keep the new members of a group from serving.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use baton_base::time::Instant;
use baton_protocol::node::Node;
use baton_rollout::agent::report::ServiceCondition;
use baton_rollout::cluster::group::{Group, MemberState};
use serde::{Deserialize, Serialize};

/// Reason why a new member does not serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Obstacle {
    /// Description, with the last lines of a service that has ended.
    pub cause: String,
    /// Chance that it passes by itself.
    pub outlook: Outlook,
}

/// Chance that an obstacle passes by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Outlook {
    /// The service still has time to get ready.
    Starting,
    /// The service has failed, and is tried again.
    Failing,
    /// Nothing changes without a person.
    GivenUp,
}

/// Returns the obstacle of each new member that has one.
pub(super) fn obstacles(
    this: &Node,
    now: Instant,
    (name, group): (&GroupName, &Group),
) -> BTreeMap<String, Obstacle> {
    let cluster = this.cluster();
    let obstacle = |node: NodeId| {
        let evidence = this.coordinator()?.reports();
        if let Some(cause) = evidence.describe_failed_check(now, cluster, name, node) {
            return Some(Obstacle { cause, outlook: Outlook::Failing });
        }
        let service = evidence.service(now, cluster, name, node)?;
        let outlook = match service.condition {
            ServiceCondition::Moving { .. } => Outlook::Starting,
            ServiceCondition::Unready { .. } if !service.visit.is_unreached => Outlook::Failing,
            _ => Outlook::GivenUp,
        };
        Some(Obstacle { cause: service.condition.cause()?.to_owned(), outlook })
    };
    let new = group.members.iter().filter(|(_, it)| it.standing == MemberState::New);
    new.filter_map(|(node, _)| Some((cluster.node_name(*node), obstacle(*node)?))).collect_map()
}
