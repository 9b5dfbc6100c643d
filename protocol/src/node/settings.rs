//! Settings of the groups on this node: what its services start with, and the keys that it passes on to new servers.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::node::Node;
use crate::node::event::Output;
use baton_base::collect::CollectTree as _;
use baton_base::id::NodeId;
use baton_base::id::{GroupName, ReleaseId, RevisionId};
use baton_base::level::Level;
use baton_base::time::Instant;
use baton_mesh::trust::credential::Signer;
use baton_mesh::trust::key::SecretKey;
use baton_rollout::domain::Domain;
use baton_rollout::fleet::closed::ClosedLater;
use baton_rollout::fleet::command::Command;
use baton_rollout::fleet::event::Refusal;
use baton_rollout::fleet::settings::edit::Edit;
use baton_rollout::fleet::settings::keys::Secret;
use baton_rollout::fleet::settings::lines::Lines;
use baton_rollout::fleet::settings::{
    BuildComparison, BuildVariables, SettingsCommand, WantedSettings,
};

/// Time between the turns of two servers to pass a key on. Usually the first one does, and the others have nothing left to do.
const TURN: Duration = Duration::from_secs(1);

/// Turn of the last servers, and of the holder of the recovery key.
const LAST_TURN: u32 = 5;

/// Revision of a group's settings, in plain text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenRevision {
    /// Id of the revision.
    pub id: RevisionId,
    /// Values of the `${name}` placeholders.
    pub vars: BTreeMap<String, String>,
    /// Variables, each with its value if this node can read it.
    pub variables: BTreeMap<String, Option<Secret>>,
}

/// Settings with which the processes of a group start on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    /// Revision in force.
    pub usual: Arc<OpenRevision>,
    /// Release that gets another revision, and that revision.
    pub on_trial: Option<(ReleaseId, Arc<OpenRevision>)>,
    /// Whether containers get volumes that baton names. A server that goes back to a daemon below the fifth level would not mount them.
    pub keeps_volumes: bool,
    /// Hosts of each balancer whose headers the service may believe.
    pub proxies: Vec<Vec<String>>,
    /// Main domain of the group.
    pub domain: Option<Domain>,
    /// Paths that stay closed with earlier releases; `None` before the log is known, and in a mesh that can have no site.
    pub closed_later: Option<ClosedLater>,
}

impl Offer {
    /// Returns the revision for a process of `release`.
    pub fn of(&self, release: ReleaseId) -> &Arc<OpenRevision> {
        self.on_trial
            .as_ref()
            .filter(|(tried, _)| *tried == release)
            .map_or(&self.usual, |(_, it)| it)
    }
}

/// Facts from which an offer is made. They are compared without opening any secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct OfferSource {
    revisions: WantedSettings,
    lacks_keys: bool,
    keeps_volumes: bool,
    proxies: Vec<Vec<String>>,
    domain: Option<Domain>,
    closed_later: Option<ClosedLater>,
}

/// State of this node's work on settings.
#[derive(Debug, Default)]
pub(super) struct LocalSettings {
    /// Source of the last offer for each group.
    offered: BTreeMap<GroupName, OfferSource>,
    /// Time since which a server of each group lacks a key.
    lacking_since: BTreeMap<GroupName, Instant>,
}

impl Node {
    fn closed_later(&self, group: &GroupName) -> Option<ClosedLater> {
        (self.fleet().level() >= Level::FIFTH).then(|| self.fleet().closed_later(group))
    }

    /// Returns the settings with which the processes of a group start now.
    pub fn offer(&self, group: &GroupName) -> Offer {
        let wanted = self.fleet().wanted_settings(group, self.config.node);
        let open = |id| {
            let Some((vault, it)) = self.fleet().vault(group).zip(self.fleet().groups().get(group))
            else {
                return Arc::default();
            };
            let revision = it.settings.revision(id);
            let mut values = vault.open(it.settings.keys(), &revision, &[&self.config.key]);
            let variables =
                revision.variables.keys().map(|name| (name.clone(), values.remove(name)));
            Arc::new(OpenRevision {
                id,
                vars: revision.vars.clone(),
                variables: variables.collect_map(),
            })
        };
        Offer {
            usual: open(wanted.usual),
            keeps_volumes: self.keeps_volumes(),
            proxies: self.fleet().trusted_proxies(group, self.config.node),
            domain: self.main_domain(group),
            closed_later: self.closed_later(group),
            on_trial: wanted.on_trial.map(|(release, id)| (release, open(id))),
        }
    }

    fn main_domain(&self, group: &GroupName) -> Option<Domain> {
        self.fleet().groups().get(group)?.domains().first().cloned()
    }

