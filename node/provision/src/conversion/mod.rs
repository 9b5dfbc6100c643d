//! `baton group convert`: switches this server from adopted units to units that baton writes, or
//! back. The admin's unit files stay on disk.
//!
//! The caller has drained the server. Each step can be repeated, and the change of `node.toml`
//! decides which units the daemon starts.

mod command;
pub mod keys;
mod unit;

use std::path::{Path, PathBuf};

use crate::provisioning::change::delete;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::systemctl::systemctl;
use baton_base::id::GroupName;
use baton_files::access::FileAccess;
use baton_files::file::replace;
use baton_files::paths::{DEFAULT_CONFIG, current_link};
use baton_host::config::{Config, GroupConfig, edit, generated_unit_name};
use baton_host::store::write_atomically_with;
use baton_service::adopted::WORKERS_LINK;
use baton_service::conversion::{Conversion, FormerUnit, forget_start};
use baton_service::removal::remove_units;
use baton_service::systemd::drop_in;
use baton_source::definition::current_spec;
use serde::{Deserialize, Serialize};

use crate::provisioning::{PlanSummary, config_text, lock, parse_config};

/// Name of the drop-in file that keeps a former unit from taking the port again.
const RETIRED_DROP_IN: &str = "baton-converted.conf";

/// Units that are to run the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConversionTarget {
    /// Units that baton writes.
    Written,
    /// The admin's original units.
    Adopted,
}

/// Description of the conversion of one server, for the admin to confirm.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversionProposal {
    /// The changes. There are none if the server has the target units already.
    #[serde(rename = "shown")]
    pub summary: PlanSummary,
    /// Keys for `baton.toml`.
    pub keys: String,
    /// Port of the service.
    pub port: String,
}

/// Converts the service of one group on this server.
pub struct ServiceConverter {
    group: GroupName,
    config: Config,
    settings: GroupConfig,
    record: Conversion,
    notes: Vec<String>,
}

impl ServiceConverter {
    /// Inspects the service, and changes nothing.
    ///
    /// # Errors
    /// The service cannot be converted to `target`. The message says why.
    pub async fn inspect(group: &GroupName, target: ConversionTarget) -> Result<Self, String> {
        let config = parse_config(&config_text()?)?;
        let settings = config
            .groups
            .get(group)
            .filter(|settings| settings.unit.is_adopted() || settings.converted.is_some());
        let settings = settings.cloned().ok_or_else(|| {
            format!("{group} has no adopted unit here, so there is nothing to convert")
        })?;
        let (mut record, notes) = match &settings.converted {
            Some(file) => (Conversion::load(file)?, Vec::new()),
            None => read_units(group, &config, &settings).await?,
        };
        // An interrupted conversion has disabled the units already.
        if let Ok(earlier_record) = Conversion::load(&record_path(group)) {
            for unit in [&mut record.service].into_iter().chain(record.workers.values_mut()) {
                unit.was_enabled |= earlier_record
                    .units()
                    .any(|earlier_unit| earlier_unit.unit == unit.unit && earlier_unit.was_enabled);
            }
        }
        let mut converter = Self { group: group.clone(), config, settings, record, notes };
        // A second slot is a second instance of the service on this server, which the admin's unit
        // cannot run.
        if target == ConversionTarget::Adopted && converter.settings.second_slot.is_some() {
            return Err(format!(
                "your unit runs only once on a server. First: {}",
                suggest(
                    Fix::set_group(group)
                        .option("--strategy", "rolling")
                        .option("--second-port", "none")
                )
            ));
        }
        if let Some(port) =
            converter.record.port.as_ref().filter(|_| target == ConversionTarget::Adopted)
            && port != port_of(&converter.settings)
        {
            return Err(format!(
                "your unit listens at port {port}. First: {}",
                suggest(Fix::set_group(group).option("--port", port))
            ));
        }
        for former_unit in converter.record.units().filter(|_| target == ConversionTarget::Adopted)
        {
            if unit::property(&former_unit.unit, "LoadState")? != "loaded" {
                return Err(format!(
                    "systemd no longer has {}. Put its file back",
                    former_unit.unit
                ));
            }
        }
        converter.check_release(target)?;
        converter.next_config(target).and_then(|text| parse_config(&text))?;
        Ok(converter)
    }

