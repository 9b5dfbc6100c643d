//! Parses the config file, which is TOML. Keys and types are checked against `KEYS`, and errors
//! carry line numbers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use baton_base::id::{GateName, GroupName};
use baton_base::text::nearest;
use baton_files::engine::ContainerEngine;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::config::container::{self, ContainerConfig};
use crate::config::error::{ConfigError, SettingSource};
use crate::config::gate::{self, GateConfig, RawGateConfig};
use crate::config::group::{self, RawGroupConfig};
use crate::config::hooks::{self, Hook, HooksConfig};
use crate::config::key_table::{self, KEYS, ValueType};
use crate::config::layers::{Layers, Value};
use crate::config::notification::{self, NotificationConfig, RawNotificationConfig, WebhookFormat};
use crate::config::unit;

/// Largest accepted config file in bytes. A file with a thousand groups is smaller.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

type Groups = BTreeMap<GroupName, RawGroupConfig>;
type Notifications = BTreeMap<String, NotificationConfig>;
type Gates = BTreeMap<GateName, GateConfig>;

/// The tables whose entries the admin names, such as `[groups.web]`. `KEYS` does not cover them.
#[derive(Default)]
pub(super) struct NamedTables {
    pub(super) groups: Groups,
    pub(super) builds: BTreeMap<GroupName, ContainerEngine>,
    pub(super) gates: Gates,
    pub(super) notifications: Notifications,
}

/// Reads the text of a config file.
///
/// # Errors
/// The file cannot be read, is too large, or has a value that is not in UTF-8.
pub fn read(path: &Path) -> std::io::Result<String> {
    baton_files::text_file::read_toml(path, FILE_BYTES_MAX)
}

/// Applies the file over the defaults, and returns its other tables.
pub(super) fn apply(path: &Path, layers: &mut Layers) -> Result<NamedTables, ConfigError> {
    let text = read(path).map_err(|error| ConfigError::Read { path: path.to_owned(), error })?;
    let parser = Parser { path: path.to_owned(), text: &text };
    let root = DeTable::parse(&text).map_err(|error| parser.syntax_error(&error))?;
    let mut tables = NamedTables::default();
    for (name, value) in root.get_ref() {
        match (name.get_ref().as_ref(), key_table::find(name.get_ref())) {
            ("groups", _) => tables.groups = parser.groups(value)?,
            ("builds", _) => tables.builds = parser.builds(value)?,
            ("gates", _) => tables.gates = parser.gates(value)?,
            ("notifications", _) => tables.notifications = parser.notifications(value)?,
            (_, Some(key)) => {
                let parsed_value = parser.value(key.name, key.value_type, value)?;
                layers.set(key, parsed_value, parser.location(value));
            }
            (key_name, None) if key_table::is_table(key_name) => {
                parser.apply_table(key_name, value, layers)?
            }
            (key_name, None) => {
                let known_keys: Vec<_> = KEYS
                    .iter()
                    .map(|key| key.name)
                    .chain(["groups", "builds", "gates", "notifications"])
                    .collect();
                return Err(parser.unknown_key(
                    name,
                    key_name.to_owned(),
                    nearest(key_name, &known_keys),
                ));
            }
        }
    }
    Ok(tables)
}

struct Parser<'a> {
    path: PathBuf,
    text: &'a str,
}

