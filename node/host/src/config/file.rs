//! Parser of the config file: TOML whose keys and types are checked against the table of keys.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use baton_base::id::{GateName, GroupName};
use baton_base::text::nearest;
use baton_files::engine::Engine;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::config::container::{self, ContainerConfig};
use crate::config::error::{ConfigError, Source};
use crate::config::gate::{self, GateConfig, GateSettings};
use crate::config::group::{self, GroupSettings};
use crate::config::hooks::{self, Hook, HooksConfig};
use crate::config::layers::{Layers, Value};
use crate::config::notification::{self, NotificationConfig, NotificationSettings, WebhookFormat};
use crate::config::table::{self, KEYS, Shape};
use crate::config::unit;

/// Largest accepted config file in bytes. A file with a thousand groups is smaller.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

type Groups = BTreeMap<GroupName, GroupSettings>;
type Notifications = BTreeMap<String, NotificationConfig>;
type Gates = BTreeMap<GateName, GateConfig>;

/// Tables of the file whose names the administrator chooses.
#[derive(Default)]
pub(super) struct Tables {
    pub(super) groups: Groups,
    pub(super) builds: BTreeMap<GroupName, Engine>,
    pub(super) gates: Gates,
    pub(super) notifications: Notifications,
}

/// Reads the text of a config file.
///
/// # Errors
/// The file cannot be read, is too large, or has a value that is not in UTF-8.
pub fn read(path: &Path) -> std::io::Result<String> {
    baton_files::saved::read_toml(path, FILE_BYTES_MAX)
}

/// Applies the file over the defaults, and returns its other tables.
pub(super) fn lay(path: &Path, layers: &mut Layers) -> Result<Tables, ConfigError> {
    let text = read(path).map_err(|error| ConfigError::Read { path: path.to_owned(), error })?;
    let source = Text { path: path.to_owned(), text: &text };
    let root = DeTable::parse(&text).map_err(|error| source.syntax(&error))?;
    let mut tables = Tables::default();
    for (name, value) in root.get_ref() {
        match (name.get_ref().as_ref(), table::find(name.get_ref())) {
            ("groups", _) => tables.groups = source.groups(value)?,
            ("builds", _) => tables.builds = source.builds(value)?,
            ("gates", _) => tables.gates = source.gates(value)?,
            ("notifications", _) => tables.notifications = source.notifications(value)?,
            (_, Some(key)) => {
                let read = source.value(key.name, key.shape, value)?;
                layers.set(key, read, source.at(value));
            }
            (word, None) if table::is_table(word) => source.lay_table(word, value, layers)?,
            (word, None) => {
                let known: Vec<_> = KEYS
                    .iter()
                    .map(|key| key.name)
                    .chain(["groups", "builds", "gates", "notifications"])
                    .collect();
                return Err(source.unknown(name, word.to_owned(), nearest(word, &known)));
            }
        }
    }
    Ok(tables)
}

struct Text<'a> {
    path: PathBuf,
    text: &'a str,
}

