//! The settings with which this node's services start, and the sharing of the groups' encryption
//! keys with new servers.
//!
//! The node decrypts the revisions that the log asks for, and *offers* them to the runtime. The
//! runtime starts each process with one of them, and reports which.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::node::Node;
use crate::node::event::Output;
use baton_agent::server_list::host_of;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId, RevisionId};
use baton_base::secret::Secret;
use baton_base::time::Instant;
use baton_mesh::trust::credential::Signer;
use baton_mesh::trust::key::SecretKey;
use baton_rollout::balancer::port_access::PortAccess;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::log::event::CommandRejection;
use baton_rollout::release::closed_paths::InheritedClosedPaths;
use baton_rollout::settings::activation::DesiredSettings;
use baton_rollout::settings::builds::{BuildComparison, BuildVariables};
use baton_rollout::settings::command::SettingsCommand;
use baton_rollout::settings::edit::SettingsEdit;
use baton_traffic::site::domain::Domain;
use baton_traffic::site::snippets::ConfigSnippets;

/// Delay between two servers in the order in which they share a key. Usually the first server does
/// it, and the others have nothing left to do.
const SHARE_STAGGER_DELAY: Duration = Duration::from_secs(1);

/// Last position in that order. All remaining servers have it, and so does the holder of the
/// recovery key.
const SHARE_POSITION_MAX: u32 = 5;

/// Decrypted revision of a group's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DecryptedRevision {
    pub id: RevisionId,
    /// Values of the `${name}` placeholders.
    pub vars: BTreeMap<String, String>,
    /// Variables, each with its value if this node can read it.
    pub variables: BTreeMap<String, Option<Secret>>,
}

/// Settings with which the processes of a group start on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessSettings {
    /// Revision in force.
    pub current: Arc<DecryptedRevision>,
    /// Release that is being tried with a different revision, and that revision.
    pub trial_revision: Option<(ReleaseId, Arc<DecryptedRevision>)>,
    /// Hosts of each balancer whose headers the service may trust.
    pub proxies: Vec<Vec<String>>,
    pub port_access: PortAccess,
    /// Whether a balancer can connect to the service only by IPv6.
    pub needs_ipv6: bool,
    /// Main domain of the group.
    pub domain: Option<Domain>,
    /// Paths that stay blocked even when an earlier release runs; `None` before the log is known.
    pub inherited_closed_paths: Option<InheritedClosedPaths>,
}

impl ProcessSettings {
    /// Returns the revision for a process of `release`.
    pub fn revision_for(&self, release: ReleaseId) -> &Arc<DecryptedRevision> {
        self.trial_revision
            .as_ref()
            .filter(|(trial_release, _)| *trial_release == release)
            .map_or(&self.current, |(_, it)| it)
    }
}

/// The inputs of a [`ProcessSettings`]. They can be compared without decrypting any secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SettingsFingerprint {
    revisions: DesiredSettings,
    lacks_keys: bool,
    proxies: Vec<Vec<String>>,
    port_access: PortAccess,
    needs_ipv6: bool,
    domain: Option<Domain>,
    inherited_closed_paths: Option<InheritedClosedPaths>,
}

/// State of this node's work on settings.
#[derive(Debug, Default)]
pub(super) struct LocalSettings {
    /// Fingerprint of the settings that were last sent to the runtime, for each group.
    sent_fingerprints: BTreeMap<GroupName, SettingsFingerprint>,
    /// For each group, since when one of its servers has been missing a key.
    key_missing_since: BTreeMap<GroupName, Instant>,
}

impl Node {
    fn inherited_closed_paths(&self, group: &GroupName) -> Option<InheritedClosedPaths> {
        self.cluster().mesh().map(|_| self.cluster().inherited_closed_paths(group))
    }

    /// Returns the settings with which the processes of a group start now.
    pub fn process_settings(&self, group: &GroupName) -> ProcessSettings {
        let desired = self.cluster().desired_settings(group, self.config.node);
        let decrypt_revision = |id| {
            let Some((vault, group_state)) =
                self.cluster().vault(group).zip(self.cluster().groups().get(group))
            else {
                return Arc::default();
            };
            let revision = group_state.settings.revision(id);
            let mut values =
                vault.open(group_state.settings.keys(), &revision, &[&self.config.key]);
            let variables =
                revision.variables.keys().map(|name| (name.clone(), values.remove(name)));
            Arc::new(DecryptedRevision {
                id,
                vars: revision.vars.clone(),
                variables: variables.collect_map(),
            })
        };
        ProcessSettings {
            current: decrypt_revision(desired.in_force),
            proxies: self.cluster().trusted_proxies(group, self.config.node),
            port_access: self.cluster().port_access(group),
            needs_ipv6: self.needs_ipv6(group),
            domain: self.main_domain(group),
            inherited_closed_paths: self.inherited_closed_paths(group),
            trial_revision: desired.on_trial.map(|(release, id)| (release, decrypt_revision(id))),
        }
    }

    fn main_domain(&self, group: &GroupName) -> Option<Domain> {
        self.cluster().groups().get(group)?.domains().first().cloned()
    }

