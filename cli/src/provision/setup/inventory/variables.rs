//! Reads a host's inventory variables: Ansible's login variables, and those of baton's Ansible
//! role.

use baton_api::exit::CommandError;
use baton_mesh::trust::certificate::MemberRole;
use serde_json::{Map, Value};

use crate::provision::setup::config;
use crate::provision::setup::host::SetupHost;
use crate::ssh::login::Login;

/// Jinja delimiters. Only Ansible can expand a value that contains them.
const TEMPLATE_MARKERS: [&str; 2] = ["{{", "{%"];

/// JSON key of a value that Ansible Vault has encrypted.
const VAULT_KEY: &str = "__ansible_vault";

/// JSON key of a string that is not a template. ansible-core 2.19 wraps all strings from inventory
/// plugins in it.
const LITERAL_KEY: &str = "__ansible_unsafe";

/// Ansible's connection types for containers, jails and Windows, without their collection prefix. A
/// host with any other type may also accept ssh.
const NON_SSH_CONNECTIONS: [&str; 14] = [
    "buildah",
    "chroot",
    "docker",
    "docker_api",
    "incus",
    "iocage",
    "jail",
    "kubectl",
    "lxc",
    "lxd",
    "oc",
    "podman",
    "psrp",
    "winrm",
];

/// Variables of a host, including those of its groups.
pub(super) struct HostVariables<'a> {
    pub host: &'a str,
    pub values: Option<&'a Map<String, Value>>,
}

impl HostVariables<'_> {
    /// Returns the server that the variables describe.
    pub fn to_host(&self) -> Result<SetupHost, CommandError> {
        let is_witness = self.text(&["baton_witness"])?.is_some_and(|text| is_true(&text));
        let role = if is_witness { MemberRole::Witness } else { MemberRole::Member };
        Ok(SetupHost { name: None, login: self.login()?, role, config: self.config()? })
    }

    /// Returns the login. Each variable has an older name, which Ansible prefers.
    fn login(&self) -> Result<Login, CommandError> {
        let host = self.host.to_owned();
        let connection = self.text(&["ansible_connection"])?;
        match connection.as_deref().and_then(|it| it.rsplit('.').next()) {
            Some("local") => return Ok(Login { host, ..Login::from("localhost") }),
            // Over ssh, baton would reach a different machine with that name, or none.
            Some(connection_type) if NON_SSH_CONNECTIONS.contains(&connection_type) => {
                return Err(CommandError::refused(format!(
                    "{host}: ansible_connection is {connection_type}, and baton logs in with ssh. To leave this host out: --limit '!{host}'"
                )));
            }
            _ => {}
        }
        let address = self.text(&["ansible_ssh_host", "ansible_host"])?;
        let address = address.unwrap_or_else(|| host.clone());
        let destination = match self.text(&["ansible_ssh_user", "ansible_user"])? {
            Some(user) => format!("{user}@{address}"),
            None => address,
        };
        let port = self.text(&["ansible_ssh_port", "ansible_port"])?;
        let port = port.map(|port| {
            let message =
                format!("{host}: ansible_port must be a number up to 65535, and is {port}");
            port.parse().map_err(|_| CommandError::refused(message))
        });
        let key_file = self.text(&["ansible_ssh_private_key_file", "ansible_private_key_file"])?;
        Ok(Login { host, destination, port: port.transpose()?, key_file })
    }

    fn config(&self) -> Result<Option<String>, CommandError> {
        let Some(variable) = self.value(&["baton_config"])? else { return Ok(None) };
        let config_error =
            |message| CommandError::refused(format!("{}: baton_config: {message}", self.host));
        let text = config::to_toml(&variable).map_err(config_error)?;
        Ok(Some(text).filter(|text| !text.is_empty()))
    }

    /// Returns the first of these variables that is set.
    fn value(&self, names: &[&str]) -> Result<Option<Value>, CommandError> {
        let first_variable = names.iter().find_map(|name| Some((name, self.values?.get(*name)?)));
        let Some((name, value)) = first_variable.filter(|(_, value)| !value.is_null()) else {
            return Ok(None);
        };
        unwrap_literals(value).map(Some).ok_or_else(|| {
            CommandError::refused(format!(
                "{}: {name} is encrypted or a template, which only a playbook can read. Give this host a plain value, or use the \
                 Ansible role baton.mesh.server",
                self.host
            ))
        })
    }

    /// Returns a value as a string. In the INI format, numbers and booleans are often strings.
    fn text(&self, names: &[&str]) -> Result<Option<String>, CommandError> {
        let text = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Ok(self.value(names)?.map(text).filter(|text| !text.is_empty()))
    }
}

