//! Encryption of a group's variables.
//!
//! Each change has a new key, to which its values are sealed (encrypted). So an admin can change
//! one value without reading the others, and a removed server cannot read the new value. The log
//! holds an encrypted copy of that key for each server of the group, and one for the recovery key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::state::{KeyCopies, ReplicatedSettings, Revision};
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::state::ClusterState;
use baton_base::codec;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, MeshId, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_base::secret::Secret;
use baton_mesh::trust::key::{self, SecretKey, Signature, SignaturePurpose};
use baton_mesh::trust::sealing::{OVERHEAD_BYTES, SealedBox};

/// Maximum number of key copies in one command. The rest follow in the next.
pub const KEY_COPIES_MAX: usize = 512;

/// Values are padded to a multiple of this many bytes, so that the log does not reveal the length
/// of a password.
const PADDING_BLOCK_BYTES: usize = 64;

/// Copy of a key for a further server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedKey {
    /// Key that is copied.
    pub key: KeyId,
    /// Server that gets the copy.
    pub reader: NodeId,
    /// Key, sealed to that server.
    pub copy: SealedBox,
    /// Signature by the copied key, so that a member without the key cannot store a useless copy.
    pub proof: Signature,
}

/// Encrypts and decrypts the secrets of one group. Each ciphertext is bound to the mesh and the
/// group, so a copy of it is useless in another group.
#[derive(Clone, Copy, Debug)]
pub struct Vault<'a> {
    pub mesh: MeshId,
    pub group: &'a GroupName,
}

impl Vault<'_> {
    /// Returns the encryption context for the value of `variable`, or for a key copy if `None`.
    pub(crate) fn context(self, variable: Option<&str>) -> Vec<u8> {
        codec::encode(&("baton variables v1", self.mesh, self.group, variable))
    }

    pub(crate) fn wrap_key(self, key: &SecretKey, reader: &[u8; 32]) -> Option<SealedBox> {
        SealedBox::new(reader, &self.context(None), &key.seed(), key)
    }

    pub(crate) fn seal(self, key: &SecretKey, name: &str, value: &Secret) -> Option<SealedBox> {
        let mut text = value.0.as_bytes().to_vec();
        text.resize((text.len() + 1).next_multiple_of(PADDING_BLOCK_BYTES), 0);
        SealedBox::new(&key.public(), &self.context(Some(name)), &text, key)
    }

    /// Decrypts a change's key from the copy for `reader_key`, which is a server's key or the root
    /// key.
    pub(crate) fn unwrap_key(
        self,
        id: KeyId,
        copies: &KeyCopies,
        reader_key: &SecretKey,
    ) -> Option<SecretKey> {
        let copy = match reader_key.public() == self.mesh.0 {
            true => &copies.recovery,
            false => copies.servers.get(&NodeId(reader_key.public()))?,
        };
        let seed = copy.open(reader_key, &self.context(None))?.try_into().ok()?;
        Some(SecretKey::from_seed(seed)).filter(|key| key.public() == id.0)
    }

    /// Decrypts those variables of a revision that any of `secret_keys` can read.
    pub fn open(
        self,
        keys: &BTreeMap<KeyId, KeyCopies>,
        revision: &Revision,
        secret_keys: &[&SecretKey],
    ) -> BTreeMap<String, Secret> {
        let mut unwrapped_keys = BTreeMap::new();
        let decrypted_values = revision.variables.iter().filter_map(|(name, variable)| {
            let copies = keys.get(&variable.key)?;
            let unlock = || {
                secret_keys
                    .iter()
                    .find_map(|reader_key| self.unwrap_key(variable.key, copies, reader_key))
            };
            let key = unwrapped_keys.entry(variable.key).or_insert_with(unlock).as_ref()?;
            let text =
                String::from_utf8(variable.value.open(key, &self.context(Some(name)))?).ok()?;
            Some((name.clone(), Secret(text.trim_end_matches('\0').to_owned())))
        });
        decrypted_values.collect_map()
    }
}

impl SharedKey {
    fn signed_bytes(reader: NodeId, copy: &SealedBox) -> Vec<u8> {
        [&reader.0[..], &copy.0].concat()
    }

