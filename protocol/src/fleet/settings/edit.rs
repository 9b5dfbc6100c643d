//! Change of settings as a person gives it, and its encryption.

use std::collections::BTreeMap;

use super::keys::{COPIES_MAX, KeyCopies, Secret, Vault};
use super::revision::{Activation, Change, check_name};
use crate::fleet::Fleet;
use crate::fleet::event::Refusal;
use crate::id::{GroupName, KeyId};
use crate::limits::VARIABLE_BYTES_MAX;
use crate::time::UnixTime;
use crate::trust::key::SecretKey;

/// Change of `vars` and variables, in plain text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// Group to change.
    pub group: GroupName,
    /// New `vars`; `None` removes one.
    pub vars: BTreeMap<String, Option<String>>,
    /// New variables; `None` removes one.
    pub variables: BTreeMap<String, Option<Secret>>,
    /// Whether builds get the new variables; with `None`, each one stays as it is.
    pub for_builds: Option<bool>,
    /// Moment at which the services get the change.
    pub activation: Activation,
    /// Person who gives the order.
    pub person: String,
}

/// Refuses a value that a process cannot get as it is. systemd drops one with a character that Unicode reserves.
fn check_value(name: &str, Secret(value): &Secret) -> Result<(), String> {
    let is_reserved =
        |it: char| ('\u{fdd0}'..='\u{fdef}').contains(&it) || u32::from(it) & 0xfffe == 0xfffe;
    if value.len() > VARIABLE_BYTES_MAX {
        return Err(format!("the value of {name} has more than {} KiB", VARIABLE_BYTES_MAX / 1024));
    }
    match value.contains(|it| it == '\0' || is_reserved(it)) {
        true => Err(format!("the value of {name} is not text: encode it, for example with base64")),
        false => Ok(()),
    }
}

impl Fleet {
    /// Returns the vault of a group, once the mesh is founded.
    pub fn vault<'a>(&self, group: &'a GroupName) -> Option<Vault<'a>> {
        self.mesh().map(|(mesh, _)| Vault { mesh, group })
    }

    /// Removes from an edit what would change nothing, as far as the `holders` can read the present values.
    pub fn drop_unchanged(&self, edit: &mut Edit, holders: &[&SecretKey]) {
        let Some((vault, group)) = self.vault(&edit.group).zip(self.groups.get(&edit.group)) else {
            return;
        };
        let present = group.settings.revision(group.settings.newest);
        let values = vault.open(group.settings.keys(), &present, holders);
        edit.vars.retain(|name, new| present.vars.get(name) != new.as_ref());
        edit.variables.retain(|name, new| match present.variables.get(name) {
            Some(old) => {
                new.is_none()
                    || values.get(name) != new.as_ref()
                    || edit.for_builds == Some(!old.for_builds)
            }
            None => new.is_some(),
        });
    }

    /// Encrypts an edit with `key`, which must be new and random.
    ///
    /// # Errors
    /// The log would refuse the change, or a value is no text.
    pub fn seal(&self, edit: &Edit, key: &SecretKey) -> Result<Change, Refusal> {
        let settings = &self.group(&edit.group)?.settings;
        let (vault, present) = (
            self.vault(&edit.group).ok_or(Refusal::NotMember)?,
            settings.revision(settings.newest),
        );
        let unusable = || Refusal::Untrusted("nothing can be encrypted to this key".to_owned());
        let mut variables = BTreeMap::new();
        for (name, value) in &edit.variables {
            check_name(name).map_err(Refusal::Order)?;
            let for_builds =
                edit.for_builds.or(present.variables.get(name).map(|it| it.for_builds));
            let seal = |value| {
                check_value(name, value).map_err(Refusal::Order)?;
                Ok::<_, Refusal>((
                    vault.seal(key, name, value).ok_or_else(unusable)?,
                    for_builds.unwrap_or(false),
                ))
            };
            variables.insert(name.clone(), value.as_ref().map(seal).transpose()?);
        }
        let readers = self.readers(&edit.group).into_iter().take(COPIES_MAX);
        let copies = KeyCopies {
            recovery: vault.copy(key, &vault.mesh.0).ok_or_else(unusable)?,
            servers: readers.filter_map(|node| Some((node, vault.copy(key, &node.0)?))).collect(),
        };
        let Edit { group, vars, activation, person, .. } = edit.clone();
        let change = Change {
            group,
            vars,
            variables,
            key: (KeyId(key.public()), copies),
            activation,
            person,
        };
        // A command that is too large would get no answer.
        present.after(&change, UnixTime::default())?;
        Ok(change)
    }
}
