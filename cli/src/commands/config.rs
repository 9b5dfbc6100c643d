//! `baton config`: prints examples of `node.toml` and `baton.toml`, edits `node.toml`, and reloads
//! the daemon.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::wait::{require, wait_until};
use baton_files::access::FileAccess;
use baton_files::file::{self, AtomicWriter};
use baton_files::paths::{DATA_DIR, DEFAULT_CONFIG};
use baton_host::config::{self, Config, edit};
use baton_spec::service;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::terminal::output::{print_done, print_line};

/// Shorter than the 90 s for which systemd waits for a reload.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(80);

/// Keys that cannot be changed here: they are only read when a server joins, or commands use them
/// to find the daemon.
const IMMUTABLE_KEYS: [&str; 5] = ["name", "witness", "data_dir", "run_dir", "api_socket"];

/// Subcommands of `baton config`.
#[derive(Debug, clap::Subcommand)]
pub enum ConfigSubcommand {
    /// Print an example file that explains every key.
    ///
    /// Example:  baton config example baton.toml
    Example {
        /// File to explain.
        file: ConfigFileKind,
    },
    /// Set a key in the node.toml of a server, and let its daemon read it.
    ///
    /// If the daemon refuses the value, the file stays as it was. Services keep running.
    ///
    /// Example:  baton --ssh dev@web1 config set remote_listen 0.0.0.0:7402
    Set {
        /// Key, after its tables: groups.web.group_env. To list the keys: baton config example node.toml
        key: String,
        /// Value, or values with commas. Leave out a secret, because sudo logs the command: baton then reads it from the terminal or from
        /// standard input, and closes the file to other users.
        value: Option<String>,
    },
    /// Remove a key or a table from the node.toml of a server, and let its daemon read it.
    ///
    /// Example:  baton --ssh dev@web1 config unset remote_listen
    Unset {
        /// Key, after its tables.
        key: String,
    },
    /// Let the daemon read node.toml again, as `systemctl reload baton` does.
    ///
    /// If the file is wrong, the daemon keeps its old settings. Services keep running.
    Reload,
}

/// Configuration file.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum ConfigFileKind {
    /// Settings of one server, in /etc/baton.
    #[value(name = "node.toml", alias = "node")]
    Node,
    /// How to run a release. The file is at the top of the release's directory.
    #[value(name = "baton.toml", alias = "baton")]
    Release,
}

pub async fn run(globals: &GlobalOptions, command: ConfigSubcommand) -> CommandResult {
    match command {
        ConfigSubcommand::Example { file: ConfigFileKind::Node } => print_line(&Config::example()),
        ConfigSubcommand::Example { file: ConfigFileKind::Release } => {
            print_line(service::EXAMPLE.trim_end())
        }
        ConfigSubcommand::Set { key, value: Some(value) } => {
            set(globals, &key, Some(&value), AtomicWriter::KEEP_PERMISSIONS).await?
        }
        ConfigSubcommand::Set { key, value: None } => {
            set(
                globals,
                &key,
                Some(&read_secret_value(&key)?),
                AtomicWriter::durable(FileAccess::Private),
            )
            .await?
        }
        ConfigSubcommand::Unset { key } => {
            set(globals, &key, None, AtomicWriter::KEEP_PERMISSIONS).await?
        }
        ConfigSubcommand::Reload => {
            reload(globals).await?;
            print_done(
                globals.output,
                json!({"reloaded": true}),
                "the daemon has read its configuration",
            );
        }
    }
    Ok(Exit::Done)
}

fn read_secret_value(key: &str) -> Result<String, CommandError> {
    let text = match io::stdin().is_terminal() {
        true => crate::terminal::prompt::prompt_secret(&format!("Value of {key}: "))?,
        false => file::read_secret(io::stdin()).map_err(CommandError::refused)?,
    };
    match text.trim() {
        "" => Err(CommandError::refused(format!(
            "the value of {key} is missing: {}",
            suggest(Fix::config_set("KEY", "VALUE"))
        ))),
        text => Ok(text.to_owned()),
    }
}

