//! The variables that a build gets, and whether an earlier build had the same values, so that it
//! can be reused.
//!
//! Nothing derived from a value, such as a hash, is stored. Each change has its own key and sets
//! one value per name, so the same key implies the same value. Values of two groups are compared in
//! memory, by a server that can decrypt both.

use std::collections::{BTreeMap, BTreeSet};

use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, NodeId};
use baton_base::secret::Secret;
use baton_document::stored::StoredDocument;
use baton_mesh::trust::key::SecretKey;
use baton_release::header::Header;

/// The variables for a group's build: for each, the key of the change that set it, and the value if
/// it can be decrypted here.
pub type BuildVariables = BTreeMap<String, (KeyId, Option<Secret>)>;

/// Compares the builds of many releases with a build for one group. Decrypts the values of each
/// group only once.
#[derive(Debug)]
pub struct BuildComparison<'a> {
    cluster: &'a ClusterState,
    secret_keys: Vec<&'a SecretKey>,
    group: GroupName,
    current_variables: BuildVariables,
    variables_by_group: BTreeMap<GroupName, BuildVariables>,
}

impl ClusterState {
    /// Returns the variables for a build of the group, decrypted with `secret_keys` where possible.
    /// Pending changes are included, because the rollout of that build will bring them.
    pub fn build_variables(&self, name: &GroupName, secret_keys: &[&SecretKey]) -> BuildVariables {
        let Some((vault, group)) = self.vault(name).zip(self.groups.get(name)) else {
            return BTreeMap::new();
        };
        let mut revision = group.settings.newest_with_build_only();
        revision.variables.retain(|_, it| it.for_builds);
        let mut values = vault.open(group.settings.keys(), &revision, secret_keys);
        revision
            .variables
            .into_iter()
            .map(|(name, variable)| (name.clone(), (variable.key, values.remove(&name))))
            .collect_map()
    }

    /// Returns the variables that the next release of the group gets. That release's code will see
    /// them, so the result is `None` unless `node` is a member of the group, even if `secret_keys`
    /// include the recovery key.
    pub fn service_variables(
        &self,
        name: &GroupName,
        node: NodeId,
        secret_keys: &[&SecretKey],
    ) -> Option<BTreeMap<String, Secret>> {
        let group = self.groups.get(name).filter(|group| group.members.contains_key(&node))?;
        let newest_revision = group.settings.revision(group.settings.newest);
        let values = self.vault(name)?.open(group.settings.keys(), &newest_revision, secret_keys);
        (values.len() == newest_revision.variables.len()).then_some(values)
    }

    /// Returns the member that the group's definition names as its builder.
    pub fn builder_of(&self, name: &GroupName) -> Option<NodeId> {
        self.present_builder(&self.groups.get(name)?.document)
    }

    /// Returns the builder of a document, as long as it is a member.
    pub fn present_builder(&self, document: &StoredDocument) -> Option<NodeId> {
        document.builder.filter(|node| self.members.get(node).is_some_and(|it| !it.has_left))
    }

    /// Returns the variables to hand to the server `requester`, or `None` unless it is the group's
    /// builder. The builder gets values and no key, because one key decrypts all values of a
    /// change, including those that are only for the service.
    pub fn variables_for_builder(
        &self,
        name: &GroupName,
        requester: NodeId,
        secret_keys: &[&SecretKey],
    ) -> Option<BuildVariables> {
        (self.builder_of(name) == Some(requester)).then(|| self.build_variables(name, secret_keys))
    }

    /// Begins the comparison with a build for `group`.
    pub fn compare_builds<'a>(
        &'a self,
        group: &GroupName,
        secret_keys: Vec<&'a SecretKey>,
    ) -> BuildComparison<'a> {
        let current_variables = self.build_variables(group, &secret_keys);
        BuildComparison {
            cluster: self,
            secret_keys,
            group: group.clone(),
            current_variables,
            variables_by_group: BTreeMap::new(),
        }
    }
}

impl BuildComparison<'_> {
    /// Returns the key of each variable that a build would get now.
    pub fn keys(&self) -> BTreeMap<String, KeyId> {
        self.current_variables.iter().map(|(name, (key, _))| (name.clone(), *key)).collect_map()
    }

    /// Returns the variables that may have had other values when `release` was built.
    pub fn changed_variables(&mut self, release: &Header) -> BTreeSet<String> {
        let Some(record) = &release.build else { return self.possible_variables(release) };
        let build_group_variables = self
            .variables_by_group
            .entry(record.group.clone())
            .or_insert_with(|| self.cluster.build_variables(&record.group, &self.secret_keys));
        let is_same = |name: &String| {
            let Some(((current_key, current_value), key)) =
                self.current_variables.get(name).zip(record.variables.get(name))
            else {
                return false;
            };
            // The value is the same if the same change has set it, or if the group of that build
            // still has it and it decrypts to the same text.
            current_key == key
                || (current_value.is_some()
                    && build_group_variables.get(name) == Some(&(*key, current_value.clone())))
        };
        self.current_variables
            .keys()
            .chain(record.variables.keys())
            .filter(|name| !is_same(name))
            .cloned()
            .collect_set()
    }

    /// Returns the variables that a release without a build record may have been built with.
    fn possible_variables(&self, release: &Header) -> BTreeSet<String> {
        let groups = self.cluster.groups.iter();
        let candidate_groups = groups.filter(|(name, group)| {
            **name == self.group || group.service.as_ref() == Some(&release.service)
        });
        candidate_groups
            .flat_map(|(name, _)| self.cluster.build_variables(name, &[]).into_keys())
            .collect_set()
    }
}
