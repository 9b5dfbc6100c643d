//! Adapts unit files to older systemd versions that lack some of the settings that baton writes, as
//! on Red Hat 8 (239) and Ubuntu 20.04 (245).

use std::borrow::Cow;
use std::io;
use std::sync::LazyLock;

use baton_api::systemctl::{escape_dollars, systemctl_output};

/// Version of this machine's systemd. It is `u32::MAX` without systemd, because no unit then needs
/// adapting.
static VERSION: LazyLock<u32> = LazyLock::new(|| {
    let output = systemctl_output(&["--version"]).unwrap_or_default();
    output.split_whitespace().nth(1).and_then(|it| it.parse().ok()).unwrap_or(u32::MAX)
});

/// First version with the prefix `:`, which turns off variables in a command.
const LITERAL_COMMANDS_SINCE: u32 = 242;

/// First version with `LoadCredential=`. Earlier ones would start the service without its files.
const CREDENTIALS_SINCE: u32 = 247;

/// Sandboxing settings, each with the first systemd version whose `systemd-run` accepts it.
const SANDBOX_SETTINGS_SINCE: [(&str, u32); 4] = [
    ("RestrictSUIDSGID=", 242),
    ("ProtectHostname=", 242),
    ("ProtectKernelLogs=", 244),
    ("ProtectProc=", 247),
];

/// Returns whether this machine's systemd supports a sandboxing setting.
pub fn supports(setting: &str) -> bool {
    SANDBOX_SETTINGS_SINCE
        .iter()
        .all(|(name, since)| !setting.starts_with(name) || *VERSION >= *since)
}

/// Rewrites a unit file to use only syntax that this machine's systemd supports.
pub fn adapt_unit(text: &str) -> io::Result<Cow<'_, str>> {
    adapt_unit_to(*VERSION, text)
}

fn adapt_unit_to(version: u32, text: &str) -> io::Result<Cow<'_, str>> {
    if version < CREDENTIALS_SINCE && text.contains("\nLoadCredential=") {
        return Err(io::Error::other(format!(
            "`credentials` needs systemd {CREDENTIALS_SINCE}, and this server has {version}: use `env_file`, or baton env set"
        )));
    }
    if version >= LITERAL_COMMANDS_SINCE {
        return Ok(text.into());
    }
    Ok(text
        .split_inclusive('\n')
        .map(|line| replace_literal_prefix(line).unwrap_or(line.to_owned()))
        .collect::<String>()
        .into())
}

/// Removes the prefix `:` from a command, and escapes each `$` as `$$` instead, which has the same
/// effect.
fn replace_literal_prefix(line: &str) -> Option<String> {
    let (key, value) = line.split_once('=').filter(|(key, _)| key.starts_with("Exec"))?;
    let (prefixes, command) = value.split_at(value.find(|it| !"\"-+!@:".contains(it))?);
    prefixes
        .contains(':')
        .then(|| format!("{key}={}{}", prefixes.replace(':', ""), escape_dollars(command)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_commands_are_escaped_only_for_older_systemd() {
        let unit = "[Service]\nExecStart=\":/srv/a\" \"$5\"\nExecStop=-:/bin/sh -c $0\nExecReload=kill $MAINPID\nEnvironment=:$\n";
        let older = "[Service]\nExecStart=\"/srv/a\" \"$$5\"\nExecStop=-/bin/sh -c $$0\nExecReload=kill $MAINPID\nEnvironment=:$\n";
        assert_eq!(adapt_unit_to(239, unit).unwrap(), older);
        assert_eq!(adapt_unit_to(245, unit).unwrap(), unit);
    }

    #[test]
    fn a_service_does_not_start_without_its_credentials() {
        let unit = "[Service]\nLoadCredential=key:/etc/key\n";
        assert!(adapt_unit_to(245, unit).is_err_and(|it| it.to_string().contains("has 245")));
        assert!(adapt_unit_to(247, unit).is_ok());
    }
}
