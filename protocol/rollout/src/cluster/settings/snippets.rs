//! An admin's config snippets for nginx and PHP, and the files that they refer to. The log stores
//! them encrypted, and no daemon writes them to disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::consistency::Consistency;
use super::keys::{KeyCopies, Secret};
use crate::cluster::ClusterState;
use crate::cluster::event::{ClusterEvent, CommandRejection};
use crate::cluster::group::Group;
use baton_base::codec;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, NodeId};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::sealing::SealedBox;

/// Maximum number of snippet files in one group.
pub const SNIPPET_FILES_MAX: usize = 64;
/// Maximum total size of a group's snippet files.
pub const SNIPPETS_BYTES_MAX: usize = 96 * 1024;

const FILE_NAME_BYTES_MAX: usize = 100;

/// Takes the place of a variable's name in the encryption context. It is not a valid variable name.
const SNIPPETS_CONTEXT: &str = "own lines";

/// Program that a file is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schemas", schemars(rename = "LinePart"))]
pub enum SnippetTarget {
    /// nginx in front of the group: `domain/NAME`.
    Domain,
    /// nginx that serves the files of a site: `site/NAME`.
    Site,
    /// The pool of PHP-FPM: `php.conf`.
    Php,
}

impl SnippetTarget {
    /// Splits a path into its target and its file name. Returns `None` if the path is not allowed.
    pub fn parse_path(path: &str) -> Option<(Self, &str)> {
        let (target, name) = match path.split_once('/') {
            Some(("domain", name)) => (Self::Domain, name),
            Some(("site", name)) => (Self::Site, name),
            _ => return (path == "php.conf").then_some((Self::Php, path)),
        };
        let is_plain = name
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "._-@+".contains(character));
        (is_plain && name.len() <= FILE_NAME_BYTES_MAX && !matches!(name, "" | "." | ".."))
            .then_some((target, name))
    }

    /// Returns the targets that a node needs, given whether it runs the service and whether it runs
    /// the proxy.
    pub fn for_role(serves: bool, is_proxy: bool) -> BTreeSet<Self> {
        let candidates = [(Self::Domain, is_proxy), (Self::Site, serves), (Self::Php, serves)];
        candidates
            .into_iter()
            .filter_map(|(target, applies)| applies.then_some(target))
            .collect_set()
    }
}

/// Text of each file, by its path: `domain/NAME`, `site/NAME` or `php.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "Lines"))]
pub struct ConfigSnippets(pub BTreeMap<String, Secret>);

impl ConfigSnippets {
    /// Checks the paths and the size.
    pub fn check(&self) -> Result<(), String> {
        if let Some(path) = self.0.keys().find(|path| SnippetTarget::parse_path(path).is_none()) {
            return Err(format!(
                "{:?} has no place. The files are domain/NAME for the balancers, site/NAME for the servers of a site, and php.conf. A NAME has letters, digits and . _ - @ +",
                baton_base::text::shorten(path, FILE_NAME_BYTES_MAX)
            ));
        }
        if let Some((path, _)) = self.0.iter().find(|(_, text)| text.0.contains('\0')) {
            return Err(format!("{path} is no text"));
        }
        let bytes: usize = self.0.values().map(|text| text.0.len()).sum();
        if self.0.len() > SNIPPET_FILES_MAX || bytes > SNIPPETS_BYTES_MAX {
            return Err(format!(
                "a group has up to {SNIPPET_FILES_MAX} such files, with {SNIPPETS_BYTES_MAX} bytes together"
            ));
        }
        Ok(())
    }

    /// Returns the hash with which an admin confirms exactly these files.
    pub fn hash(&self) -> String {
        blake3::hash(self.joined().as_bytes()).to_hex().chars().take(32).collect()
    }

    /// Returns the targets that have a file.
    pub fn targets(&self) -> BTreeSet<SnippetTarget> {
        self.0.keys().filter_map(|path| Some(SnippetTarget::parse_path(path)?.0)).collect_set()
    }

    /// Returns only the files for these targets.
    #[must_use]
    pub fn for_targets(&self, targets: &BTreeSet<SnippetTarget>) -> Self {
        let mut files = self.0.clone();
        files.retain(|path, _| {
            SnippetTarget::parse_path(path).is_some_and(|(target, _)| targets.contains(&target))
        });
        Self(files)
    }

    fn joined(&self) -> String {
        self.0.iter().map(|(path, text)| format!("{path}\n{}\0", text.0)).collect()
    }

    fn split(joined: &str) -> Self {
        let files = joined.split('\0').filter_map(|file| file.split_once('\n'));
        Self(files.map(|(path, text)| (path.to_owned(), Secret(text.to_owned()))).collect_map())
    }
}

/// Encrypted config snippets, as the log stores them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedSnippets {
    /// Key that `text` is sealed to. Each change has a new one.
    pub key: KeyId,
    /// Targets that have a file.
    #[serde(rename = "parts")]
    pub targets: BTreeSet<SnippetTarget>,
    /// All files.
    pub text: SealedBox,
}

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
        let is_proxy = (serves && self.external_balancer().is_some())
            || (self.lists_balancer(node) && self.has_balancer_site());
        &SnippetTarget::for_role(serves, is_proxy) & &snippets.targets
    }
}

impl ClusterState {
    /// Returns the servers and the balancers of a group. Each can decrypt all snippets, so that
    /// these survive the loss of the only balancer.
    pub(super) fn snippet_readers(&self, name: &GroupName) -> BTreeSet<NodeId> {
        let definition = self.groups.get(name).and_then(|group| group.settings.definition.as_ref());
        let balancers = definition.into_iter().flat_map(|definition| &definition.balancers);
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
                .take(super::keys::KEY_COPIES_MAX)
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

    pub(super) fn set_snippets(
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leaves_its_directory() {
        for path in
            ["site/..", "site/../x", "/etc/x", "site/", "domain/a/b", "site/a\nb", "own.conf"]
        {
            assert_eq!(SnippetTarget::parse_path(path), None, "{path:?}");
        }
        assert_eq!(
            SnippetTarget::parse_path("domain/.htpasswd"),
            Some((SnippetTarget::Domain, ".htpasswd"))
        );
    }

    #[test]
    fn files_round_trip_through_padded_text() {
        let files = [("php.conf", "a\n\nb"), ("site/empty", "")];
        let snippets = ConfigSnippets(
            files.map(|(path, text)| (path.to_owned(), Secret(text.to_owned()))).into(),
        );
        assert_eq!(ConfigSnippets::split(&(snippets.joined() + "\0\0\0")), snippets);
    }
}
