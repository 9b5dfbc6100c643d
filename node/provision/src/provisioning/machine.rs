//! What a provisioning plan may know about a server. A plan reads nothing else, so tests can give it
//! a model of a machine.

use std::path::{Path, PathBuf};

use baton_balancer::domains::SiteGrant;
use baton_balancer::nginx::NginxSurvey;
use baton_base::id::GroupName;
use baton_base::time::UnixTime;
use baton_files::engine::ContainerEngine;
use baton_host::config::Config;
use baton_traffic::site::domain::Domain;
use serde::de::DeserializeOwned;

use super::change::FileOwnership;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryKind {
    File,
    Directory,
    /// A link, whether or not its target exists.
    Symlink,
}

/// Who listens on a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PortUser {
    Nobody,
    Nginx,
    Other,
}

/// What systemd says about a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnitFact {
    Exists,
    Active,
    Enabled,
    /// Neither enabled nor, for example, started by another unit.
    Disabled,
}

/// Read-only view of a server.
pub(super) trait Machine {
    fn entry(&self, path: &Path) -> Option<EntryKind>;
    /// Like [`Self::entry`], for the target of a link.
    fn target(&self, path: &Path) -> Option<EntryKind>;
    /// Returns `None` if the file does not exist. Bytes that are no UTF-8 are replaced.
    fn read(&self, path: &Path) -> Result<Option<String>, String>;
    fn list(&self, directory: &Path) -> Vec<PathBuf>;
    fn ownership(&self, path: &Path) -> Option<FileOwnership>;
    /// Returns whether `passwd` or `group` has a name or a number.
    fn has_account(&self, database: &str, key: &str) -> bool;
    fn has_binary(&self, name: &str) -> bool;
    fn is_package_configured(&self, package: &str) -> bool;
    fn is_dpkg_interrupted(&self) -> bool;
    fn unit_is(&self, unit: &str, fact: UnitFact) -> bool;
    fn port_user(&self, port: u16) -> PortUser;
    fn has_ipv6(&self) -> bool;
    fn now(&self) -> UnixTime;
    /// Returns whether an engine is installed. Fails if it is, and cannot be used.
    fn has_engine(&self, engine: ContainerEngine) -> Result<bool, String>;
    /// Fails if an installed engine does not respond.
    fn ping_engine(&self, engine: ContainerEngine) -> Result<(), String>;
    fn has_php_fpm(&self) -> bool;
    /// Returns the user of nginx's workers.
    fn web_user(&self) -> &'static str;
    fn open_files_max(&self) -> u64;
    fn survey_nginx(&self, group: &GroupName, domains: &[Domain]) -> Result<NginxSurvey, String>;
    /// Returns all files that nginx reads, each after a line with its name, as `nginx -T` does.
    fn nginx_config(&self) -> Result<String, String>;
    /// Returns the domains for which certbot has run, and the file that records them.
    fn certified_domains(&self, group: &GroupName) -> (Vec<Domain>, PathBuf);
    /// Returns whether the default site of Debian's nginx is on, and unchanged.
    fn has_welcome_page(&self) -> bool;
    /// Returns the site that the daemon would write for a grant.
    fn preview_site(&self, group: &GroupName, grant: &SiteGrant) -> String;
    fn certificate_terms(&self) -> String;
    /// Returns the text of `node.toml`, which is empty if there is none.
    fn config_text(&self) -> Result<String, String>;
    /// Returns the configuration that the daemon would have with this `node.toml`.
    fn parse_config(&self, text: &str) -> Result<Config, String>;
}

impl dyn Machine + '_ {
    pub(super) fn exists(&self, path: &Path) -> bool {
        self.target(path).is_some()
    }

    /// Returns `None` also if the file cannot be read.
    pub(super) fn text(&self, path: &Path) -> Option<String> {
        self.read(path).ok().flatten()
    }

    pub(super) fn json<T: DeserializeOwned>(&self, path: &Path) -> Result<Option<T>, String> {
        let parse = |text: String| serde_json::from_str(&text);
        self.read(path)?
            .map(parse)
            .transpose()
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Returns the grants of all groups but `group`.
    pub(super) fn other_grants(
        &self,
        group: &GroupName,
    ) -> Result<Vec<(GroupName, SiteGrant)>, String> {
        let mut grants = Vec::new();
        for file in self.list(&SiteGrant::path(group).with_file_name("")) {
            let name = file
                .file_name()
                .and_then(|name| name.to_str()?.strip_suffix(".json")?.parse().ok());
            if let Some(name) = name.filter(|name| name != group) {
                grants.extend(self.json(&file)?.map(|grant| (name, grant)));
            }
        }
        Ok(grants)
    }
}
