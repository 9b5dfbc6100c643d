//! Record of an adopted service that was converted to units that baton generates. Like `node.toml`,
//! whose key `converted` names it, the file belongs to root.
//!
//! The record holds the settings that only a server may grant, such as limits and env files. It
//! also holds the commands, so that a release without `[run]` still starts, for example in a
//! rollback.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use baton_base::id::WorkerName;
use baton_spec::service::{ProcessSpec, ServiceSpec};
use serde::{Deserialize, Serialize};

use crate::launch::Launcher;
use baton_host::config::UnitConfig;

/// Units that a service had before its conversion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Conversion {
    /// User that all the units ran as.
    pub user: String,
    /// Value that `show_release` had.
    pub show_release: bool,
    /// Unit that got the requests.
    pub service: FormerUnit,
    /// Units of the workers, by their new names.
    pub workers: BTreeMap<WorkerName, FormerUnit>,
    /// Port at which the units listen. It is recorded from level 7 on, when it leaves `node.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
}

/// Unit that an admin had written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FormerUnit {
    pub unit: String,
    /// Whether it started at boot.
    pub was_enabled: bool,
    /// Command, as in `baton.toml`.
    pub command: Vec<String>,
    /// Variables that name the port, as in `baton.toml`.
    pub env: BTreeMap<String, String>,
    /// Number of the signal that stops it.
    pub stop_signal: i32,
    /// Stop timeout.
    pub stop_seconds: u64,
    /// Lines for the `[Service]` section. They come before baton's lines, so baton's lines override
    /// them.
    pub lines: Vec<String>,
}

impl FormerUnit {
    fn process_spec(&self) -> ProcessSpec {
        ProcessSpec {
            command: self.command.clone(),
            env: self.env.clone(),
            stop_signal: Some(self.stop_signal),
            stop_timeout: Duration::from_secs(self.stop_seconds),
        }
    }
}

impl Conversion {
    pub fn load(file: &Path) -> Result<Self, String> {
        let text = baton_host::config::read(file)
            .map_err(|error| format!("{}: {error}", file.display()))?;
        serde_json::from_str(&text).map_err(|error| format!("{}: {error}", file.display()))
    }

    /// Returns the unit of the service, and then those of the workers.
    pub fn units(&self) -> impl Iterator<Item = &FormerUnit> {
        [&self.service].into_iter().chain(self.workers.values())
    }

    /// Fills in the former commands for a release that has none.
    pub(crate) fn with_former_commands(&self, spec: &ServiceSpec) -> ServiceSpec {
        let mut spec = ServiceSpec { run: self.service.process_spec(), ..spec.clone() };
        for (name, unit) in &self.workers {
            spec.workers.entry(name.clone()).or_insert_with(|| unit.process_spec());
        }
        spec
    }
}

impl Launcher {
    pub(crate) fn conversion(&self) -> Result<Option<Conversion>, String> {
        self.config.converted.as_deref().map(Conversion::load).transpose()
    }

    /// Returns the lines that a unit inherits from its former unit. Tasks and new workers inherit
    /// the lines of the service.
    pub(crate) fn inherited_lines(&self, unit: &UnitConfig) -> Result<String, String> {
        let Some(Conversion { service, workers, .. }) = self.conversion()? else {
            return Ok(String::new());
        };
        let worker = unit
            .stem()
            .strip_prefix(&self.config.unit.worker_prefix())
            .and_then(|name| workers.get(&name.parse().ok()?));
        Ok(worker.unwrap_or(&service).lines.iter().map(|line| format!("{line}\n")).collect())
    }
}

/// Makes the next daemon restart the service and its workers, in whichever units it then uses.
/// `dir` is the state directory of the group.
pub fn forget_start(dir: &Path) -> std::io::Result<()> {
    crate::adopted::AdoptionRecord::remove(dir)?;
    let files =
        [crate::settings_hashes::SETTINGS_FILE, crate::supervisor::unit::workers::WORKERS_RECORD]
            .map(|name| dir.join(name));
    files.iter().filter(|file| file.exists()).try_for_each(std::fs::remove_file)
}
