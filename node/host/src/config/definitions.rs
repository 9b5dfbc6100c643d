//! Group definitions that this node receives from the mesh, and how they are merged with
//! `node.toml`, whose values take precedence.
//!
//! The daemon caches the definitions in its data directory, because it needs its groups before the
//! replicated log is available.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_document::stored::LocalDefinition;
use baton_document::stored::StoredDocument;

use super::group::{GroupConfig, RawGroupConfig};
use super::{ConfigError, SettingSource, unit};
use baton_files::file;

/// Name of the copy in the data directory.
const FILE: &str = "groups.json";

pub type GroupDefinitions = BTreeMap<GroupName, LocalDefinition>;

/// The two inputs that define a node's groups.
#[derive(Clone, Debug, Default)]
pub struct GroupSources {
    /// Tables of `node.toml`.
    pub(super) tables: BTreeMap<GroupName, RawGroupConfig>,
    /// The mesh's definitions, as the daemon last stored them.
    pub definitions: GroupDefinitions,
}

impl GroupSources {
    pub(super) fn load(
        tables: BTreeMap<GroupName, RawGroupConfig>,
        data_dir: &Path,
    ) -> Result<Self, ConfigError> {
        let path = data_dir.join(FILE);
        let invalid_file_error = |reason: String| ConfigError::Value {
            at: SettingSource::Default,
            key: "groups".to_owned(),
            reason: format!(
                "{} cannot be read: {reason}. Delete it, and the daemon writes it anew",
                path.display()
            ),
        };
        let definitions = match std::fs::read(&path) {
            Ok(bytes) => {
                serde_json::from_slice(&bytes).map_err(|it| invalid_file_error(it.to_string()))?
            }
            // A user who cannot read the data directory cannot act on its groups either.
            Err(error) if !path.exists() || error.kind() == io::ErrorKind::PermissionDenied => {
                GroupDefinitions::new()
            }
            Err(error) => return Err(invalid_file_error(error.to_string())),
        };
        Ok(Self { tables, definitions })
    }

    /// Replaces the definitions, in memory and on disk.
    pub fn store(&mut self, definitions: GroupDefinitions, data_dir: &Path) -> io::Result<()> {
        file::replace(&data_dir.join(FILE), &serde_json::to_string_pretty(&definitions)?)?;
        self.definitions = definitions;
        Ok(())
    }

    /// Adjusts the mesh's definitions for this node. Only a definition with `lists_this_server` set
    /// gives the node a group that has no table in `node.toml`.
    ///
    /// The flag is cleared for an adopted service (one whose unit or container the admin set up).
    /// It stays cleared when the table is removed, as by `baton unadopt`: baton must not generate a
    /// unit for that service while the node is still a member of the group.
    pub fn adjust_for_node(
        &self,
        mut definitions: GroupDefinitions,
        is_member: impl Fn(&GroupName) -> bool,
    ) -> GroupDefinitions {
        for (name, definition) in &mut definitions {
            definition.lists_this_server &= match self.tables.get(name) {
                Some(table) => {
                    table.units.is_empty()
                        && table.container.as_ref().is_none_or(|it| it.name.is_none())
                }
                None => {
                    !is_member(name)
                        || self.definitions.get(name).is_none_or(|it| it.lists_this_server)
                }
            };
        }
        definitions
    }

    /// Returns whether `node.toml` has a table for a group.
    pub fn has_node_toml_section(&self, group: &GroupName) -> bool {
        self.tables.contains_key(group)
    }

    /// Returns, for each group, whether `node.toml` sets `port` and `second_port`.
    pub fn fixed_ports(&self) -> BTreeMap<GroupName, [bool; 2]> {
        self.tables
            .iter()
            .map(|(name, table)| {
                (name.clone(), [table.vars.contains_key("port"), table.second_port.is_some()])
            })
            .collect_map()
    }

    /// Returns the keys of a group's table that decide what runs and where, for display. The values
    /// of `vars` and `check` may be secret, and are left out.
    pub fn display_keys(&self, group: &GroupName) -> BTreeMap<String, String> {
        let Some(table) = self.tables.get(group) else { return BTreeMap::new() };
        let display_path = |path: &PathBuf| path.display().to_string();
        let join_non_empty = |items: Vec<String>| Some(items.join(",")).filter(|it| !it.is_empty());
        let keys = [
            ("port", table.vars.get("port").cloned()),
            ("second_port", table.second_port.map(|it| it.to_string())),
            (
                "vars",
                join_non_empty(table.vars.keys().filter(|it| *it != "port").cloned().collect()),
            ),
            ("units", join_non_empty(table.units.clone())),
            ("converted", table.converted.as_ref().map(display_path)),
            ("directory", table.directory.as_ref().map(display_path)),
            ("persist", join_non_empty(table.persist.iter().map(display_path).collect())),
            ("user", table.user.clone()),
            ("owner", table.owner.clone()),
            ("check", table.check.as_ref().map(|_| "(not shown)".to_owned())),
            ("env_file", table.env_file.as_ref().map(display_path)),
            ("engine", table.container.as_ref().map(|it| it.engine.to_string())),
            ("site", table.site.map(|it| format!("{it:?}").to_lowercase())),
        ];
        keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect_map()
    }

