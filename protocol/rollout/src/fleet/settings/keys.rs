//! Keys of the variables.
//!
//! Each change has a new key, to which its values are sealed. So whoever changes a value need not read the others, and a server that
//! was removed cannot read it. The log has a copy of that key for each server of the group, and one for the recovery key.

use core::fmt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Settings;
use super::revision::Revision;
use crate::fleet::Fleet;
use crate::fleet::event::{Event, Refusal};
use baton_base::codec;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId, MeshId, NodeId};
use baton_base::level::Level;
use baton_base::mutant::{self, Mutant};
use baton_mesh::trust::key::Signature;
use baton_mesh::trust::key::{self, SecretKey, SignaturePurpose};
use baton_mesh::trust::sealing::{OVERHEAD_BYTES, SealedBox};

/// Maximum number of copies in one command. Further ones follow in the next.
pub const COPIES_MAX: usize = 512;

/// Values are filled up to a multiple of this many bytes, so that the log does not tell the length of a password.
const PADDED_TO: usize = 64;

/// Value of a variable. `Debug` does not show it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Copies of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCopies {
    /// Copy for the mesh's root key.
    pub recovery: SealedBox,
    /// Copy for each server.
    pub servers: BTreeMap<NodeId, SealedBox>,
}

/// Copy of a key for a further server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedKey {
    /// Key that is copied.
    pub key: KeyId,
    /// Server that gets the copy.
    pub reader: NodeId,
    /// Key, sealed to that server.
    pub copy: SealedBox,
    /// Signature of that key. No other member can fill the place with a useless copy.
    pub proof: Signature,
}

/// Group of a mesh. Everything is sealed for one, so that a copy of it is useless in another group.
#[derive(Clone, Copy, Debug)]
pub struct Vault<'a> {
    /// Mesh of the group.
    pub mesh: MeshId,
    /// Name of the group.
    pub group: &'a GroupName,
}

impl Vault<'_> {
    /// Returns the context of the value of a variable; `None` stands for a key.
    pub(super) fn context(self, variable: Option<&str>) -> Vec<u8> {
        codec::encode(&("baton variables v1", self.mesh, self.group, variable))
    }

    pub(super) fn copy(self, key: &SecretKey, reader: &[u8; 32]) -> Option<SealedBox> {
        SealedBox::new(reader, &self.context(None), &key.seed(), key)
    }

    pub(super) fn seal(self, key: &SecretKey, name: &str, value: &Secret) -> Option<SealedBox> {
        let mut text = value.0.as_bytes().to_vec();
        text.resize((text.len() + 1).next_multiple_of(PADDED_TO), 0);
        SealedBox::new(&key.public(), &self.context(Some(name)), &text, key)
    }

    /// Returns a key from the copy for `holder`, which is the key of a server or the root key.
    pub(super) fn unlock(
        self,
        id: KeyId,
        copies: &KeyCopies,
        holder: &SecretKey,
    ) -> Option<SecretKey> {
        let copy = match holder.public() == self.mesh.0 {
            true => &copies.recovery,
            false => copies.servers.get(&NodeId(holder.public()))?,
        };
        let seed = copy.open(holder, &self.context(None))?.try_into().ok()?;
        Some(SecretKey::from_seed(seed)).filter(|key| key.public() == id.0)
    }

    /// Returns the variables of a revision that any of the `holders` can read.
    pub fn open(
        self,
        keys: &BTreeMap<KeyId, KeyCopies>,
        revision: &Revision,
        holders: &[&SecretKey],
    ) -> BTreeMap<String, Secret> {
        let mut unlocked = BTreeMap::new();
        let opened = revision.variables.iter().filter_map(|(name, variable)| {
            let copies = keys.get(&variable.key)?;
            let unlock =
                || holders.iter().find_map(|holder| self.unlock(variable.key, copies, holder));
            let key = unlocked.entry(variable.key).or_insert_with(unlock).as_ref()?;
            let text =
                String::from_utf8(variable.value.open(key, &self.context(Some(name)))?).ok()?;
            Some((name.clone(), Secret(text.trim_end_matches('\0').to_owned())))
        });
        opened.collect_map()
    }
}

