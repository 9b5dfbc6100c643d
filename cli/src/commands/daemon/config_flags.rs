//! Generates one flag of `baton daemon` for each key of `node.toml`. A flag overrides the file.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_host::config::{ConfigKey, KEYS, ValueType};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches};

/// These keys get no flag here, because they are global options of every command.
const GLOBAL_KEYS: [&str; 2] = ["data_dir", "api_socket"];

/// Value of each key that was given as a flag. Commas separate the items of a list.
#[derive(Debug, Default)]
pub struct ConfigFlags(BTreeMap<&'static str, String>);

impl ConfigFlags {
    pub fn get(&self, key: &str) -> Option<String> {
        self.0.get(key).cloned()
    }
}

fn keys() -> impl Iterator<Item = &'static ConfigKey> {
    KEYS.iter().filter(|key| !GLOBAL_KEYS.contains(&key.name))
}

/// Returns whether a boolean key is a flag without a value. A key that defaults to `true` takes a
/// value, so that it can be turned off.
fn is_bare_flag(key: &ConfigKey) -> bool {
    key.default != Some("true")
}

fn flag(key: &'static ConfigKey) -> Arg {
    let help = key.doc.join(" ");
    let flag = Arg::new(key.name).long(key.flag()).help(help);
    match key.value_type {
        ValueType::Text => flag.value_name("VALUE"),
        ValueType::List => flag.value_name("VALUE").value_delimiter(',').action(ArgAction::Append),
        ValueType::Switch if is_bare_flag(key) => flag.action(ArgAction::SetTrue),
        ValueType::Switch => flag.value_name("true|false"),
    }
}

impl Args for ConfigFlags {
    fn augment_args(command: Command) -> Command {
        command.args(keys().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ConfigFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let value = |key: &ConfigKey| match key.value_type {
            ValueType::Switch if is_bare_flag(key) => {
                matches.get_flag(key.name).then(|| "true".to_owned())
            }
            ValueType::Switch | ValueType::Text | ValueType::List => {
                let values = matches.get_many::<String>(key.name)?;
                Some(values.map(String::as_str).collect::<Vec<_>>().join(","))
            }
        };
        Ok(Self(keys().filter_map(|key| Some((key.name, value(key)?))).collect_map()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        keys: ConfigFlags,
    }

    #[test]
    fn each_key_has_a_flag_and_list_flags_accumulate() {
        let args = "node --name web1 --witness --bootstrap a:1 --bootstrap b:2,c:3 --balancer-groups web --balancer-follow false";
        let keys = TestCli::parse_from(args.split(' ')).keys;
        let value = |key| keys.get(key).unwrap_or_default();
        assert_eq!([value("name"), value("witness")], ["web1", "true"]);
        assert_eq!([value("bootstrap"), value("balancer.groups")], ["a:1,b:2,c:3", "web"]);
        assert_eq!(value("balancer.follow"), "false");
        assert_eq!(keys.get("listen"), None);
    }
}