    /// Checks the running release against the units. The release's commands apply only in units
    /// that baton writes.
    fn check_release(&mut self, target: ConversionTarget) -> Result<(), String> {
        let Some(spec) = current_spec(&self.config.data_dir, &self.group) else { return Ok(()) };
        if let Some(name) =
            spec.once_workers.first().filter(|_| target == ConversionTarget::Adopted)
        {
            return Err(format!(
                "your own units cannot run the worker {name} once for the group. First deploy a release without once"
            ));
        }
        if self.settings.converted.is_some() || spec.needs_custom_unit() {
            return Ok(());
        }
        if let Some((name, former_unit)) =
            self.record.workers.iter().find(|(name, _)| !spec.workers.contains_key(name))
        {
            return Err(format!(
                "the release in service has [run], and no worker \"{name}\" in place of {}. First deploy one with that worker, or without [run]",
                former_unit.unit
            ));
        }
        self.notes.push(format!(
            "the release in service has a [run] of its own, which starts instead: {}",
            spec.run.command.join(" ")
        ));
        Ok(())
    }

    /// Returns whether the server has the `target` units. `node.toml` alone cannot tell, because it
    /// changes last: an interrupted switch may have disabled the units that it still names.
    fn has_reached(&self, target: ConversionTarget) -> bool {
        let is_revived = |former_unit: &FormerUnit| {
            let drop_in = drop_in::path(&self.settings.unit.with_name(&former_unit.unit));
            drop_in.exists() && !drop_in.with_file_name(RETIRED_DROP_IN).exists()
        };
        match target {
            ConversionTarget::Written => {
                self.settings.converted.is_some() && !self.record.units().any(is_revived)
            }
            ConversionTarget::Adopted => {
                self.settings.converted.is_none() && !has_begun(&self.group)
            }
        }
    }

    pub fn proposal(&self, target: ConversionTarget) -> ConversionProposal {
        let Self { group, record, .. } = self;
        let units =
            Vec::from_iter(record.units().map(|former_unit| former_unit.unit.as_str())).join(", ");
        // The value of a variable may be a secret.
        let display_line = |line: &String| match line.split_once('=') {
            Some((key @ ("Environment" | "SetCredential"), _)) => format!("\n  {key}=…"),
            _ => format!("\n  {line}"),
        };
        let mut lines = Vec::from_iter(
            record.units().flat_map(|former_unit| &former_unit.lines).map(display_line),
        );
        lines.dedup();
        let (changes, notes) = match target {
            _ if self.has_reached(target) => Default::default(),
            ConversionTarget::Written => (
                vec![
                    format!("stop and disable {units}, whose files stay"),
                    format!(
                        "let each release of {group} choose its commands, and run them as {} with the same paths of persist",
                        record.user
                    ),
                    format!(
                        "keep the present commands in {}{}{}",
                        record_path(group).display(),
                        if lines.is_empty() { "" } else { ", with these lines for baton's units:" },
                        lines.concat()
                    ),
                ],
                self.notes.clone(),
            ),
            ConversionTarget::Adopted => (
                vec![format!(
                    "remove baton's units of {group}, and start {units} with the release in service"
                )],
                vec![
                    "[run], [[worker]] and [runtime] in baton.toml then have no effect".to_owned(),
                ],
            ),
        };
        ConversionProposal {
            summary: PlanSummary { changes, notes, ..PlanSummary::default() },
            keys: keys::render(record),
            port: port_of(&self.settings).to_owned(),
        }
    }