impl SharedKey {
    fn statement(reader: NodeId, copy: &SealedBox) -> Vec<u8> {
        [&reader.0[..], &copy.0].concat()
    }

    fn is_proven(&self) -> bool {
        let statement = Self::statement(self.reader, &self.copy);
        is_copy(&self.copy)
            && key::verify(&self.key.0, SignaturePurpose::SharedKey, &statement, &self.proof)
                .is_ok()
    }
}

fn is_copy(sealed: &SealedBox) -> bool {
    sealed.0.len() == 32 + OVERHEAD_BYTES
}

impl Settings {
    /// Returns whether `node` has a copy of each key.
    pub fn is_open_to(&self, node: NodeId) -> bool {
        // A key that only an undo would need may be lost with its servers.
        let needed = self
            .revisions
            .iter()
            .filter(|(id, _)| self.before != Some(**id) || **id == self.newest);
        let mut variables =
            needed.flat_map(|(_, it)| it.variables.values()).chain(self.build_only.values());
        variables.all(|it| self.keys.get(&it.key).is_none_or(|it| it.servers.contains_key(&node)))
    }

    /// Forgets a server that has left the group.
    pub(in crate::fleet) fn forget(&mut self, node: NodeId) {
        self.parity.remove(&node);
        self.edits.leaving.remove(&node);
        if let Some(definition) = &mut self.definition {
            definition.servers.remove(&node);
        }
        if self.keys.values().any(|it| it.servers.contains_key(&node)) {
            Arc::make_mut(&mut self.keys).values_mut().for_each(|it| _ = it.servers.remove(&node));
        }
    }
}

impl Fleet {
    /// Returns whether `node` may read the variables of a group: it is in the group, and an order or its token has named that very group.
    pub fn may_read(&self, name: &GroupName, node: NodeId) -> bool {
        let is_in = self.groups.get(name).is_some_and(|group| {
            group.members.contains_key(&node)
                || group.settings.definition.as_ref().is_some_and(|it| it.servers.contains(&node))
        });
        let member = self.members.get(&node).filter(|it| !it.has_left);
        is_in
            && member.is_some_and(|it| {
                it.is_admitted_to(name) || mutant::active(Mutant::SecretForAnyMember)
            })
    }

    /// Returns the servers that may read the variables of a group.
    pub fn readers(&self, name: &GroupName) -> BTreeSet<NodeId> {
        let Some(group) = self.groups.get(name) else { return BTreeSet::new() };
        let named = group.settings.definition.iter().flat_map(|it| &it.servers);
        group
            .members
            .keys()
            .chain(named)
            .copied()
            .filter(|node| self.may_read(name, *node))
            .collect_set()
    }

    /// Returns whether `node` cannot run the service of a group until a person admits it.
    pub fn is_shut_out(&self, name: &GroupName, node: NodeId) -> bool {
        self.groups.get(name).is_some_and(|it| !it.settings.keys.is_empty())
            && !self.may_read(name, node)
    }

    /// Returns whether `node` has never been ready, and cannot read the variables. A first deployment waits for keys that are on their way.
    pub fn is_left_out(&self, name: &GroupName, node: NodeId) -> bool {
        self.groups.get(name).is_some_and(|group| {
            self.level >= Level::SIXTH
                && group
                    .members
                    .get(&node)
                    .is_some_and(|member| member.standing == crate::fleet::group::Standing::New)
                && (self.is_shut_out(name, node)
                    || (group.stable.is_some() && !group.settings.is_open_to(node)))
        })
    }

    /// Returns the servers that run the tasks of a group.
    pub fn task_servers<'a>(&'a self, name: &'a GroupName) -> impl Iterator<Item = NodeId> + 'a {
        self.groups
            .get(name)
            .into_iter()
            .flat_map(|group| group.present())
            .filter(move |node| !self.is_left_out(name, *node))
    }

    /// Returns the copies of a new key that the log keeps.
    pub(super) fn checked_copies(
        &self,
        name: &GroupName,
        (id, copies): &(KeyId, KeyCopies),
    ) -> Result<KeyCopies, Refusal> {
        if !copies.servers.values().chain([&copies.recovery]).all(is_copy)
            || self.group(name)?.settings.keys.contains_key(id)
        {
            return Err(Refusal::Malformed("the key of a change".to_owned()));
        }
        let mut copies = copies.clone();
        copies.servers.retain(|node, _| self.may_read(name, *node));
        Ok(copies)
    }