    /// Merges the tables and the definitions into the configuration of each group.
    pub fn resolve(&self, data_dir: &Path) -> BTreeMap<GroupName, GroupConfig> {
        let mesh_groups =
            self.definitions.iter().filter(|(_, it)| it.lists_this_server).map(|(name, _)| name);
        let resolve = |name: &GroupName| {
            let mut settings = self.tables.get(name).cloned().unwrap_or_default();
            if let Some(definition) = self.definitions.get(name) {
                settings.fill_in(&definition.layout);
            }
            let keeps_directory =
                self.definitions.get(name).is_some_and(|it| it.layout.keeps_directory);
            settings.choose_directory(group_directory(data_dir, name), keeps_directory);
            (name.clone(), settings.resolve(name, data_dir))
        };
        self.tables.keys().chain(mesh_groups).map(resolve).collect_map()
    }
}

/// Returns the directory for a site, or for a group whose `persist` paths come from the mesh. It is
/// next to the data directory and not inside it, because services cannot see the data directory.
pub fn group_directory(data_dir: &Path, group: &GroupName) -> PathBuf {
    let mut parent = std::path::absolute(data_dir)
        .unwrap_or_else(|_| data_dir.to_owned())
        .components()
        .collect::<PathBuf>()
        .into_os_string();
    parent.push("-groups");
    PathBuf::from(parent).join(group.as_str())
}

impl RawGroupConfig {
    /// Fills the unset values from the mesh's layout, and records which values of the layout the
    /// table overrides.
    fn fill_in(&mut self, layout: &StoredDocument) {
        if let Some(port) = layout.port.map(|it| it.to_string())
            && *self.vars.entry("port".to_owned()).or_insert_with(|| port.clone()) != port
        {
            self.overridden_keys.push("port");
        }
        if layout.second_port.is_some() {
            let local_port = self.second_port;
            self.second_port = local_port.or(layout.second_port);
            // Ignore the mesh's second port if it contradicts the other keys of the table.
            if self.check().is_err() {
                self.second_port = local_port;
            }
            self.overridden_keys
                .extend((self.second_port != layout.second_port).then_some("second_port"));
        }
        // An absolute path is valid only for a container.
        let parse_path = |text: &String| match text.strip_prefix('/') {
            Some(_) if self.container.is_none() => None,
            Some(relative_path) => {
                unit::parse_persist_path(relative_path).ok().map(|it| Path::new("/").join(it))
            }
            None => unit::parse_persist_path(text).ok(),
        };
        self.mesh_persist_paths = layout.persist.iter().filter_map(parse_path).collect();
    }

    /// Assigns a `directory` to the group if it needs one, together with the group's `persist`
    /// paths.
    fn choose_directory(&mut self, directory: PathBuf, keeps_directory: bool) {
        let persist = self.mesh_persist_paths.clone();
        if (persist.is_empty() && !keeps_directory && self.site.is_none())
            || self.container.is_some()
        {
            return;
        }
        // The mesh's paths do not apply to a directory that the admin chose: they could name files
        // that are not meant for the service.
        if self.directory.is_none() {
            (self.directory, self.persist, self.is_directory_from_mesh) =
                (Some(directory), persist, true);
        } else if !persist.iter().all(|it| self.persist.contains(it)) {
            self.overridden_keys.push("persist");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn groups(file: &str, is_named: bool) -> BTreeMap<GroupName, GroupConfig> {
        let dir = tempfile::tempdir().unwrap();
        let (path, data_dir) = (dir.path().join("node.toml"), dir.path().display().to_string());
        std::fs::write(&path, file).unwrap();
        let flag = |key: &str| {
            [("data_dir", data_dir.as_str()), ("name", "web1")]
                .iter()
                .find(|it| it.0 == key)
                .map(|it| it.1.to_owned())
        };
        let load = || Config::load(Some(&path), |_| None, flag).unwrap();
        let mut layout = StoredDocument::default();
        (layout.keys.port, layout.keys.second_port) = (Some(8000), Some(8001));
        layout.persist.insert("uploads".to_owned());
        let definitions =
            [("web".parse().unwrap(), LocalDefinition { layout, lists_this_server: is_named })]
                .into();
        load().sources.store(definitions, dir.path()).unwrap();
        load().groups
    }

    /// A plan refuses a server whose keys lack the group's check or owner.
    #[test]
    fn keys_name_the_owner_and_the_check_without_its_text() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        let table = "[groups.web]\ndirectory = '/srv/model'\ncheck = 'ok secret'\nowner = '1000'";
        std::fs::write(&path, format!("name = 'web1'\ndata_dir = {:?}\n{table}", dir.path()))
            .unwrap();
        let config = Config::load(Some(&path), |_| None, |_| None).unwrap();
        let keys = config.sources.display_keys(&"web".parse().unwrap());
        assert_eq!(keys["owner"], "1000");
        assert!(!keys["check"].contains("secret"));
    }

    #[test]
    fn a_definition_fills_in_what_the_file_leaves_open() {
        assert!(groups("", false).is_empty());
        for (file, is_named) in [("", true), ("[groups.web]", false)] {
            let (_, web) = groups(file, is_named).pop_first().unwrap();
            assert_eq!(web.second_slot.unwrap().ports, [8000, 8001]);
            assert!(web.unit.directory.to_str().unwrap().ends_with("-groups/web"));
            assert_eq!((web.unit.persist, web.overridden_keys), (vec!["uploads".into()], vec![]));
        }
        let adopted =
            "[groups.web]\nunit = 'shop.service'\ndirectory = '/srv/shop'\nvars = { port = '80' }";
        let (_, web) = groups(adopted, true).pop_first().unwrap();
        assert_eq!(
            (web.vars["port"].as_str(), web.second_slot, web.unit.persist.len()),
            ("80", None, 0)
        );
        assert_eq!(web.overridden_keys, ["port", "second_port", "persist"]);
    }
}
