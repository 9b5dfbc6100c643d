//! Requests and answers about the settings of a group. No answer has the value of a variable.

use std::collections::{BTreeMap, BTreeSet};

use baton_protocol::fleet::Fleet;
use baton_protocol::fleet::group::Group;
use baton_protocol::fleet::settings::keys::Secret;
use baton_protocol::id::{NodeId, NodeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request to define a group, or to add to its definition.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DefinitionRequest {
    /// Value of `${port}`.
    pub port: Option<u16>,
    /// Port of the second slot.
    pub second_port: Option<u16>,
    /// Further paths that outlast a release.
    #[serde(default)]
    pub persist: BTreeSet<String>,
    /// Further servers.
    #[serde(default)]
    pub servers: Vec<NodeName>,
    /// Further servers that may give the group to the balancer beside them.
    #[serde(default)]
    pub balancers: Vec<NodeName>,
    /// Person who acts.
    pub person: String,
}

/// Request to change `vars` and variables.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SettingsRequest {
    /// New values of placeholders; null removes one.
    #[serde(default)]
    pub vars: BTreeMap<String, Option<String>>,
    /// New environment variables; null removes one.
    #[serde(default)]
    pub variables: BTreeMap<String, Option<Secret>>,
    /// Whether builds get these variables. Without it, each one stays as it is.
    pub build: Option<bool>,
    /// Whether the change waits for the next deployment or restart.
    #[serde(default)]
    pub no_restart: bool,
    /// Whether the error guard leaves the rollout alone.
    #[serde(default)]
    pub no_error_guard: bool,
    /// Whether the answer only names what would change.
    #[serde(default)]
    pub dry_run: bool,
    /// Person who acts.
    pub person: String,
}

/// Result of such a request.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SettingsChanged {
    /// Names that have changed. A server that cannot read the present values names all that were set.
    pub changed: Vec<String>,
    /// Rollout that brings the change to the servers, if one has begun.
    pub rollout: Option<String>,
}

/// Settings that the mesh has for a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SettingsView {
    /// Whether the mesh defines the group. Otherwise each of its servers does.
    pub defined: bool,
    /// Value of `${port}`.
    pub port: Option<u16>,
    /// Port of the second slot.
    pub second_port: Option<u16>,
    /// Paths that outlast a release.
    pub persist: BTreeSet<String>,
    /// Servers that an order has put into the group.
    pub servers: BTreeSet<String>,
    /// Servers that an order has named for its balancers.
    pub balancers: BTreeSet<String>,
    /// Values of placeholders.
    pub vars: BTreeMap<String, String>,
    /// Names of the changed `vars` and variables that wait for a deployment or a restart.
    pub pending: BTreeSet<String>,
}

/// Environment variable of a group.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct VariableView {
    /// Name of the variable.
    pub name: String,
    /// Time at which it was set, in seconds since 1970.
    pub set_at: u64,
    /// Whether builds get it.
    pub build: bool,
    /// Whether all servers are to have this value already.
    pub applied: bool,
}

/// State of the setup of a balancer.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum BalancerSetup {
    /// Ask again.
    Working,
    /// The balancer has the group.
    Done {
        /// Result and next step, for people.
        words: String,
    },
    /// The balancer does not have the group.
    Failed {
        /// Cause and remedy.
        why: String,
    },
}

impl SettingsView {
    pub(crate) fn of(fleet: &Fleet, group: &Group) -> Self {
        let settings = &group.settings;
        let (definition, newest) =
            (settings.definition.clone().unwrap_or_default(), settings.revision(settings.newest));
        let names = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|it| fleet.called(*it)).collect();
        let coming = group
            .active()
            .and_then(|it| it.settings.as_ref())
            .map_or(settings.in_force, |it| it.to);
        Self {
            defined: settings.definition.is_some(),
            servers: names(&definition.servers),
            balancers: names(&definition.balancers),
            port: definition.layout.port,
            second_port: definition.layout.second_port,
            persist: definition.layout.persist,
            vars: newest.vars.clone(),
            pending: match settings.is_pending() {
                true => settings.revision(coming).differences(&newest),
                false => BTreeSet::new(),
            },
        }
    }
}

/// Returns the variables of a group.
pub(crate) fn variables(group: &Group) -> Vec<VariableView> {
    let [in_force, newest] =
        [group.settings.in_force, group.settings.newest].map(|id| group.settings.revision(id));
    let views = newest.variables.iter().map(|(name, it)| VariableView {
        name: name.clone(),
        set_at: it.set_at.0,
        build: it.for_builds,
        applied: in_force.variables.get(name) == Some(it),
    });
    views.collect()
}
