//! Writes a server's `node.toml` from the inventory variable `baton_config`. The Ansible role reads
//! the same variable.

use std::io::Write as _;

use baton_api::exit::CommandError;
use baton_files::access;
use baton_host::config::Config;
use serde_json::Value;

use crate::ssh::{Input, SshSession, last_line, run_local};

/// Writes the configuration from standard input, and prints what it did. An existing file is kept
/// if it has any settings. The file from the package has only comments.
const WRITE_CONFIG_SCRIPT: &str = r#"set -e
file=/etc/baton/node.toml
mkdir -p /etc/baton
umask 077
cat >"$file.new"
if cmp -s "$file.new" "$file"; then
  rm "$file.new"
elif grep -qs '^[[:space:]]*[^#[:space:]]' "$file"; then
  rm "$file.new"
  echo kept
else
  mv "$file.new" "$file"
  systemctl try-restart baton 2>/dev/null || true # there may be no package yet
  echo written
fi"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigWriteResult {
    /// The server has the new configuration.
    New,
    /// The server had the same configuration.
    Same,
    /// The server has different settings, which were kept.
    Kept,
}

/// Converts the variable to the text of a `node.toml`. Fails if the daemon would reject that file.
pub fn to_toml(variable: &Value) -> Result<String, String> {
    let text = toml::to_string(&to_toml_value(variable)).map_err(|error| error.to_string())?;
    let mut file = access::temporary_file(std::env::temp_dir(), "baton-")
        .map_err(|error| error.to_string())?;
    file.write_all(text.as_bytes()).map_err(|error| error.to_string())?;
    let load_result = Config::load(Some(file.path()), |_| None, |_| None);
    let path = file.path().display().to_string();
    load_result.map_err(|error| error.to_string().replace(&path, "node.toml"))?;
    Ok(text)
}

/// Converts a value as the Ansible role's template does. Numbers become strings, because baton's
/// configuration has none, and an empty YAML entry becomes a group without settings.
fn to_toml_value(value: &Value) -> toml::Value {
    match value {
        Value::Null => toml::Table::new().into(),
        Value::Bool(switch) => (*switch).into(),
        Value::Number(number) => number.to_string().into(),
        Value::String(text) => text.clone().into(),
        Value::Array(items) => items.iter().map(to_toml_value).collect::<Vec<_>>().into(),
        Value::Object(entries) => {
            let entries = entries.iter().map(|(key, value)| (key.clone(), to_toml_value(value)));
            entries.collect::<toml::Table>().into()
        }
    }
}

/// Writes the configuration of `server`, or of this machine for `None`, unless it already has
/// settings.
pub fn write(server: Option<&SshSession>, text: &str) -> Result<ConfigWriteResult, CommandError> {
    let output = match server {
        Some(server) => server.run(WRITE_CONFIG_SCRIPT, Input::Text(text))?,
        None => run_local(WRITE_CONFIG_SCRIPT, Input::Text(text))?,
    };
    match (output.succeeded, output.stdout.trim()) {
        (true, "written") => Ok(ConfigWriteResult::New),
        (true, "kept") => Ok(ConfigWriteResult::Kept),
        (true, _) => Ok(ConfigWriteResult::Same),
        (false, _) => {
            let (host, reason) =
                (server.map_or("this server", |it| &it.host), last_line(&output.stderr));
            Err(CommandError::error(format!(
                "{host}: /etc/baton/node.toml cannot be written: {reason}"
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn baton_config_variable_converts_to_node_toml() {
        let variable = json!({
            "groups": {"web": {"vars": {"port": 8000}}, "jobs": null},
            "zone": "rack-1",
            "balancer": {"groups": ["web=shop"]},
        });
        let text = to_toml(&variable).unwrap();
        insta::assert_snapshot!(text, @r#"
        zone = "rack-1"

        [balancer]
        groups = ["web=shop"]

        [groups.jobs]

        [groups.web.vars]
        port = "8000"
        "#);
    }

    #[test]
    fn invalid_config_is_rejected_locally() {
        let reason = to_toml(&json!({"grups": {}})).unwrap_err();
        insta::assert_snapshot!(reason, @r#"node.toml:1: unknown key "grups": did you mean "groups"?"#);
    }
}