    /// Refuses variables while a server counts that could not start with them.
    pub(super) fn check_all_can_read(
        &self,
        name: &GroupName,
        revision: &Revision,
    ) -> Result<(), Refusal> {
        let group = self.group(name)?;
        let strangers =
            group.counted().chain(group.absent()).filter(|node| !self.may_read(name, *node));
        let strangers = Vec::from_iter(strangers.take(20).map(|node| self.called(node)));
        match strangers.first().filter(|_| !revision.variables.is_empty()) {
            Some(first) => {
                // The text of a refusal is replicated, so daemons below the seventh level must get the same one.
                let alternative = match self.level >= Level::SEVENTH && group.present().count() <= 1
                {
                    true => String::new(),
                    false => {
                        format!(". To go on without one: baton server quarantine {first} -g {name}")
                    }
                };
                Err(Refusal::Order(format!(
                    "no order or token has named {name} for {}, and only such servers get its secrets. To admit one: baton server allow \
                     {first} --group {name}{alternative}",
                    strangers.join(", ")
                )))
            }
            None => Ok(()),
        }
    }

    /// Returns each key of a group with a server that lacks its copy.
    pub fn missing_copies(&self, name: &GroupName) -> Vec<(KeyId, NodeId)> {
        let Some(keys) =
            self.groups.get(name).map(|it| &it.settings.keys).filter(|it| !it.is_empty())
        else {
            return Vec::new();
        };
        let readers = self.readers(name);
        let lines = self.groups.get(name).and_then(|group| group.settings.lines.as_ref());
        let of_lines = lines.map(|lines| (lines.key, self.line_readers(name)));
        let missing = keys.iter().flat_map(|(id, copies)| {
            of_lines
                .as_ref()
                .filter(|(key, _)| key == id)
                .map_or(&readers, |(_, readers)| readers)
                .iter()
                .filter(|node| !copies.servers.contains_key(node))
                .map(|node| (*id, *node))
        });
        missing.collect()
    }

    /// Returns the missing copies that any of the `holders` can make.
    pub fn make_copies(&self, vault: Vault<'_>, holders: &[&SecretKey]) -> Vec<SharedKey> {
        let mut unlocked = BTreeMap::new();
        let copies = self.missing_copies(vault.group).into_iter().filter_map(|(id, reader)| {
            let copies = self.groups.get(vault.group)?.settings.keys.get(&id)?;
            let unlock = || holders.iter().find_map(|holder| vault.unlock(id, copies, holder));
            let key = unlocked.entry(id).or_insert_with(unlock).as_ref()?;
            let copy = vault.copy(key, &reader.0)?;
            let proof = key.sign(SignaturePurpose::SharedKey, &SharedKey::statement(reader, &copy));
            Some(SharedKey { key: id, reader, copy, proof })
        });
        copies.take(COPIES_MAX).collect()
    }

    pub(super) fn share_keys(
        &mut self,
        name: &GroupName,
        shared: &[SharedKey],
    ) -> Result<Vec<Event>, Refusal> {
        if shared.len() > COPIES_MAX {
            return Err(Refusal::Limit(format!("a command has at most {COPIES_MAX} keys")));
        }
        let missing = self.missing_copies(name).collect_set();
        let new = Vec::from_iter(shared.iter().filter(|it| missing.contains(&(it.key, it.reader))));
        if !new.iter().all(|it| it.is_proven()) {
            return Err(Refusal::Untrusted(
                "the copy of a key is not signed by that key".to_owned(),
            ));
        }
        if new.is_empty() {
            return Ok(Vec::new());
        }
        let keys = Arc::make_mut(&mut self.group_mut(name)?.settings.keys);
        for SharedKey { key, reader, copy, .. } in new {
            keys.entry(*key).and_modify(|it| _ = it.servers.insert(*reader, copy.clone()));
        }
        Ok(vec![Event::GroupChanged(name.clone())])
    }
}