    fn next_config(&self, target: ConversionTarget) -> Result<String, String> {
        let (Self { group, record, .. }, mut text) = (self, config_text()?);
        let mut table = toml::Table::new();
        match target {
            ConversionTarget::Written => table.extend([
                ("user".to_owned(), record.user.as_str().into()),
                ("converted".to_owned(), record_path(group).display().to_string().into()),
            ]),
            ConversionTarget::Adopted => table.extend([
                (
                    "units".to_owned(),
                    Vec::from_iter(record.units().map(|former_unit| former_unit.unit.as_str()))
                        .into(),
                ),
                ("show_release".to_owned(), record.show_release.into()),
            ]),
        }
        // The admin's unit listens where it always has, whatever port the group gets later.
        if target == ConversionTarget::Adopted && !port_of(&self.settings).is_empty() {
            let port =
                toml::Table::from_iter([("port".to_owned(), port_of(&self.settings).into())]);
            text = edit::with_missing_keys(
                &text,
                group,
                &format!("[groups.\"{group}\".vars]\n{port}"),
            )
            .map_err(|error| error.to_string())?;
        }
        for key in ["unit", "units", "show_release", "user", "converted"] {
            text = edit::without_key(&text, &format!("groups.{group}.{key}"))
                .map_err(|error| error.to_string())?
                .unwrap_or(text);
        }
        edit::with_missing_keys(&text, group, &format!("[groups.\"{group}\"]\n{table}"))
            .map_err(|error| error.to_string())
    }

    /// Returns whether the unit that baton writes for the group exists.
    pub fn has_generated_unit(&self) -> bool {
        systemctl(&["cat", "--", &generated_unit_name(&self.group)]).is_ok()
    }

    /// Stops the service, and changes the unit files and `node.toml`. After its restart, the daemon
    /// starts the service in the `target` units.
    pub async fn switch(&self, target: ConversionTarget) -> Result<(), String> {
        let (Self { group, config, settings, record, .. }, _lock) = (self, lock::acquire()?);
        let file = record_path(group);
        match target {
            ConversionTarget::Written => {
                write(FileAccess::Private, &file, &format!("{:#}\n", serde_json::json!(record)))?
            }
            ConversionTarget::Adopted => remove_units(group).await?,
        }
        for former_unit in record.units() {
            let unit = settings.unit.with_name(&former_unit.unit);
            let retired_drop_in = drop_in::path(&unit).with_file_name(RETIRED_DROP_IN);
            if target == ConversionTarget::Written {
                systemctl(&["disable", "--now", "--", &unit.name])?;
                write(
                    FileAccess::Public,
                    &retired_drop_in,
                    &format!(
                        "# Written by baton. `baton group convert {group} --back` removes it.\n[Unit]\nAssertPathExists=!{}\n",
                        file.display()
                    ),
                )?;
                drop_in::write_or_remove(&unit, None)
                    .map_err(|error| format!("{}: {error}", unit.name))?;
            } else {
                // A boot must not find the unit enabled without the files of the release.
                let text = drop_in::render(
                    &unit,
                    Some(&current_link(&config.data_dir, group)),
                    baton_service::systemd::environment::ExportHandling::Dropped,
                );
                drop_in::write_or_remove(&unit, Some(&text))
                    .map_err(|error| format!("{}: {error}", unit.name))?;
                delete(&retired_drop_in)?;
                if former_unit.was_enabled {
                    systemctl(&["enable", "--", &unit.name])?;
                }
            }
        }
        systemctl(&["daemon-reload"])?;
        forget_start(&config.run_dir.join(group.as_str()))
            .map_err(|error| format!("{}: {error}", config.run_dir.display()))?;
        replace(Path::new(DEFAULT_CONFIG), &self.next_config(target)?)
            .map_err(|error| format!("{DEFAULT_CONFIG}: {error}"))?;
        match target {
            ConversionTarget::Written => delete(Path::new(&format!(
                "{}{WORKERS_LINK}",
                current_link(&config.data_dir, group).display()
            ))),
            ConversionTarget::Adopted => delete(&file),
        }
    }
}

/// Removes the port of a converted service from `node.toml`, if the daemon has the same one from the
/// group. Returns whether the file has changed, or `None` if the group's port is not that one yet.
pub fn hand_port_to_group(group: &GroupName) -> Result<Option<bool>, String> {
    let (_lock, text) = (lock::acquire()?, config_text()?);
    let config = parse_config(&text)?;
    let Some(settings) = config.groups.get(group).filter(|settings| settings.converted.is_some())
    else {
        return Ok(Some(false));
    };
    let group_port = config.sources.definitions.get(group).and_then(|it| it.layout.port);
    if group_port.is_none_or(|port| port.to_string() != port_of(settings)) {
        return Ok(None);
    }
    let new_text = edit::without_key(&text, &format!("groups.{group}.vars.port"))
        .map_err(|error| error.to_string())?;
    let Some(new_text) = new_text else { return Ok(Some(false)) };
    parse_config(&new_text)?;
    let file = record_path(group);
    let record =
        Conversion { port: Some(port_of(settings).to_owned()), ..Conversion::load(&file)? };
    write(FileAccess::Private, &file, &format!("{:#}\n", serde_json::json!(record)))?;
    replace(Path::new(DEFAULT_CONFIG), &new_text)
        .map_err(|error| format!("{DEFAULT_CONFIG}: {error}"))?;
    Ok(Some(true))
}