    fn has_valid_proof(&self) -> bool {
        let statement = Self::signed_bytes(self.reader, &self.copy);
        has_key_copy_length(&self.copy)
            && key::verify(&self.key.0, SignaturePurpose::SharedKey, &statement, &self.proof)
                .is_ok()
    }
}

fn has_key_copy_length(sealed: &SealedBox) -> bool {
    // A key copy holds a 32-byte seed.
    sealed.0.len() == 32 + OVERHEAD_BYTES
}

impl ReplicatedSettings {
    /// Returns whether `node` has a copy of every key that it needs.
    pub fn is_readable_by(&self, node: NodeId) -> bool {
        // Ignore keys that only an undo would need. They may have been lost with their servers.
        let needed_revisions = self
            .revisions
            .iter()
            .filter(|(id, _)| self.undo_revision != Some(**id) || **id == self.newest);
        let mut variables = needed_revisions
            .flat_map(|(_, it)| it.variables.values())
            .chain(self.build_only.values());
        variables.all(|variable| {
            self.keys.get(&variable.key).is_none_or(|copies| copies.servers.contains_key(&node))
        })
    }

    /// Forgets a server that has left the group.
    pub(crate) fn remove_server(&mut self, node: NodeId) {
        self.consistency.remove(&node);
        self.edits.leaving.remove(&node);
        if self.keys.values().any(|it| it.servers.contains_key(&node)) {
            Arc::make_mut(&mut self.keys).values_mut().for_each(|it| _ = it.servers.remove(&node));
        }
    }
}

impl ClusterState {
    /// Returns whether `node` may read the variables of a group. It must be in the group, and an
    /// operator or its join token must have named that specific group.
    pub fn may_read(&self, name: &GroupName, node: NodeId) -> bool {
        let is_in_group = self.groups.get(name).is_some_and(|group| {
            group.members.contains_key(&node) || group.document.servers.contains(&node)
        });
        let member = self.members.get(&node).filter(|it| !it.has_left);
        is_in_group
            && member.is_some_and(|server| {
                server.is_admitted_to(name) || mutant::active(Mutant::SecretForAnyMember)
            })
    }

    /// Returns the servers that may read the variables of a group.
    pub fn readers(&self, name: &GroupName) -> BTreeSet<NodeId> {
        let Some(group) = self.groups.get(name) else { return BTreeSet::new() };
        group
            .members
            .keys()
            .chain(&group.document.servers)
            .copied()
            .filter(|node| self.may_read(name, *node))
            .collect_set()
    }

    /// Returns whether `node` cannot run the group's service until an admin admits it to the
    /// group's secrets.
    pub fn is_denied_secrets(&self, name: &GroupName, node: NodeId) -> bool {
        self.groups.get(name).is_some_and(|it| !it.settings.keys.is_empty())
            && !self.may_read(name, node)
    }

    /// Returns whether `node` has never been ready and cannot read the variables, so that tasks
    /// skip it. A first deployment instead waits for key copies that are still to come.
    pub fn is_new_without_secrets(&self, name: &GroupName, node: NodeId) -> bool {
        self.groups.get(name).is_some_and(|group| {
            group
                .members
                .get(&node)
                .is_some_and(|member| member.state == crate::group::state::MemberState::New)
                && (self.is_denied_secrets(name, node)
                    || (group.stable.is_some() && !group.settings.is_readable_by(node)))
        })
    }

    /// Returns the servers that run the tasks of a group.
    pub fn task_servers<'a>(&'a self, name: &'a GroupName) -> impl Iterator<Item = NodeId> + 'a {
        self.groups
            .get(name)
            .into_iter()
            .flat_map(|group| group.present_members())
            .filter(move |node| !self.is_new_without_secrets(name, *node))
    }

    /// Validates the copies of a new key, and returns those for servers that may read the group's
    /// variables.
    pub(crate) fn checked_copies(
        &self,
        name: &GroupName,
        (id, copies): &(KeyId, KeyCopies),
    ) -> Result<KeyCopies, CommandRejection> {
        if !copies.servers.values().chain([&copies.recovery]).all(has_key_copy_length)
            || self.group(name)?.settings.keys.contains_key(id)
        {
            return Err(CommandRejection::Malformed("the key of a change".to_owned()));
        }
        let mut copies = copies.clone();
        copies.servers.retain(|node, _| self.may_read(name, *node));
        Ok(copies)
    }