impl Text<'_> {
    fn line(&self, offset: usize) -> Source {
        let before = self.text.as_bytes().iter().take(offset);
        let line = before.filter(|byte| **byte == b'\n').count() + 1;
        Source::File(self.path.clone(), line)
    }

    fn at<T>(&self, spanned: &Spanned<T>) -> Source {
        self.line(spanned.span().start)
    }

    fn syntax(&self, error: &toml::de::Error) -> ConfigError {
        let at = self.line(error.span().map_or(0, |span| span.start));
        // The error's full text would quote the line, which may hold a token.
        ConfigError::Syntax { at, message: error.message().replace('\n', ", ") }
    }

    fn unknown<T>(
        &self,
        at: &Spanned<T>,
        key: String,
        nearest: Option<&'static str>,
    ) -> ConfigError {
        ConfigError::UnknownKey { at: self.at(at), key, nearest }
    }

    fn wrong(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        expected: &'static str,
    ) -> ConfigError {
        let found = match value.get_ref() {
            DeValue::Boolean(is) => is.to_string(),
            DeValue::Integer(number) => format!("the number {}", number.as_str()),
            DeValue::String(_) => "a text".to_owned(),
            DeValue::Array(_) => "a list".to_owned(),
            DeValue::Table(_) => "a table".to_owned(),
            other => format!("a {}", other.type_str()),
        };
        ConfigError::Type { at: self.at(value), key: key.to_owned(), expected, found }
    }

    fn value(
        &self,
        key: &str,
        shape: Shape,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<Value, ConfigError> {
        match (shape, value.get_ref()) {
            (Shape::Text, DeValue::String(text)) => Ok(Value::Text(text.to_string())),
            (Shape::Switch, DeValue::Boolean(is)) => Ok(Value::Switch(*is)),
            (Shape::List, DeValue::Array(items)) => {
                let texts = items.iter().map(|item| {
                    let text = item.get_ref().as_str().map(str::to_owned);
                    text.ok_or_else(|| self.wrong(key, item, shape.expected()))
                });
                texts.collect::<Result<_, _>>().map(Value::List)
            }
            _ => Err(self.wrong(key, value, shape.expected())),
        }
    }

    fn table<'v, 'i>(
        &self,
        key: &str,
        value: &'v Spanned<DeValue<'i>>,
        expected: &'static str,
    ) -> Result<&'v DeTable<'i>, ConfigError> {
        value.get_ref().as_table().ok_or_else(|| self.wrong(key, value, expected))
    }

    /// Reads the keys of a table such as `[balancer]`.
    fn lay_table(
        &self,
        table: &str,
        value: &Spanned<DeValue<'_>>,
        layers: &mut Layers,
    ) -> Result<(), ConfigError> {
        for (name, value) in self.table(table, value, "a table of keys")? {
            let word = format!("{table}.{}", name.get_ref());
            let Some(key) = table::find(&word) else {
                let known: Vec<_> = KEYS.iter().map(|key| key.name).collect();
                return Err(self.unknown(name, word.clone(), nearest(&word, &known)));
            };
            layers.set(key, self.value(key.name, key.shape, value)?, self.at(value));
        }
        Ok(())
    }

    fn groups(&self, value: &Spanned<DeValue<'_>>) -> Result<Groups, ConfigError> {
        let mut groups = Groups::new();
        for (name, value) in self.table("groups", value, "tables such as [groups.web]")? {
            let key = format!("groups.{}", name.get_ref());
            let group: GroupName = name.get_ref().parse().map_err(|error| ConfigError::Value {
                at: self.at(name),
                key: key.clone(),
                why: format!("{error}"),
            })?;
            groups.insert(group, self.group(&key, value)?);
        }
        Ok(groups)
    }

    fn group(&self, key: &str, value: &Spanned<DeValue<'_>>) -> Result<GroupSettings, ConfigError> {
        let mut group = GroupSettings::default();
        let environment = &mut group.environment;
        for (name, value) in self.table(key, value, "a table such as [groups.web]")? {
            let word = name.get_ref().as_ref();
            let key = format!("{key}.{word}");
            match word {
                "vars" => {
                    group.vars = self.texts(&key, value)?;
                    if let Some(port) = group.vars.get_mut("port") {
                        let wrong = |why| ConfigError::Value {
                            at: self.at(value),
                            key: format!("{key}.port"),
                            why,
                        };
                        *port = group::port_variable(port).map_err(wrong)?;
                    }
                }
                "unit" => group.units.insert(0, self.parsed(&key, value, unit::unit_name)?),
                "units" => group.units.extend(self.parsed_list(&key, value, unit::unit_name)?),
                "together" => group.together = self.parsed_list(&key, value, unit::unit_name)?,
                "show_release" => {
                    let switch = self.value(&key, Shape::Switch, value)?;
                    group.show_release = Some(matches!(switch, Value::Switch(true)));
                }
                "converted" => group.converted = Some(self.parsed(&key, value, unit::file)?),
                "container" => group.container = Some(self.container(&key, value)?),
                "directory" => group.directory = Some(self.parsed(&key, value, unit::directory)?),
                "persist" => group.persist = self.parsed_list(&key, value, unit::persisted)?,
                "reload" => group.reload = self.parsed_list(&key, value, unit::unit_name)?,
                "site" => group.site = Some(self.parsed(&key, value, str::parse)?),
                "user" => group.user = Some(self.parsed(&key, value, unit::user)?),
                "env_file" => environment.file = Some(self.parsed(&key, value, unit::file)?),
                "env_command" => {
                    environment.command = self.parsed_list(&key, value, |it| Ok(it.to_owned()))?
                }
                "group_env" => {
                    let switch = self.value(&key, Shape::Switch, value)?;
                    group.group_env = Some(matches!(switch, Value::Switch(true)));
                }
                "credentials" => environment.credentials = self.credentials(&key, value)?,
                "hooks" => group.hooks = self.hooks(&key, value)?,
                "port_owner" => {
                    group.port_owner = Some(self.parsed(&key, value, group::port_owner)?)
                }
                "second_port" => group.second_port = Some(self.port(&key, value)?),
                "socket" => {
                    group.socket =
                        matches!(self.value(&key, Shape::Switch, value)?, Value::Switch(true))
                }
                _ if table::find(word).is_some() => {
                    let why =
                        "this is a key of the server. Move it above the first [table] of the file"
                            .to_owned();
                    return Err(ConfigError::Value { at: self.at(name), key, why });
                }
                // The likely mistake is a variable outside the `vars` table.
                _ => {
                    let known = nearest(word, &group::KEYS);
                    return Err(self.unknown(name, key, known.or(Some("vars"))));
                }
            }
        }
        let wrong = |why: &str| ConfigError::Value {
            at: self.at(value),
            key: key.to_owned(),
            why: why.to_owned(),
        };
        group.check().map_err(wrong)?;
        Ok(group)
    }

    fn container(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<ContainerConfig, ConfigError> {
        let table = self.table(key, value, "a table such as [groups.web.container]")?;
        let engine = table.get("engine").ok_or_else(|| ConfigError::Value {
            at: self.at(value),
            key: key.to_owned(),
            why: "name the engine: engine = \"docker\", or \"podman\"".to_owned(),
        })?;
        let mut config =
            ContainerConfig::new(self.parsed(&format!("{key}.engine"), engine, str::parse)?);
        for (name, value) in table {
            let word = name.get_ref().as_ref();
            let key = format!("{key}.{word}");
            let text = || self.parsed(&key, value, |it| Ok(Some(it.to_owned())));
            let list = || self.parsed_list(&key, value, |it| Ok(it.to_owned()));
            match word {
                "engine" => {}
                "name" => config.name = Some(self.parsed(&key, value, container::name)?),
                "network" => config.network = text()?,
                "ip" => config.ip = text()?,
                "aliases" => config.aliases = list()?,
                "ports" => config.ports = list()?,
                "volumes" => config.volumes = list()?,
                "user" => config.user = text()?,
                "memory" => config.memory = text()?,
                "cpus" => config.cpus = text()?,
                "arguments" => {
                    config.arguments = self.parsed_list(&key, value, container::argument)?
                }
                _ => return Err(self.unknown(name, key, nearest(word, &container::KEYS))),
            }
        }
        Ok(config)
    }

    fn hooks(&self, key: &str, value: &Spanned<DeValue<'_>>) -> Result<HooksConfig, ConfigError> {
        let mut hooks = HooksConfig::default();
        for (name, value) in self.table(key, value, "a table such as [groups.web.hooks]")? {
            let word = name.get_ref().as_ref();
            let key = format!("{key}.{word}");
            match Hook::named(word) {
                Some(_) if value.get_ref().as_array().is_none() => {
                    return Err(self.wrong(
                        &key,
                        value,
                        "a program and its arguments, such as [\"ssh\", \"lb1\"]",
                    ));
                }
                Some(hook) => {
                    let words = self.parsed_list(&key, value, |it| Ok(it.to_owned()))?;
                    hooks.commands.insert(hook, words);
                }
                None if word == "timeout" => {
                    hooks.timeout = self.parsed(&key, value, gate::time)?
                }
                None => return Err(self.unknown(name, key, nearest(word, &hooks::KEYS))),
            }
        }
        Ok(hooks)
    }

    fn builds(
        &self,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<BTreeMap<GroupName, Engine>, ConfigError> {
        let mut builds = BTreeMap::new();
        for (name, value) in
            self.table("builds", value, "a table with lines such as web = \"docker\"")?
        {
            let key = format!("builds.{}", name.get_ref());
            let wrong = |why| ConfigError::Value { at: self.at(name), key: key.clone(), why };
            let group = name.get_ref().parse::<GroupName>().map_err(|it| wrong(it.to_string()))?;
            builds.insert(group, self.parsed(&key, value, str::parse)?);
        }
        Ok(builds)
    }

    fn gates(&self, value: &Spanned<DeValue<'_>>) -> Result<Gates, ConfigError> {
        let mut gates = Gates::new();
        for (name, value) in self.table("gates", value, "tables such as [gates.errors]")? {
            let key = format!("gates.{}", name.get_ref());
            let wrong = |why| ConfigError::Value { at: self.at(name), key: key.clone(), why };
            let gate = name.get_ref().parse::<GateName>();
            let gate = gate.map_err(|error| wrong(error.to_string()))?;
            if gate.is_approval() || gate.is_none() {
                return Err(wrong(format!("{gate} has a meaning of its own: use another name")));
            }
            gates.insert(gate, self.gate(&key, value)?);
        }
        Ok(gates)
    }

    fn gate(&self, key: &str, value: &Spanned<DeValue<'_>>) -> Result<GateConfig, ConfigError> {
        let mut gate = GateSettings::default();
        let text = |text: &str| Ok(text.to_owned());
        for (name, value) in self.table(key, value, "a table such as [gates.errors]")? {
            let word = name.get_ref().as_ref();
            let key = format!("{key}.{word}");
            match word {
                "prometheus" => gate.prometheus = Some(self.parsed(&key, value, gate::address)?),
                "query" => gate.query = Some(self.parsed(&key, value, text)?),
                "pass" => gate.pass = Some(self.parsed(&key, value, str::parse)?),
                "fail" => gate.fail = Some(self.parsed(&key, value, str::parse)?),
                "requests" => gate.requests = Some(self.parsed(&key, value, text)?),
                "min_requests" => gate.min_requests = Some(self.count(&key, value)?),
                "command" => gate.command = self.parsed_list(&key, value, text)?,
                "http" => gate.http = Some(self.parsed(&key, value, gate::address)?),
                "timeout" => gate.timeout = Some(self.parsed(&key, value, gate::time)?),
                _ => return Err(self.unknown(name, key, nearest(word, &gate::KEYS))),
            }
        }
        let at = self.at(value);
        let wrong = |why: &str| ConfigError::Value { at, key: key.to_owned(), why: why.to_owned() };
        gate.resolve().map_err(wrong)
    }

    fn notifications(&self, value: &Spanned<DeValue<'_>>) -> Result<Notifications, ConfigError> {
        let tables = self.table("notifications", value, "tables such as [notifications.chat]")?;
        let mut all = Notifications::new();
        for (name, value) in tables {
            let key = format!("notifications.{}", name.get_ref());
            all.insert(name.get_ref().to_string(), self.notification(&key, value)?);
        }
        Ok(all)
    }

    fn notification(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<NotificationConfig, ConfigError> {
        let mut it = NotificationSettings::default();
        let text = |text: &str| Ok(text.to_owned());
        for (name, value) in self.table(key, value, "a table such as [notifications.chat]")? {
            let word = name.get_ref().as_ref();
            let key = format!("{key}.{word}");
            let address = || self.parsed(&key, value, notification::webhook);
            match word {
                "webhook" => it.webhooks.push((WebhookFormat::Event, address()?)),
                "slack" => it.webhooks.push((WebhookFormat::Slack, address()?)),
                "teams" => it.webhooks.push((WebhookFormat::Teams, address()?)),
                "headers" => it.headers = self.parsed_list(&key, value, notification::header)?,
                "email" if value.get_ref().is_str() => {
                    it.email.push(self.parsed(&key, value, notification::mailbox)?)
                }
                "email" => it.email = self.parsed_list(&key, value, notification::mailbox)?,
                "from" => it.from = Some(self.parsed(&key, value, notification::mailbox)?),
                "smtp" => it.smtp = Some(self.parsed(&key, value, notification::mail_server)?),
                "user" => it.user = Some(self.parsed(&key, value, text)?),
                "password_file" => it.password_file = Some(self.parsed(&key, value, unit::file)?),
                "command" => it.command = self.parsed_list(&key, value, text)?,
                "events" => it.events = Some(self.parsed_list(&key, value, notification::kinds)?),
                _ => return Err(self.unknown(name, key, nearest(word, &notification::KEYS))),
            }
        }
        let at = self.at(value);
        it.resolve().map_err(|why| ConfigError::Value {
            at,
            key: key.to_owned(),
            why: why.to_owned(),
        })
    }

    /// Reads a number of at least 1. Inventories of Ansible give it as a text.
    fn count(&self, key: &str, value: &Spanned<DeValue<'_>>) -> Result<f64, ConfigError> {
        let number = match value.get_ref() {
            DeValue::Integer(number) => Some(number.as_str()),
            other => other.as_str(),
        };
        let number = number.and_then(|text| text.parse::<u32>().ok());
        let number = number.filter(|number| *number > 0).map(f64::from);
        number.ok_or_else(|| self.wrong(key, value, "a number of at least 1, such as 100"))
    }

    /// Reads a port. People also write it in quotes, as in `vars`.
    fn port(&self, key: &str, value: &Spanned<DeValue<'_>>) -> Result<u16, ConfigError> {
        let text = match value.get_ref() {
            DeValue::Integer(number) => Some(number.as_str()),
            other => other.as_str(),
        };
        let port = text.and_then(|text| text.parse().ok()).filter(|port| *port > 0);
        port.ok_or_else(|| self.wrong(key, value, "a port, such as 8001"))
    }

    fn credentials(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<BTreeMap<String, PathBuf>, ConfigError> {
        let read =
            |(name, path): (String, String)| Ok((unit::credential(&name)?, unit::file(&path)?));
        let wrong = |why| ConfigError::Value { at: self.at(value), key: key.to_owned(), why };
        self.texts(key, value)?.into_iter().map(|it| read(it).map_err(wrong)).collect()
    }

    fn parsed<T>(
        &self,
        key: &str,
        value: &Spanned<DeValue<'_>>,
        parse: fn(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        let text = value.get_ref().as_str();
        let text = text.ok_or_else(|| self.wrong(key, value, Shape::Text.expected()))?;
        parse(text).map_err(|why| ConfigError::Value {
            at: self.at(value),
            key: key.to_owned(),
            why,
        })
    }

    fn parsed_list<T>(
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
            return Err(self.wrong(key, value, expected));
        };
        items.iter().map(|item| self.parsed(key, item, parse)).collect()
    }

    /// Reads a table of texts.
    fn texts(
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
                // 1.10 is not the text "1.1".
                _ => {
                    return Err(self.wrong(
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