    fn keeps_volumes(&self) -> bool {
        self.fleet().level() >= Level::FIFTH
    }

    /// Tells the runtime of changed offers. This comes before the agent can start anything with them.
    pub(super) fn spread_offers(&mut self) {
        for name in Vec::from_iter(self.config.groups.keys().cloned()) {
            let is_open = self
                .fleet()
                .groups()
                .get(&name)
                .is_none_or(|it| it.settings.is_open_to(self.config.node));
            let source = OfferSource {
                revisions: self.fleet().wanted_settings(&name, self.config.node),
                lacks_keys: !is_open,
                keeps_volumes: self.keeps_volumes(),
                proxies: self.fleet().trusted_proxies(&name, self.config.node),
                domain: self.main_domain(&name),
                closed_later: self.closed_later(&name),
            };
            if self.settings.offered.insert(name.clone(), source.clone()).unwrap_or_default()
                != source
            {
                let offer = self.offer(&name);
                self.outputs.push_back(Output::Settings(name, offer));
            }
        }
    }

    fn holders(&self) -> Vec<&SecretKey> {
        [&self.config.key].into_iter().chain(&self.config.recovery).collect()
    }

    /// Checks that the key of this node may change the variables of a group.
    ///
    /// # Errors
    /// The reason, with the key that would be needed.
    pub fn check_may_change(&self, group: &GroupName) -> Result<(), Refusal> {
        self.fleet().check_releaser(
            self.wall_clock,
            self.config.operator.as_ref().map(Signer::credential),
            group,
        )
    }

    /// Checks that the key of this node may store a group's own lines.
    ///
    /// # Errors
    /// The reason, with the key that would be needed.
    pub fn check_all_rights(&self) -> Result<(), Refusal> {
        self.fleet().check_all_rights(
            self.wall_clock,
            self.config.operator.as_ref().map(Signer::credential),
        )
    }

    /// Returns the own lines of a group; `None` if this node cannot read them.
    pub fn lines(&self, group: &GroupName) -> Option<Lines> {
        self.fleet().open_lines(group, &self.holders())
    }

    /// Returns the variables for a build of a group, as far as this node can read them.
    pub fn build_variables(&self, group: &GroupName) -> BuildVariables {
        self.fleet().build_variables(group, &self.holders())
    }

    /// Returns the variables that the next release of a group gets; `None` unless this node runs the group, and can read all.
    pub fn service_variables(&self, group: &GroupName) -> Option<BTreeMap<String, Secret>> {
        self.fleet().service_variables(group, self.config.node, &self.holders())
    }

    /// Returns the variables of a build for another server; `None` unless it is the group's builder.
    pub fn variables_for_builder(
        &self,
        group: &GroupName,
        asker: NodeId,
    ) -> Option<BuildVariables> {
        self.fleet().variables_for_builder(group, asker, &self.holders())
    }

    /// Begins the comparison of earlier builds with one for `group`, by the values that this node can read.
    pub fn compare_builds(&self, group: &GroupName) -> BuildComparison<'_> {
        self.fleet().compare_builds(group, self.holders())
    }

    /// Returns an edit without what would change nothing, as far as this node can read the present values.
    pub fn without_unchanged(&self, mut edit: Edit) -> Edit {
        self.fleet().drop_unchanged(&mut edit, &self.holders());
        edit
    }

    /// Passes keys on to the servers that lack them, when the turn of this node has come.
    pub(super) fn share_keys(&mut self, now: Instant) {
        let before = core::mem::take(&mut self.settings.lacking_since);
        let (fleet, me) = (self.replica.fleet(), self.config.node);
        let mut commands = Vec::new();
        for (name, group) in fleet.groups() {
            if !group.members.contains_key(&me)
                && !group.names_balancer(me)
                && self.config.recovery.is_none()
            {
                continue;
            }
            let Some((key, _)) = fleet.missing_copies(name).first().copied() else { continue };
            let since = before.get(name).copied().unwrap_or(now);
            self.settings.lacking_since.insert(name.clone(), since);
            let holders =
                group.settings.keys().get(&key).into_iter().flat_map(|it| it.servers.keys());
            let turn = (0..LAST_TURN)
                .zip(holders)
                .find(|(_, node)| **node == me)
                .map_or(LAST_TURN, |(turn, _)| turn);
            let Some(vault) = fleet.vault(name).filter(|_| now.since(since) >= TURN * turn) else {
                continue;
            };
            let copies = fleet.make_copies(vault, &self.holders());
            commands
                .extend((!copies.is_empty()).then(|| SettingsCommand::Share(name.clone(), copies)));
        }
        for command in commands {
            self.propose(now, Command::Settings(command));
        }
    }
}