/// Returns whether a conversion has begun here, and has not been taken back completely.
pub(crate) fn has_begun(group: &GroupName) -> bool {
    record_path(group).exists()
}

fn record_path(group: &GroupName) -> PathBuf {
    Path::new(DEFAULT_CONFIG).with_file_name(format!("{group}.converted.json"))
}

fn port_of(settings: &GroupConfig) -> &str {
    settings.vars.get("port").map_or("", String::as_str)
}

/// Returns the record for the adopted units, and notes on what changes for them.
async fn read_units(
    group: &GroupName,
    config: &Config,
    settings: &GroupConfig,
) -> Result<(Conversion, Vec<String>), String> {
    if settings.second_slot.is_some() || !settings.together.is_empty() {
        return Err("a service with two slots or with `together` cannot be converted. Remove that from node.toml first".to_owned());
    }
    if !current_link(&config.data_dir, group).exists() {
        return Err(format!(
            "{} still runs from its own files. First deploy once: {}",
            settings.unit.name,
            suggest(Fix::deploy_project(group))
        ));
    }
    let (unit_names, port, mut notes) = (settings.unit_names(), port_of(settings), Vec::new());
    let mut parsed_units = Vec::new();
    for (unit, port) in Vec::from_iter(
        [(settings.unit.clone(), port)]
            .into_iter()
            .chain(settings.worker_units().map(|unit| (unit, ""))),
    ) {
        let parsed = unit::read(&unit, port, &unit_names)
            .await
            .map_err(|reason| format!("{} cannot be converted: {reason}", unit.name))?;
        notes.extend(
            parsed
                .lost_lines
                .iter()
                .map(|line| format!("baton does not carry over {line} of {}", unit.name)),
        );
        parsed_units.push(parsed);
    }
    let unit::ParsedUnit { former_unit: service, user, .. } = parsed_units.remove(0);
    if !service.command.iter().chain(service.env.values()).any(|text| text.contains("${port}")) {
        notes.push(format!("baton does not find the port {port} in the unit. Before you add a second port, let [run] give the service ${{port}}"));
    }
    notes.extend((!settings.takes_group_env).then(|| "the service also gets the variables of baton env, unless node.toml has group_env = false".to_owned()));
    notes.extend(
        (user != "root")
            .then(|| "the service can no longer gain rights, as by sudo or sendmail".to_owned()),
    );
    let mut record = Conversion {
        port: None,
        user,
        show_release: settings.show_release,
        service,
        workers: Default::default(),
    };
    for unit::ParsedUnit { former_unit: former, user, .. } in parsed_units {
        let (unit, prefix) = (former.unit.clone(), format!("{}-", settings.unit.stem()));
        if user != record.user {
            return Err(format!(
                "{unit} runs as {user}, and baton runs all workers as the service's user, {}",
                record.user
            ));
        }
        let name = unit
            .trim_end_matches(".service")
            .trim_start_matches(&prefix)
            .to_ascii_lowercase()
            .replace(|character: char| !character.is_ascii_alphanumeric(), "-");
        let name = name.parse().ok().filter(|name| !record.workers.contains_key(name));
        record.workers.insert(
            name.ok_or_else(|| format!("{unit} gives no name for a worker. Rename the unit"))?,
            former,
        );
    }
    Ok((record, notes))
}

fn write(access: FileAccess, file: &Path, text: &str) -> Result<(), String> {
    FileAccess::Public
        .ensure_directory(file.with_file_name(""))
        .map_err(|error| format!("{}: {error}", file.display()))?;
    write_atomically_with(access, file, text.as_bytes()).map_err(|error| error.to_string())
}