    /// Rejects variables while a server that has been in service (counted or absent) may not read
    /// them, and so could not start.
    pub(crate) fn check_all_can_read(
        &self,
        name: &GroupName,
        revision: &Revision,
    ) -> Result<(), CommandRejection> {
        let group = self.group(name)?;
        let denied_nodes = group
            .counted_members()
            .chain(group.absent_members())
            .filter(|node| !self.may_read(name, *node));
        let denied_names = Vec::from_iter(denied_nodes.take(20).map(|node| self.node_name(node)));
        match denied_names.first().filter(|_| !revision.variables.is_empty()) {
            Some(first_name) => {
                let alternative = match group.present_members().count() <= 1 {
                    true => String::new(),
                    false => {
                        format!(
                            ". To go on without one: baton server quarantine {first_name} -g {name}"
                        )
                    }
                };
                Err(CommandRejection::InvalidState(format!(
                    "no order or token has named {name} for {}, and only such servers get its \
                     secrets. To admit one: baton server allow {first_name} --group \
                     {name}{alternative}",
                    denied_names.join(", ")
                )))
            }
            None => Ok(()),
        }
    }

    /// Returns each pair of a key and a server that should have a copy of it, but has none.
    pub fn missing_copies(&self, name: &GroupName) -> Vec<(KeyId, NodeId)> {
        let Some(keys) =
            self.groups.get(name).map(|it| &it.settings.keys).filter(|it| !it.is_empty())
        else {
            return Vec::new();
        };
        let readers = self.readers(name);
        let snippets = self.groups.get(name).and_then(|group| group.settings.snippets.as_ref());
        let snippet_readers = snippets.map(|snippets| (snippets.key, self.snippet_readers(name)));
        let missing = keys.iter().flat_map(|(id, copies)| {
            snippet_readers
                .as_ref()
                .filter(|(key, _)| key == id)
                .map_or(&readers, |(_, readers)| readers)
                .iter()
                .filter(|node| !copies.servers.contains_key(node))
                .map(|node| (*id, *node))
        });
        missing.collect()
    }

    /// Returns the missing copies that any of the `secret_keys` can make.
    pub fn make_copies(&self, vault: Vault<'_>, secret_keys: &[&SecretKey]) -> Vec<SharedKey> {
        let mut unwrapped_keys = BTreeMap::new();
        let copies = self.missing_copies(vault.group).into_iter().filter_map(|(id, reader)| {
            let copies = self.groups.get(vault.group)?.settings.keys.get(&id)?;
            let unlock = || {
                secret_keys.iter().find_map(|reader_key| vault.unwrap_key(id, copies, reader_key))
            };
            let key = unwrapped_keys.entry(id).or_insert_with(unlock).as_ref()?;
            let copy = vault.wrap_key(key, &reader.0)?;
            let proof =
                key.sign(SignaturePurpose::SharedKey, &SharedKey::signed_bytes(reader, &copy));
            Some(SharedKey { key: id, reader, copy, proof })
        });
        copies.take(KEY_COPIES_MAX).collect()
    }

    pub(crate) fn share_keys(
        &mut self,
        name: &GroupName,
        shared_keys: &[SharedKey],
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        if shared_keys.len() > KEY_COPIES_MAX {
            return Err(CommandRejection::Limit(format!(
                "a command has at most {KEY_COPIES_MAX} keys"
            )));
        }
        let missing = self.missing_copies(name).collect_set();
        let new_copies =
            Vec::from_iter(shared_keys.iter().filter(|it| missing.contains(&(it.key, it.reader))));
        if !new_copies.iter().all(|it| it.has_valid_proof()) {
            return Err(CommandRejection::Untrusted(
                "the copy of a key is not signed by that key".to_owned(),
            ));
        }
        if new_copies.is_empty() {
            return Ok(Vec::new());
        }
        let keys = Arc::make_mut(&mut self.group_mut(name)?.settings.keys);
        for SharedKey { key, reader, copy, .. } in new_copies {
            keys.entry(*key).and_modify(|copies| _ = copies.servers.insert(*reader, copy.clone()));
        }
        Ok(vec![ClusterEvent::GroupChanged(name.clone())])
    }
}