/// Sets or removes a key of this server's `node.toml`.
async fn set(
    globals: &GlobalOptions,
    key: &str,
    value: Option<&str>,
    writer: AtomicWriter,
) -> Result<(), CommandError> {
    if globals.socket_path().parent() != Some(Path::new(DATA_DIR)) {
        return Err(CommandError::refused(format!(
            "this daemon may have another config file. Edit it, and run: {}",
            suggest(Fix::reload_config())
        )));
    }
    let server = globals.client().status().await?.node.unwrap_or_else(|| "this server".to_owned());
    let file_error = |error| CommandError::error(format!("{DEFAULT_CONFIG}: {error}"));
    let path = file::follow_links(Path::new(DEFAULT_CONFIG)).map_err(file_error)?;
    let lock = std::fs::File::open(path.parent().unwrap_or(&path)).map_err(file_error)?;
    lock.lock().map_err(file_error)?;
    let old_text =
        if path.exists() { config::read(&path).map_err(file_error)? } else { String::new() };
    let new_text = apply_edit(&old_text, key, value)
        .map_err(|reason| CommandError::refused(format!("{reason}\nNothing was changed")))?;
    writer.write(&path, &baton_files::text_file::encode(&new_text)).map_err(file_error)?;
    // Some errors, such as a port that is in use, only show when the daemon reloads. Restore the
    // old file, or the next start of the daemon would fail.
    if let Err(reload_error) = reload(globals).await {
        file::replace(&path, &old_text).map_err(file_error)?;
        return Err(reload_error);
    }
    let message = match value {
        Some(_) => format!("{key} is set on {server}"),
        None if new_text == old_text => format!("{key} was not set on {server}"),
        None => format!("{key} is removed on {server}"),
    };
    print_done(
        globals.output,
        json!({"server": server, "key": key, "changed": new_text != old_text}),
        &message,
    );
    Ok(())
}

/// Returns the text of `node.toml` with `key` set or removed. Fails if a daemon would reject the
/// result.
fn apply_edit(old_text: &str, key: &str, value: Option<&str>) -> Result<String, String> {
    if IMMUTABLE_KEYS.contains(&key) {
        return Err(format!(
            "{key} cannot be changed while a server is in its mesh and its daemon runs"
        ));
    }
    let texts = match value {
        Some(value) => edit::candidates_with_value(old_text, key, value)?,
        None => vec![
            edit::without_key(old_text, key)
                .map_err(|it| it.to_string())?
                .unwrap_or_else(|| old_text.to_owned()),
        ],
    };
    let candidates =
        texts.into_iter().map(|text| Config::from_text(&text).map(|config| (text, config)));
    // The value is tried as several TOML types. Prefer one that parses, and then an error that is
    // not merely about the type.
    let best_candidate = candidates.min_by_key(|result| {
        result.as_ref().err().map(|error| matches!(error, config::ConfigError::Type { .. }))
    });
    let (text, new_config) =
        best_candidate.ok_or("no value")?.map_err(|error| error.to_string())?;
    if let Ok(old_config) = Config::from_text(old_text) {
        // A typo in a group name would create a new group.
        if !old_config.groups.keys().eq(new_config.groups.keys()) {
            return Err(format!(
                "this would change the groups of the server. Check the name of the group: {}",
                suggest(Fix::list_groups())
            ));
        }
        if !old_config.balancer.groups().eq(new_config.balancer.groups()) {
            return Err(format!(
                "this would change the groups of the balancer. To connect one: {}",
                suggest(Fix::create_group("GROUP").option("--balancer", "SERVER"))
            ));
        }
    }
    Ok(text)
}

/// Reloads the daemon, and waits until it responds again.
async fn reload(globals: &GlobalOptions) -> Result<(), CommandError> {
    let (client, socket) = (globals.client(), globals.client_context().socket);
    // The daemon recreates its socket on each start, so a new modification time shows that it has
    // reloaded.
    let socket_mtime = || socket.metadata().and_then(|it| it.modified()).ok();
    client.nodes().await?;
    let old_mtime = socket_mtime();
    client.reload().await?;
    wait_until(RELOAD_TIMEOUT, || async {
        require(socket_mtime() != old_mtime && client.nodes().await.is_ok(), || {
            CommandError::error(
                "the daemon has not started again yet. It first ends the commands and releases under way: journalctl -u baton",
            )
        })
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_converts_the_value_to_the_key_type_and_keeps_comments() {
        let old = "# mine\nzone = 'a' # rack\n[groups.web]\nvars = { port = '80' }\n";
        let set = |key, value| apply_edit(old, key, Some(value));
        assert_eq!(set("zone", "7").unwrap(), old.replace("'a'", "\"7\""));
        assert!(set("groups.web.group_env", "true").unwrap().ends_with("}\ngroup_env = true\n"));
        assert!(set("groups.web.vars.color", "a\"b").unwrap().contains("color = 'a\"b'"));
        assert!(set("bootstrap", "a:1, b:2").unwrap().contains("bootstrap = [\"a:1\", \"b:2\"]"));
        assert_eq!(apply_edit(old, "zone", None).unwrap(), old.replace("zone = 'a' # rack\n", ""));
        assert!(!set("metrics_listen", "7405").unwrap_err().contains("quotes"));
        for (key, reason) in [
            ("zoen", "zoen"),
            ("zone.a", "no key"),
            ("api_socket", "cannot be changed"),
            ("balancer.nginx", "groups of the balancer"),
            ("groups.wbe.group_env", "name of the group"),
        ] {
            assert!(set(key, "true").unwrap_err().contains(reason), "{key}");
        }
    }
}