impl Parser<'_> {
    fn location_at_offset(&self, offset: usize) -> SettingSource {
        let preceding_bytes = self.text.as_bytes().iter().take(offset);
        let line = preceding_bytes.filter(|byte| **byte == b'\n').count() + 1;
        SettingSource::File(self.path.clone(), line)
    }

    fn location<T>(&self, spanned: &Spanned<T>) -> SettingSource {
        self.location_at_offset(spanned.span().start)
    }

    fn syntax_error(&self, error: &toml::de::Error) -> ConfigError {
        let at = self.location_at_offset(error.span().map_or(0, |span| span.start));
        // The error's full text would quote the line, which may hold a token.
        ConfigError::Syntax { at, message: error.message().replace('\n', ", ") }
    }

    fn unknown_key<T>(
        &self,
        at: &Spanned<T>,
        key: String,
        nearest: Option<&'static str>,
    ) -> ConfigError {
        ConfigError::UnknownKey { at: self.location(at), key, nearest }
    }

    fn type_error(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        expected: &'static str,
    ) -> ConfigError {
        let found = match value.get_ref() {
            DeValue::Boolean(flag) => flag.to_string(),
            DeValue::Integer(number) => format!("the number {}", number.as_str()),
            DeValue::String(_) => "a text".to_owned(),
            DeValue::Array(_) => "a list".to_owned(),
            DeValue::Table(_) => "a table".to_owned(),
            other => format!("a {}", other.type_str()),
        };
        ConfigError::Type { at: self.location(value), key: key.to_owned(), expected, found }
    }

    fn value(
        &self,
        key: &str,
        value_type: ValueType,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<Value, ConfigError> {
        match (value_type, value.get_ref()) {
            (ValueType::Text, DeValue::String(text)) => Ok(Value::Text(text.to_string())),
            (ValueType::Switch, DeValue::Boolean(flag)) => Ok(Value::Switch(*flag)),
            (ValueType::List, DeValue::Array(items)) => {
                let texts = items.iter().map(|item| {
                    let text = item.get_ref().as_str().map(str::to_owned);
                    text.ok_or_else(|| self.type_error(key, item, value_type.expected()))
                });
                texts.collect::<Result<_, _>>().map(Value::List)
            }
            _ => Err(self.type_error(key, value, value_type.expected())),
        }
    }

    fn table<'v, 'i>(
        &self,
        key: &str,
        value: &'v Spanned<DeValue<'i>>,
        expected: &'static str,
    ) -> Result<&'v DeTable<'i>, ConfigError> {
        value.get_ref().as_table().ok_or_else(|| self.type_error(key, value, expected))
    }

    /// Reads the keys of a table such as `[balancer]`.
    fn apply_table(
        &self,
        table: &str,
        value: &Spanned<DeValue<'_>>,
        layers: &mut Layers,
    ) -> Result<(), ConfigError> {
        for (name, value) in self.table(table, value, "a table of keys")? {
            let key_name = format!("{table}.{}", name.get_ref());
            let Some(key) = key_table::find(&key_name) else {
                let known_keys: Vec<_> = KEYS.iter().map(|key| key.name).collect();
                return Err(self.unknown_key(
                    name,
                    key_name.clone(),
                    nearest(&key_name, &known_keys),
                ));
            };
            layers.set(key, self.value(key.name, key.value_type, value)?, self.location(value));
        }
        Ok(())
    }

    fn groups(&self, value: &Spanned<DeValue<'_>>) -> Result<Groups, ConfigError> {
        let mut groups = Groups::new();
        for (name, value) in self.table("groups", value, "tables such as [groups.web]")? {
            let key = format!("groups.{}", name.get_ref());
            let group: GroupName = name.get_ref().parse().map_err(|error| ConfigError::Value {
                at: self.location(name),
                key: key.clone(),
                reason: format!("{error}"),
            })?;
            groups.insert(group, self.group(&key, value)?);
        }
        Ok(groups)
    }

    fn group(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<RawGroupConfig, ConfigError> {
        let mut group = RawGroupConfig::default();
        let environment = &mut group.environment;
        for (name, value) in self.table(key, value, "a table such as [groups.web]")? {
            let key_name = name.get_ref().as_ref();
            let key = format!("{key}.{key_name}");
            match key_name {
                "vars" => {
                    group.vars = self.string_table(&key, value)?;
                    if let Some(port) = group.vars.get_mut("port") {
                        let invalid_value = |reason| ConfigError::Value {
                            at: self.location(value),
                            key: format!("{key}.port"),
                            reason,
                        };
                        *port = group::parse_port_variable(port).map_err(invalid_value)?;
                    }
                }
                "unit" => group.units.insert(0, self.parse(&key, value, unit::parse_unit_name)?),
                "units" => {
                    group.units.extend(self.parse_list(&key, value, unit::parse_unit_name)?)
                }
                "together" => {
                    group.together = self.parse_list(&key, value, unit::parse_unit_name)?
                }
                "show_release" => {
                    let switch = self.value(&key, ValueType::Switch, value)?;
                    group.show_release = Some(matches!(switch, Value::Switch(true)));
                }
                "converted" => {
                    group.converted = Some(self.parse(&key, value, unit::parse_file_path)?)
                }
                "container" => group.container = Some(self.container(&key, value)?),
                "directory" => {
                    group.directory = Some(self.parse(&key, value, unit::parse_directory)?)
                }
                "persist" => {
                    group.persist = self.parse_list(&key, value, unit::parse_persist_path)?
                }
                "reload" => group.reload = self.parse_list(&key, value, unit::parse_unit_name)?,
                "activate" => {
                    group.activate = Some(self.parse(&key, value, group::parse_activate)?)
                }
                "site" => group.site = Some(self.parse(&key, value, str::parse)?),
                "user" => group.user = Some(self.parse(&key, value, unit::parse_user)?),
                "env_file" => {
                    environment.file = Some(self.parse(&key, value, unit::parse_file_path)?)
                }
                "env_command" => {
                    environment.command = self.parse_list(&key, value, |it| Ok(it.to_owned()))?
                }
                "group_env" => {
                    let switch = self.value(&key, ValueType::Switch, value)?;
                    group.group_env = Some(matches!(switch, Value::Switch(true)));
                }
                "credentials" => environment.credentials = self.credentials(&key, value)?,
                "hooks" => group.hooks = self.hooks(&key, value)?,
                "port_owner" => {
                    group.port_owner = Some(self.parse(&key, value, group::parse_port_owner)?)
                }
                "second_port" => group.second_port = Some(self.port(&key, value)?),
                "socket" => {
                    group.socket =
                        matches!(self.value(&key, ValueType::Switch, value)?, Value::Switch(true))
                }
                _ if key_table::find(key_name).is_some() => {
                    let reason =
                        "this is a key of the server. Move it above the first [table] of the file"
                            .to_owned();
                    return Err(ConfigError::Value { at: self.location(name), key, reason });
                }
                // The likely mistake is a variable outside the `vars` table.
                _ => {
                    let nearest_key = nearest(key_name, &group::KEYS);
                    return Err(self.unknown_key(name, key, nearest_key.or(Some("vars"))));
                }
            }
        }
        let invalid_value = |reason: &str| ConfigError::Value {
            at: self.location(value),
            key: key.to_owned(),
            reason: reason.to_owned(),
        };
        group.check().map_err(invalid_value)?;
        Ok(group)
    }

    fn container(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<ContainerConfig, ConfigError> {
        let table = self.table(key, value, "a table such as [groups.web.container]")?;
        let engine = table.get("engine").ok_or_else(|| ConfigError::Value {
            at: self.location(value),
            key: key.to_owned(),
            reason: "name the engine: engine = \"docker\", or \"podman\"".to_owned(),
        })?;
        let mut config =
            ContainerConfig::new(self.parse(&format!("{key}.engine"), engine, str::parse)?);
        for (name, value) in table {
            let key_name = name.get_ref().as_ref();
            let key = format!("{key}.{key_name}");
            let parse_text = || self.parse(&key, value, |it| Ok(Some(it.to_owned())));
            let parse_texts = || self.parse_list(&key, value, |it| Ok(it.to_owned()));
            match key_name {
                "engine" => {}
                "name" => config.name = Some(self.parse(&key, value, container::parse_name)?),
                "network" => config.network = parse_text()?,
                "ip" => config.ip = parse_text()?,
                "aliases" => config.aliases = parse_texts()?,
                "ports" => config.ports = parse_texts()?,
                "volumes" => config.volumes = parse_texts()?,
                "user" => config.user = parse_text()?,
                "memory" => config.memory = parse_text()?,
                "cpus" => config.cpus = parse_text()?,
                "arguments" => {
                    config.arguments = self.parse_list(&key, value, container::parse_argument)?
                }
                _ => return Err(self.unknown_key(name, key, nearest(key_name, &container::KEYS))),
            }
        }
        Ok(config)
    }

    fn hooks(&self, key: &str, value: &Spanned<DeValue<'_>>) -> Result<HooksConfig, ConfigError> {
        let mut hooks = HooksConfig::default();
        for (name, value) in self.table(key, value, "a table such as [groups.web.hooks]")? {
            let key_name = name.get_ref().as_ref();
            let key = format!("{key}.{key_name}");
            match Hook::from_key(key_name) {
                Some(_) if value.get_ref().as_array().is_none() => {
                    return Err(self.type_error(
                        &key,
                        value,
                        "a program and its arguments, such as [\"ssh\", \"lb1\"]",
                    ));
                }
                Some(hook) => {
                    let args = self.parse_list(&key, value, |it| Ok(it.to_owned()))?;
                    hooks.commands.insert(hook, args);
                }
                None if key_name == "timeout" => {
                    hooks.timeout = self.parse(&key, value, gate::parse_duration)?;
                    hooks.activation_timeout = hooks.timeout;
                }
                None if key_name == "activate" => {
                    let reason =
                        "this is a key of the group. Move it up, beside directory".to_owned();
                    return Err(ConfigError::Value { at: self.location(name), key, reason });
                }
                None => return Err(self.unknown_key(name, key, nearest(key_name, &hooks::KEYS))),
            }
        }
        Ok(hooks)
    }

    fn builds(
        &self,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<BTreeMap<GroupName, ContainerEngine>, ConfigError> {
        let mut builds = BTreeMap::new();
        for (name, value) in
            self.table("builds", value, "a table with lines such as web = \"docker\"")?
        {
            let key = format!("builds.{}", name.get_ref());
            let invalid_value =
                |reason| ConfigError::Value { at: self.location(name), key: key.clone(), reason };
            let group =
                name.get_ref().parse::<GroupName>().map_err(|it| invalid_value(it.to_string()))?;
            builds.insert(group, self.parse(&key, value, str::parse)?);
        }
        Ok(builds)
    }

    fn gates(&self, value: &Spanned<DeValue<'_>>) -> Result<Gates, ConfigError> {
        let mut gates = Gates::new();
        for (name, value) in self.table("gates", value, "tables such as [gates.errors]")? {
            let key = format!("gates.{}", name.get_ref());
            let invalid_value =
                |reason| ConfigError::Value { at: self.location(name), key: key.clone(), reason };
            let gate = name.get_ref().parse::<GateName>();
            let gate = gate.map_err(|error| invalid_value(error.to_string()))?;
            if gate.is_approval() || gate.is_none() {
                return Err(invalid_value(format!(
                    "{gate} has a meaning of its own: use another name"
                )));
            }
            gates.insert(gate, self.gate(&key, value)?);
        }
        Ok(gates)
    }

    fn gate(&self, key: &str, value: &Spanned<DeValue<'_>>) -> Result<GateConfig, ConfigError> {
        let mut gate = RawGateConfig::default();
        let parse_text = |text: &str| Ok(text.to_owned());
        for (name, value) in self.table(key, value, "a table such as [gates.errors]")? {
            let key_name = name.get_ref().as_ref();
            let key = format!("{key}.{key_name}");
            match key_name {
                "prometheus" => gate.prometheus = Some(self.parse(&key, value, gate::parse_url)?),
                "query" => gate.query = Some(self.parse(&key, value, parse_text)?),
                "pass" => gate.pass = Some(self.parse(&key, value, str::parse)?),
                "fail" => gate.fail = Some(self.parse(&key, value, str::parse)?),
                "requests" => gate.requests = Some(self.parse(&key, value, parse_text)?),
                "min_requests" => gate.min_requests = Some(self.count(&key, value)?),
                "command" => gate.command = self.parse_list(&key, value, parse_text)?,
                "http" => gate.http = Some(self.parse(&key, value, gate::parse_url)?),
                "timeout" => gate.timeout = Some(self.parse(&key, value, gate::parse_duration)?),
                _ => return Err(self.unknown_key(name, key, nearest(key_name, &gate::KEYS))),
            }
        }
        let at = self.location(value);
        let invalid_value = |reason: &str| ConfigError::Value {
            at,
            key: key.to_owned(),
            reason: reason.to_owned(),
        };
        gate.resolve().map_err(invalid_value)
    }

    fn notifications(&self, value: &Spanned<DeValue<'_>>) -> Result<Notifications, ConfigError> {
        let tables = self.table("notifications", value, "tables such as [notifications.chat]")?;
        let mut notifications = Notifications::new();
        for (name, value) in tables {
            let key = format!("notifications.{}", name.get_ref());
            notifications.insert(name.get_ref().to_string(), self.notification(&key, value)?);
        }
        Ok(notifications)
    }

    fn notification(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<NotificationConfig, ConfigError> {
        let mut settings = RawNotificationConfig::default();
        let parse_text = |text: &str| Ok(text.to_owned());
        for (name, value) in self.table(key, value, "a table such as [notifications.chat]")? {
            let key_name = name.get_ref().as_ref();
            let key = format!("{key}.{key_name}");
            let parse_address = || self.parse(&key, value, notification::parse_webhook);
            match key_name {
                "webhook" => settings.webhooks.push((WebhookFormat::Event, parse_address()?)),
                "slack" => settings.webhooks.push((WebhookFormat::Slack, parse_address()?)),
                "teams" => settings.webhooks.push((WebhookFormat::Teams, parse_address()?)),
                "headers" => {
                    settings.headers = self.parse_list(&key, value, notification::parse_header)?
                }
                "email" if value.get_ref().is_str() => settings.email.push(self.parse(
                    &key,
                    value,
                    notification::parse_email_address,
                )?),
                "email" => {
                    settings.email =
                        self.parse_list(&key, value, notification::parse_email_address)?
                }
                "from" => {
                    settings.from =
                        Some(self.parse(&key, value, notification::parse_email_address)?)
                }
                "smtp" => {
                    settings.smtp =
                        Some(self.parse(&key, value, notification::parse_mail_server)?)
                }
                "user" => settings.user = Some(self.parse(&key, value, parse_text)?),
                "password_file" => {
                    settings.password_file = Some(self.parse(&key, value, unit::parse_file_path)?)
                }
                "command" => settings.command = self.parse_list(&key, value, parse_text)?,
                "events" => {
                    settings.events =
                        Some(self.parse_list(&key, value, notification::parse_event_kinds)?)
                }
                _ => {
                    return Err(self.unknown_key(
                        name,
                        key,
                        nearest(key_name, &notification::KEYS),
                    ));
                }
            }
        }
        let at = self.location(value);
        settings.resolve().map_err(|reason| ConfigError::Value {
            at,
            key: key.to_owned(),
            reason: reason.to_owned(),
        })
    }

    /// Reads a number of at least 1. A string is accepted too, because Ansible inventories produce
    /// one.
    fn count(&self, key: &str, value: &Spanned<DeValue<'_>>) -> Result<f64, ConfigError> {
        let number = match value.get_ref() {
            DeValue::Integer(number) => Some(number.as_str()),
            other => other.as_str(),
        };
        let number = number.and_then(|text| text.parse::<u32>().ok());
        let number = number.filter(|number| *number > 0).map(f64::from);
        number.ok_or_else(|| self.type_error(key, value, "a number of at least 1, such as 100"))
    }

    /// Reads a port. Users also write it in quotes, as in `vars`.
    fn port(&self, key: &str, value: &Spanned<DeValue<'_>>) -> Result<u16, ConfigError> {
        let text = match value.get_ref() {
            DeValue::Integer(number) => Some(number.as_str()),
            other => other.as_str(),
        };
        let port = text.and_then(|text| text.parse().ok()).filter(|port| *port > 0);
        port.ok_or_else(|| self.type_error(key, value, "a port, such as 8001"))
    }

    fn credentials(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<BTreeMap<String, PathBuf>, ConfigError> {
        let parse_credential = |(name, path): (String, String)| {
            Ok((unit::parse_credential_name(&name)?, unit::parse_file_path(&path)?))
        };
        let invalid_value =
            |reason| ConfigError::Value { at: self.location(value), key: key.to_owned(), reason };
        self.string_table(key, value)?
            .into_iter()
            .map(|credential| parse_credential(credential).map_err(invalid_value))
            .collect()
    }

    fn parse<T>(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        let text = value.get_ref().as_str();
        let text = text.ok_or_else(|| self.type_error(key, value, ValueType::Text.expected()))?;
        parse(text).map_err(|reason| ConfigError::Value {
            at: self.location(value),
            key: key.to_owned(),
            reason,
        })
    }

    fn parse_list<T>(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, ConfigError> {
        let DeValue::Array(items) = value.get_ref() else {
            let expected = match key.rsplit('.').next().unwrap_or_default() {
                "persist" => "a list of paths, such as [\"uploads\"]",
                "units" | "together" | "reload" => "a list of units, such as [\"nginx.service\"]",
                "events" => "a list of events, such as [\"rolled-back\"]",
                "env_command" | "command" => {
                    "a list with a program and its arguments, such as [\"/usr/local/bin/tool\", \"--quiet\"]"
                }
                _ => "a list of texts, such as [\"first\", \"second\"]",
            };
            return Err(self.type_error(key, value, expected));
        };
        items.iter().map(|item| self.parse(key, item, parse)).collect()
    }

    /// Reads a table of strings. Integers and booleans are converted.
    fn string_table(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<BTreeMap<String, String>, ConfigError> {
        let mut texts = BTreeMap::new();
        for (name, value) in self.table(key, value, "a table such as { port = \"8080\" }")? {
            let name = name.get_ref().to_string();
            let text = match value.get_ref() {
                DeValue::String(text) => text.to_string(),
                DeValue::Integer(number) if number.radix() == 10 => number.as_str().to_owned(),
                DeValue::Boolean(switch) => switch.to_string(),
                // Floats are rejected, because 1.10 would turn into "1.1".
                _ => {
                    return Err(self.type_error(
                        &format!("{key}.{name}"),
                        value,
                        "a text in quotes, such as \"8080\"",
                    ));
                }
            };
            texts.insert(name, text);
        }
        Ok(texts)
    }
}