    fn needs_ipv6(&self, group: &GroupName) -> bool {
        let local_hosts = self.config.addresses.iter().map(|it| host_of(it.as_str()).to_owned());
        let balancers = self.cluster().trusted_proxies(group, self.config.node);
        super::listen_ip::needs_ipv6(balancers.iter().chain([&local_hosts.collect()]))
    }

    /// Sends changed settings to the runtime. This must happen before the agent can start anything
    /// with them.
    pub(super) fn send_changed_settings(&mut self) {
        for name in Vec::from_iter(self.config.groups.keys().cloned()) {
            let is_readable = self
                .cluster()
                .groups()
                .get(&name)
                .is_none_or(|group| group.settings.is_readable_by(self.config.node));
            let fingerprint = SettingsFingerprint {
                revisions: self.cluster().desired_settings(&name, self.config.node),
                lacks_keys: !is_readable,
                proxies: self.cluster().trusted_proxies(&name, self.config.node),
                port_access: self.cluster().port_access(&name),
                needs_ipv6: self.needs_ipv6(&name),
                domain: self.main_domain(&name),
                inherited_closed_paths: self.inherited_closed_paths(&name),
            };
            if self
                .settings
                .sent_fingerprints
                .insert(name.clone(), fingerprint.clone())
                .unwrap_or_default()
                != fingerprint
            {
                let process_settings = self.process_settings(&name);
                self.outputs.push_back(Output::Settings(name, process_settings));
            }
        }
    }

    fn decryption_keys(&self) -> Vec<&SecretKey> {
        [&self.config.key].into_iter().chain(&self.config.recovery_key).collect()
    }

    /// Checks that this node's key may change the variables of a group. The error names the key
    /// that would be needed.
    pub fn check_may_change_variables(&self, group: &GroupName) -> Result<(), CommandRejection> {
        self.cluster().check_releaser(
            self.wall_clock,
            self.config.operator.as_ref().map(Signer::credential),
            group,
        )
    }

    /// Checks that this node's key has all rights, which it needs to store a group's config
    /// snippets. The error names the key that would be needed.
    pub fn check_all_rights(&self) -> Result<(), CommandRejection> {
        self.cluster().check_all_rights(
            self.wall_clock,
            self.config.operator.as_ref().map(Signer::credential),
        )
    }

    /// Returns the config snippets of a group; `None` if this node cannot decrypt them.
    pub fn snippets(&self, group: &GroupName) -> Option<ConfigSnippets> {
        self.cluster().open_snippets(group, &self.decryption_keys())
    }

    /// Returns the variables for a build of a group, as far as this node can read them.
    pub fn build_variables(&self, group: &GroupName) -> BuildVariables {
        self.cluster().build_variables(group, &self.decryption_keys())
    }

    /// Returns the variables that the next release of a group gets; `None` unless this node runs
    /// the group, and can read all.
    pub fn service_variables(&self, group: &GroupName) -> Option<BTreeMap<String, Secret>> {
        self.cluster().service_variables(group, self.config.node, &self.decryption_keys())
    }

    /// Returns the variables of a build for another server; `None` unless it is the group's
    /// builder.
    pub fn variables_for_builder(
        &self,
        group: &GroupName,
        requester: NodeId,
    ) -> Option<BuildVariables> {
        self.cluster().variables_for_builder(group, requester, &self.decryption_keys())
    }

    /// Begins the comparison of earlier builds with one for `group`, by the values that this node
    /// can read.
    pub fn compare_builds(&self, group: &GroupName) -> BuildComparison<'_> {
        self.cluster().compare_builds(group, self.decryption_keys())
    }

    /// Removes from an edit whatever would change nothing, as far as this node can read the current
    /// values.
    pub fn without_unchanged(&self, mut edit: SettingsEdit) -> SettingsEdit {
        self.cluster().drop_unchanged(&mut edit, &self.decryption_keys());
        edit
    }

    /// Shares keys with the servers that are missing them, after this node's stagger delay.
    pub(super) fn share_keys(&mut self, now: Instant) {
        let was_missing_since = core::mem::take(&mut self.settings.key_missing_since);
        let (cluster, me) = (self.replica.cluster(), self.config.node);
        let mut commands = Vec::new();
        for (name, group) in cluster.groups() {
            if !group.members.contains_key(&me)
                && !group.lists_balancer(me)
                && self.config.recovery_key.is_none()
            {
                continue;
            }
            let Some((key, _)) = cluster.missing_copies(name).first().copied() else { continue };
            let missing_since = was_missing_since.get(name).copied().unwrap_or(now);
            self.settings.key_missing_since.insert(name.clone(), missing_since);
            let servers_with_key =
                group.settings.keys().get(&key).into_iter().flat_map(|it| it.servers.keys());
            let position = (0..SHARE_POSITION_MAX)
                .zip(servers_with_key)
                .find(|(_, node)| **node == me)
                .map_or(SHARE_POSITION_MAX, |(position, _)| position);
            let Some(vault) = cluster
                .vault(name)
                .filter(|_| now.since(missing_since) >= SHARE_STAGGER_DELAY * position)
            else {
                continue;
            };
            let copies = cluster.make_copies(vault, &self.decryption_keys());
            commands
                .extend((!copies.is_empty()).then(|| SettingsCommand::Share(name.clone(), copies)));
        }
        for command in commands {
            self.propose(now, ClusterCommand::Settings(command));
        }
    }
}
