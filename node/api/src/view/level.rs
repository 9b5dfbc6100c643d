//! View of the mesh's level: the version of the formats and rules that all servers use. The level
//! rises after all servers are upgraded, and from then on the upgrade cannot be undone.

use crate::fix::Fix;
use crate::shell::suggest;
use baton_base::id::NodeId;
use baton_base::level::NEW_FEATURES;
use baton_base::time::Instant;
use baton_protocol::node::{LevelOutlook, Node};
use serde::{Deserialize, Serialize};

use super::format::{compare_names, list_names};

/// Level of the mesh: the formats and rules that all of its servers use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LevelView {
    /// Level of the mesh.
    pub mesh: u8,
    /// Highest level that this daemon understands.
    pub highest: u8,
    /// Features that wait for that level.
    pub waiting: Vec<String>,
    /// Members that need the upgrade before the level can rise.
    pub behind: Vec<String>,
    /// Members that do not answer the leader, so that their level is unknown.
    pub unknown: Vec<String>,
    /// Members whose upgrade is not over.
    pub upgrading: Vec<String>,
    /// Time at which the level rises by itself, in seconds since 1970. Until then, an upgrade can be undone.
    pub rises_at: Option<u64>,
    /// Members that are refused, because their daemons are below the level of the mesh.
    pub too_old: Vec<String>,
    /// Log entry at which this node has stopped, because it cannot read it.
    pub stopped_at: Option<u64>,
}

impl LevelView {
    /// Merges in the leader's view. `leader_view` is `None` if the leader's daemon predates levels.
    #[must_use]
    pub fn with_leader(
        mut self,
        leader: Option<&String>,
        leader_view: Option<Self>,
        unreachable: Option<&[String]>,
    ) -> Self {
        // If the leader hears from a member, that member has been upgraded since this node rejected
        // it.
        self.too_old
            .retain(|name| unreachable.is_none_or(|unreachable| unreachable.contains(name)));
        let Some(Self { behind, unknown, upgrading, rises_at, too_old, highest, .. }) = leader_view
        else {
            return Self { behind: leader.into_iter().cloned().collect(), ..self };
        };
        // The leader itself still needs the upgrade.
        if highest < self.highest {
            return Self { behind: leader.into_iter().cloned().collect(), ..self };
        }
        self.too_old.extend(too_old);
        self.too_old.sort_by(|a, b| compare_names(a, b));
        self.too_old.dedup();
        Self { behind, unknown, upgrading, rises_at, ..self }
    }

    /// Returns why the level cannot rise now.
    pub fn blocker(&self) -> Option<String> {
        match (self.behind.as_slice(), self.unknown.as_slice()) {
            ([], []) if self.upgrading.is_empty() => None,
            ([], []) => Some(format!(
                "the upgrade of {} is not over: {}",
                list_names(&self.upgrading),
                suggest(Fix::upgrade())
            )),
            ([], unknown) => Some(format!("no answer from {}", list_names(unknown))),
            (behind, _) => {
                Some(format!("the upgrade is missing on {} at least", list_names(behind)))
            }
        }
    }

    /// Describes when the level will rise. Returns `None` unless this daemon supports a higher
    /// level.
    pub fn describe_next_raise(&self) -> Option<String> {
        let Self { mesh, highest, .. } = self;
        let date =
            self.rises_at.and_then(|at| jiff::Timestamp::from_second(at.try_into().ok()?).ok());
        let when = match (self.blocker(), date) {
            (Some(blocker), _) => format!("It cannot rise yet: {blocker}"),
            (None, Some(date)) => format!(
                "It rises by itself on {}. To raise it now: {}",
                date.strftime("%Y-%m-%d at %H:%M UTC"),
                suggest(Fix::raise_level())
            ),
            (None, None) => format!(
                "It rises by itself seven days after the last upgrade. To raise it now: {}",
                suggest(Fix::raise_level())
            ),
        };
        (mesh < highest).then(|| {
            format!(
                "the upgrade of baton can be undone until the mesh's level rises from {mesh} to {highest} (from then on, {}). {when}",
                self.waiting.join("; ")
            )
        })
    }

    /// Describes the daemons that are too old for the mesh.
    pub fn problems(&self) -> impl Iterator<Item = String> {
        let advice = "Install the package that the other servers have: apt install FILE, or rpm --upgrade FILE";
        let other_servers_problem = (!self.too_old.is_empty()).then(|| {
            format!("the upgrade is needed on {}, whose baton is too old for the mesh's level {}. {advice}", list_names(&self.too_old), self.mesh)
        });
        let local_problem = self.stopped_at.map(|index| {
            format!("this server needs the upgrade: it cannot read entry {index} of the log, and has stopped there. {advice}")
        });
        other_servers_problem.into_iter().chain(local_problem)
    }
}

/// Returns the level as this node sees it. Only the leader knows which members still need the
/// upgrade.
pub fn level(local_node: &Node, now: Instant) -> LevelView {
    let (mesh, highest) = (local_node.cluster().level(), local_node.config().level);
    let names = |nodes: Vec<NodeId>| {
        let mut names: Vec<_> =
            nodes.into_iter().map(|node| local_node.cluster().node_name(node)).collect();
        names.sort_by(|a, b| compare_names(a, b));
        names
    };
    let LevelOutlook { outdated_members: behind, members_of_unknown_level: unknown, rises_at } =
        local_node.level_outlook(now).unwrap_or_default();
    let is_upgrading = |node: &NodeId| {
        local_node.cluster().maintenance_of(*node).is_some_and(|it| it.is_upgrade())
    };
    LevelView {
        mesh: mesh.0,
        highest: highest.0,
        waiting: NEW_FEATURES.into_iter().filter(|_| mesh < highest).map(str::to_owned).collect(),
        behind: names(behind),
        unknown: names(unknown),
        upgrading: names(
            local_node.cluster().members().keys().copied().filter(is_upgrading).collect(),
        ),
        rises_at: rises_at.map(|at| at.0),
        too_old: names(local_node.outdated_members().collect()),
        stopped_at: local_node.replica().stopped_at().map(|(index, _)| index.0),
    }
}