/// Removes the `__ansible_unsafe` wrappers from a value. Returns `None` if it contains a template
/// or an encrypted string.
fn unwrap_literals(value: &Value) -> Option<Value> {
    match value {
        Value::String(text) if TEMPLATE_MARKERS.iter().any(|marker| text.contains(marker)) => None,
        Value::Array(items) => items.iter().map(unwrap_literals).collect(),
        Value::Object(entries) if entries.contains_key(VAULT_KEY) => None,
        Value::Object(entries) => entries.get(LITERAL_KEY).cloned().or_else(|| {
            entries
                .iter()
                .map(|(key, value)| Some((key.clone(), unwrap_literals(value)?)))
                .collect()
        }),
        other => Some(other.clone()),
    }
}

/// Returns whether Ansible reads the string as true.
fn is_true(text: &str) -> bool {
    ["true", "yes", "on", "1"].contains(&text.to_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn host(variables: Value) -> Result<SetupHost, CommandError> {
        HostVariables { host: "web2", values: variables.as_object() }.to_host()
    }

    #[test]
    fn the_login_has_the_options_of_the_inventory() {
        let login = |variables| host(variables).unwrap().login;
        assert_eq!(login(json!({})), "web2".into());
        let all = login(json!({
            "ansible_host": "10.0.0.12",
            "ansible_user": "admin",
            "ansible_port": "2222",
            "ansible_ssh_private_key_file": "~/.ssh/shop key",
        }));
        let expected = Login {
            host: "web2".to_owned(),
            destination: "admin@10.0.0.12".to_owned(),
            port: Some(2222),
            key_file: Some("~/.ssh/shop key".to_owned()),
        };
        assert_eq!(all, expected);
        assert!(host(json!({"ansible_port": 70_000})).is_err());
        assert!(host(json!({"ansible_connection": "local"})).unwrap().is_local());
    }

    #[test]
    fn role_variables_set_witness_and_config() {
        let roles = [json!(true), json!("True"), json!("yes"), json!(false), json!("no")]
            .map(|witness| host(json!({"baton_witness": witness})).unwrap().role);
        use MemberRole::{Member, Witness};
        assert_eq!(roles, [Witness, Witness, Witness, Member, Member]);
        let config = |value| host(json!({"baton_config": value})).unwrap().config;
        assert_eq!(config(json!({"zone": "rack-1"})).as_deref(), Some("zone = \"rack-1\"\n"));
        assert_eq!(config(json!({})), None);
    }

    #[test]
    fn strings_marked_unsafe_are_unwrapped() {
        let literal = |text| json!({"__ansible_unsafe": text});
        let found = host(json!({
            "ansible_host": literal("10.0.0.12"),
            "ansible_connection": literal("ansible.builtin.ssh"),
            "ansible_ssh_private_key_file": literal("{{key}}"),
            "baton_config": {"zone": literal("rack-1")},
        }))
        .unwrap();
        assert_eq!(found.login.destination, "10.0.0.12");
        assert_eq!(found.login.key_file.as_deref(), Some("{{key}}"));
        assert_eq!(found.config.as_deref(), Some("zone = \"rack-1\"\n"));
        assert!(host(json!({"ansible_connection": "community.docker.docker"})).is_err());
        assert!(host(json!({"ansible_connection": "acme.cloud.tunnel"})).is_ok());
    }

    #[test]
    fn templates_are_rejected_only_in_variables_that_baton_reads() {
        assert!(host(json!({"message": "{{ greeting }}"})).is_ok());
        let refused = host(json!({"ansible_host": "{{ private_ip }}"})).unwrap_err().message;
        insta::assert_snapshot!(refused, @"web2: ansible_host is encrypted or a template, which only a playbook can read. Give this host a plain value, or use the Ansible role baton.mesh.server");
        let secret = json!({"token_file": {"__ansible_vault": "$ANSIBLE_VAULT;1.1;AES256"}});
        assert!(host(json!({"baton_config": secret})).is_err());
    }
}
