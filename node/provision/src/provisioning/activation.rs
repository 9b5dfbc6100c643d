//! Plans a group's `directory`, `activate`, `check` and `owner` in this server's `node.toml`.

use std::path::Path;

use baton_base::id::GroupName;
use baton_document::activation::{Activation, is_url};
use baton_files::paths::{DATA_DIR, current_link};
use baton_host::config::{Config, GroupConfig};
use baton_service::directory::GroupDirectory;

use super::machine::{EntryKind, Machine};

/// Effect of the group's values on this server.
#[derive(Default)]
pub(super) struct ActivationChange {
    /// The values that change, which the admin must have given or accepted.
    pub(super) new_values: Activation,
    pub(super) description: Option<String>,
    pub(super) notes: Vec<String>,
}

impl ActivationChange {
    /// Compares the configurations before and after `desired` was written into `node.toml`.
    pub(super) fn new(
        machine: &dyn Machine,
        group: &GroupName,
        desired: &Activation,
        configs: [&Config; 2],
    ) -> Result<Self, String> {
        let [before, after] = configs.map(|config| {
            config.groups.get(group).map(GroupConfig::activation).unwrap_or_default()
        });
        let new_values = Activation {
            directory: after.directory.clone().filter(|_| after.directory != before.directory),
            command: after.command.clone().filter(|_| after.command != before.command),
            check: after.check.clone().filter(|_| after.check != before.check),
            owner: after.owner.clone().filter(|_| after.owner != before.owner),
        };
        let own_values = after
            .values()
            .into_iter()
            .zip(desired.values())
            .filter(|(own, desired)| own != desired);
        let mut notes = Vec::from_iter(own_values.map(|((key, _), _)| {
            format!("node.toml has its own {key}, which overrides that of the group")
        }));
        if let Some(path) = new_values.directory.as_deref().map(Path::new) {
            if machine.exists(&current_link(Path::new(DATA_DIR), group)) {
                return Err(format!(
                    "it has a release of {group} in another directory. Create another group for this one"
                ));
            }
            let settings = configs[1].groups.get(group).map(|it| &it.unit);
            let overlapping = configs[1].groups.iter().find(|(name, other)| {
                *name != group
                    && settings.is_some_and(|it| it.covers(&other.unit) || other.unit.covers(it))
            });
            if let Some((name, other)) = overlapping {
                return Err(format!(
                    "the group {name} has {}, and a release of one group would hide that of the other. Choose another directory",
                    other.unit.directory.display()
                ));
            }
            if machine.target(path) == Some(EntryKind::File) {
                return Err(format!(
                    "{} is a file. Name the directory that is to hold the files of a release",
                    path.display()
                ));
            }
            if !machine.list(path).is_empty() {
                let data_path =
                    GroupDirectory::new(path, &[]).user_data_path().display().to_string();
                notes.push(format!(
                    "the first release replaces the files in {}, which then move to {data_path}",
                    path.display()
                ));
            }
        }
        let directory = after.directory.as_deref().unwrap_or_default();
        let description = (before != after).then(|| {
            let command = match &after.command {
                Some(command) => format!("run `{command}` as root after each switch"),
                None => "run no command after a switch".to_owned(),
            };
            let owner = after
                .owner
                .as_ref()
                .map(|owner| format!(" for the user {owner}"))
                .unwrap_or_default();
            let check = after.check.as_deref().map(|check| match is_url(check) {
                true => format!(", and request {check} each second"),
                false => format!(", and run `{check}` as root each second"),
            });
            format!("own {directory}{owner}, and {command}{}", check.unwrap_or_default())
        });
        Ok(Self { new_values, description, notes })
    }
}
