//! A settings change in plain text, as an admin submits it, and its encryption into a
//! [`SealedChange`].

use std::collections::{BTreeMap, BTreeSet};

use super::command::{SealedChange, SettingsActivation};
use super::keys::{KEY_COPIES_MAX, Vault};
use super::revision::{check_name, too_large};
use super::state::{KeyCopies, VariableScope};
use crate::log::event::CommandRejection;
use crate::state::ClusterState;
use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, KeyId};
use baton_base::limits::{SETTINGS_BYTES_MAX, VARIABLE_BYTES_MAX, VARIABLES_MAX};
use baton_base::secret::Secret;
use baton_base::time::UnixTime;
use baton_mesh::trust::key::SecretKey;

/// Change of `vars` and variables, in plain text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsEdit {
    pub group: GroupName,
    /// New `vars`; `None` removes one.
    pub vars: BTreeMap<String, Option<String>>,
    /// New variables; `None` removes one.
    pub variables: BTreeMap<String, Option<Secret>>,
    /// Who gets the new variables. With `None`, each variable keeps its scope.
    pub scope: Option<VariableScope>,
    /// New variables that builds get in any case.
    pub for_builds: BTreeSet<String>,
    /// When the services get the change.
    pub activation: SettingsActivation,
    /// Admin who submits the change.
    pub person: String,
}

impl SettingsEdit {
    fn scope_of(&self, name: &str, old_scope: Option<VariableScope>) -> VariableScope {
        match self.for_builds.contains(name) {
            true => VariableScope::Both,
            false => self.scope.or(old_scope).unwrap_or_default(),
        }
    }
}

/// Rejects a change that no group has room for. Call this before encrypting, which would block the
/// node for seconds.
///
/// # Errors
/// The change has too many names or bytes, or a value is too long or is not text.
pub fn check_size(
    vars: &BTreeMap<String, Option<String>>,
    variables: &BTreeMap<String, Option<Secret>>,
) -> Result<(), CommandRejection> {
    if vars.len().max(variables.len()) > VARIABLES_MAX {
        return Err(too_large());
    }
    let mut bytes: usize = vars.values().flatten().map(String::len).sum();
    for (name, value) in variables {
        check_name(name).map_err(CommandRejection::InvalidState)?;
        value
            .iter()
            .try_for_each(|value| check_value(name, value))
            .map_err(CommandRejection::InvalidState)?;
        bytes += value.as_ref().map_or(0, |it| it.0.len());
    }
    if bytes > SETTINGS_BYTES_MAX { Err(too_large()) } else { Ok(()) }
}

/// Rejects a value that cannot be passed to a process unchanged. systemd drops a value that
/// contains a Unicode noncharacter.
fn check_value(name: &str, Secret(value): &Secret) -> Result<(), String> {
    let is_reserved = |character: char| {
        ('\u{fdd0}'..='\u{fdef}').contains(&character) || u32::from(character) & 0xfffe == 0xfffe
    };
    if value.len() > VARIABLE_BYTES_MAX {
        return Err(format!("the value of {name} has more than {} KiB", VARIABLE_BYTES_MAX / 1024));
    }
    match value.contains(|it| it == '\0' || is_reserved(it)) {
        true => Err(format!("the value of {name} is not text: encode it, for example with base64")),
        false => Ok(()),
    }
}

impl ClusterState {
    /// Returns the vault of a group, once the mesh is founded.
    pub fn vault<'a>(&self, group: &'a GroupName) -> Option<Vault<'a>> {
        self.mesh().map(|(mesh, _)| Vault { mesh, group })
    }

    /// Removes the parts of `edit` that would change nothing, as far as `secret_keys` can decrypt
    /// the current values.
    pub fn drop_unchanged(&self, edit: &mut SettingsEdit, secret_keys: &[&SecretKey]) {
        let Some((vault, group)) = self.vault(&edit.group).zip(self.groups.get(&edit.group)) else {
            return;
        };
        let current_revision = group.settings.newest_with_build_only();
        let values = vault.open(group.settings.keys(), &current_revision, secret_keys);
        edit.vars.retain(|name, new_value| current_revision.vars.get(name) != new_value.as_ref());
        let mut variables = core::mem::take(&mut edit.variables);
        variables.retain(|name, new_value| match group.settings.variable_scope(name) {
            Some(old_scope) => {
                new_value.is_none()
                    || values.get(name) != new_value.as_ref()
                    || edit.scope_of(name, Some(old_scope)) != old_scope
            }
            None => new_value.is_some(),
        });
        edit.variables = variables;
    }

    /// Encrypts an edit with `key`, which must be new and random.
    ///
    /// # Errors
    /// The change would be rejected, or a value is not text.
    pub fn seal(
        &self,
        edit: &SettingsEdit,
        key: &SecretKey,
    ) -> Result<SealedChange, CommandRejection> {
        check_size(&edit.vars, &edit.variables)?;
        let settings = &self.group(&edit.group)?.settings;
        let vault = self.vault(&edit.group).ok_or(CommandRejection::NotMember)?;
        let unusable_key_error =
            || CommandRejection::Untrusted("nothing can be encrypted to this key".to_owned());
        let (mut variables, mut build_only) = (BTreeMap::new(), BTreeSet::new());
        for (name, value) in &edit.variables {
            let scope = edit.scope_of(name, settings.variable_scope(name));
            let sealed_value = value
                .as_ref()
                .map(|secret| vault.seal(key, name, secret).ok_or_else(unusable_key_error))
                .transpose()?;
            build_only.extend(
                (scope == VariableScope::Builds && sealed_value.is_some()).then(|| name.clone()),
            );
            variables
                .insert(name.clone(), sealed_value.map(|it| (it, scope != VariableScope::Service)));
        }
        let readers = self.readers(&edit.group).into_iter().take(KEY_COPIES_MAX);
        let copies = KeyCopies {
            recovery: vault.wrap_key(key, &vault.mesh.0).ok_or_else(unusable_key_error)?,
            servers: readers
                .filter_map(|node| Some((node, vault.wrap_key(key, &node.0)?)))
                .collect_map(),
        };
        let SettingsEdit { group, vars, activation, person, .. } = edit.clone();
        let change = SealedChange {
            group,
            vars,
            variables,
            key: (KeyId(key.public()), copies),
            activation,
            person,
            build_only,
            restores: None,
        };
        // Check the size here, because an oversized command would never get a response.
        settings.newest_with_build_only().with_change(&change, UnixTime::default())?;
        Ok(change)
    }
}
