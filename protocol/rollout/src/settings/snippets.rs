//! Stores an admin's config snippets. The log has them encrypted, and no daemon writes them to
//! disk.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::state::{Consistency, KeyCopies, SealedSnippets};
use crate::group::state::Group;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::codec;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, NodeId};
use baton_base::secret::Secret;
use baton_mesh::trust::key::SecretKey;
use baton_traffic::site::snippets::{
    ConfigSnippets, FILE_NAME_BYTES_MAX, SNIPPET_FILES_MAX, SNIPPETS_BYTES_MAX, SnippetTarget,
};

/// Takes the place of a variable's name in the encryption context. It is not a valid variable name.
const SNIPPETS_CONTEXT: &str = "own lines";

/// Command that replaces the config snippets of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnippetsCommand {
    pub group: GroupName,
    /// The new snippets with the copies of their key, or `None` to remove all.
    #[serde(rename = "lines")]
    pub snippets: Option<(SealedSnippets, KeyCopies)>,
    pub person: String,
}

impl Group {
    /// Returns the snippet targets whose files `node` must have.
    pub fn snippet_targets(&self, node: NodeId) -> BTreeSet<SnippetTarget> {
        let Some(snippets) = &self.settings.snippets else { return BTreeSet::new() };
        let serves = self.members.contains_key(&node);
        let is_proxy = (serves && self.has_external_balancer())
            || (self.lists_balancer(node) && self.has_balancer_site());
        &SnippetTarget::for_role(serves, is_proxy) & &snippets.targets
    }
}

impl ClusterState {
    /// Returns the servers and the balancers of a group. Each can decrypt all snippets, so that
    /// these survive the loss of the only balancer.
    pub(crate) fn snippet_readers(&self, name: &GroupName) -> BTreeSet<NodeId> {
        let balancers =
            self.groups.get(name).into_iter().flat_map(|group| &group.document.balancers);
        let current_balancers =
            balancers.filter(|node| self.members.get(node).is_some_and(|member| !member.has_left));
        current_balancers.copied().chain(self.readers(name)).collect_set()
    }

    /// Builds the command that sets new snippets, sealed to a new `key`. The submitting node `by`
    /// can decrypt them too.
    ///
    /// # Errors
    /// There is no such group, or the snippets are not valid.
    pub fn seal_snippets(
        &self,
        group: &GroupName,
        snippets: &ConfigSnippets,
        (key, by): (&SecretKey, NodeId),
        person: String,
    ) -> Result<SnippetsCommand, CommandRejection> {
        self.group(group)?;
        snippets.check().map_err(CommandRejection::InvalidState)?;
        let seal = || {
            let vault = self.vault(group)?;
            let readers = self
                .snippet_readers(group)
                .into_iter()
                .take(crate::settings::keys::KEY_COPIES_MAX)
                .chain([by]);
            let servers = readers
                .filter_map(|node| Some((node, vault.wrap_key(key, &node.0)?)))
                .collect_map();
            let text = vault.seal(key, SNIPPETS_CONTEXT, &Secret(snippets.joined()))?;
            let copies = KeyCopies { recovery: vault.wrap_key(key, &vault.mesh.0)?, servers };
            Some((
                SealedSnippets { key: KeyId(key.public()), targets: snippets.targets(), text },
                copies,
            ))
        };
        let snippets = (!snippets.0.is_empty())
            .then(|| seal().ok_or(CommandRejection::NotMember))
            .transpose()?;
        Ok(SnippetsCommand { group: group.clone(), snippets, person })
    }

    /// Decrypts the snippets of a group. Returns `None` if none of `secret_keys` can.
    pub fn open_snippets(
        &self,
        group: &GroupName,
        secret_keys: &[&SecretKey],
    ) -> Option<ConfigSnippets> {
        let (vault, settings) = (self.vault(group)?, &self.groups.get(group)?.settings);
        let Some(sealed) = &settings.snippets else { return Some(ConfigSnippets::default()) };
        let copies = settings.keys.get(&sealed.key)?;
        let key =
            secret_keys.iter().find_map(|holder| vault.unwrap_key(sealed.key, copies, holder))?;
        let text =
            String::from_utf8(sealed.text.open(&key, &vault.context(Some(SNIPPETS_CONTEXT)))?)
                .ok()?;
        Some(ConfigSnippets::split(&text)).filter(|snippets| snippets.check().is_ok())
    }

    pub(crate) fn set_snippets(
        &mut self,
        command: &SnippetsCommand,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let checked_key = |(snippets, copies): &(SealedSnippets, KeyCopies)| {
            if codec::encode(snippets).len()
                > SNIPPETS_BYTES_MAX + SNIPPET_FILES_MAX * 2 * FILE_NAME_BYTES_MAX
            {
                return Err(CommandRejection::Malformed("the lines of a group".to_owned()));
            }
            let mut checked_copies =
                self.checked_copies(&command.group, &(snippets.key, copies.clone()))?;
            checked_copies.servers.clone_from(&copies.servers);
            checked_copies.servers.retain(|node, _| self.members.contains_key(node));
            Ok((snippets.key, checked_copies))
        };
        let key = command.snippets.as_ref().map(checked_key).transpose()?;
        let group = self.group_mut(&command.group)?;
        Arc::make_mut(&mut group.settings.keys).extend(key);
        group.settings.snippets =
            command.snippets.as_ref().map(|(snippets, _)| Arc::new(snippets.clone()));
        group.settings.consistency.retain(|_, consistency| *consistency == Consistency::Waived);
        group.prune_settings();
        Ok(vec![ClusterEvent::GroupChanged(command.group.clone())])
    }
}
