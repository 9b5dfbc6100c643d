//! Extracts the settings of a service's unit that a task, or an admin's command, inherits.

use std::path::Path;

use super::{SERVICE, Systemd, SystemdError, UNIT};

/// Settings that a command must not inherit, in addition to all `Exec*` settings. systemd deletes a
/// `RuntimeDirectory` together with the unit, and the service still needs it. And after a timeout,
/// no process of the command may survive.
const NOT_INHERITED: [&str; 16] = [
    "Type",
    "Restart",
    "RemainAfterExit",
    "PIDFile",
    "GuessMainPID",
    "BusName",
    "NotifyAccess",
    "Watchdog",
    "Sockets",
    "FileDescriptorStore",
    "SuccessExitStatus",
    "Timeout",
    "RuntimeMaxSec",
    "RuntimeDirectory",
    "KillMode",
    "SendSIGKILL",
];

impl Systemd {
    pub async fn stop_timeout(&mut self, unit: &str) -> Result<std::time::Duration, SystemdError> {
        let path = self.path(unit).await?;
        self.get(&path, SERVICE, "TimeoutStopUSec").await.map(std::time::Duration::from_micros)
    }

    /// Returns the settings that a command inherits from a service, one per line. `excluded_file`
    /// is a file of the unit to skip. Returns `None` if systemd cannot load the unit.
    pub async fn inheritable_settings(
        &mut self,
        unit: &str,
        excluded_file: &Path,
    ) -> Result<Option<String>, SystemdError> {
        let path = self.path(unit).await?;
        let state: String = self.get(&path, UNIT, "LoadState").await?;
        if state != "loaded" {
            return Ok(None);
        }
        let file: String = self.get(&path, UNIT, "FragmentPath").await?;
        let drop_ins: Vec<String> = self.property(&path, UNIT, "DropInPaths").await?.try_into()?;
        let mut lines = String::new();
        for file in
            [file].into_iter().chain(drop_ins).filter(|file| Path::new(file) != excluded_file)
        {
            let text = std::fs::read_to_string(&file);
            let text = text.map_err(|error| SystemdError::File(file.into(), error))?;
            lines.push_str(&inheritable_lines(&text, unit));
        }
        // A dynamic user is named after its unit, and the command's unit has another name.
        let user: String = self.get(&path, SERVICE, "User").await?;
        if !user.is_empty() {
            lines.push_str(&format!("User={user}\n"));
        }
        Ok(Some(lines))
    }
}

/// One `key=value` line of a unit file.
#[derive(Clone, Debug)]
pub struct UnitDirective {
    /// Section, without its brackets.
    pub section: String,
    pub key: String,
    /// Value with its specifiers expanded.
    pub value: String,
}

impl UnitDirective {
    /// Parses the text of one of the files of `unit`.
    pub fn parse_all(text: &str, unit: &str) -> Vec<Self> {
        let is_comment = |line: &&str| line.trim_start().starts_with(['#', ';']);
        let lines: Vec<_> = text.lines().filter(|line| !is_comment(line)).collect();
        let (mut section, mut directives) = (String::new(), Vec::new());
        for line in lines.join("\n").replace("\\\n", " ").lines().map(str::trim) {
            if line.starts_with('[') {
                line.trim_matches(['[', ']']).clone_into(&mut section);
            } else if let Some((key, value)) = line.split_once('=') {
                directives.push(Self {
                    section: section.clone(),
                    key: key.trim().to_owned(),
                    value: expand_specifiers(value.trim(), unit),
                });
            }
        }
        directives
    }

    /// Returns whether the setting also suits another command with the same user and files.
    pub fn is_inheritable(&self) -> bool {
        self.section == "Service"
            && !self.key.starts_with("Exec")
            && !NOT_INHERITED.iter().any(|excluded_key| self.key.starts_with(excluded_key))
    }
}

fn inheritable_lines(text: &str, unit: &str) -> String {
    UnitDirective::parse_all(text, unit)
        .into_iter()
        .filter(UnitDirective::is_inheritable)
        .map(|UnitDirective { key, value, .. }| format!("{key}={value}\n"))
        .collect()
}

/// Replaces the specifiers for parts of the unit's name, and for directories (systemd.unit(5),
/// "Specifiers").
fn expand_specifiers(value: &str, unit: &str) -> String {
    let stem = unit.trim_end_matches(".service");
    let (prefix, instance) = stem.split_once('@').unwrap_or((stem, ""));
    let mut expanded = String::new();
    let mut chars = value.chars();
    while let Some(character) = chars.next() {
        if character != '%' {
            expanded.push(character);
            continue;
        }
        match chars.next() {
            Some('n') => expanded.push_str(unit),
            Some('N') => expanded.push_str(stem),
            Some('p') => expanded.push_str(prefix),
            Some('P') => expanded.push_str(&unescape(prefix)),
            Some('i') => expanded.push_str(instance),
            Some('I') => expanded.push_str(&unescape(instance)),
            Some('j') => expanded.extend(prefix.rsplit('-').next()),
            Some('h') => expanded.push_str("/root"),
            Some('t') => expanded.push_str("/run"),
            Some('E') => expanded.push_str("/etc"),
            Some('S') => expanded.push_str("/var/lib"),
            Some('C') => expanded.push_str("/var/cache"),
            Some('L') => expanded.push_str("/var/log"),
            other => expanded.extend(['%'].into_iter().chain(other)),
        }
    }
    expanded
}

/// Reverses systemd-escape(1).
fn unescape(text: &str) -> String {
    let mut parts = text.split("\\x");
    let mut bytes = parts.next().unwrap_or_default().replace('-', "/").into_bytes();
    for part in parts {
        let (code, rest) = part.split_at_checked(2).unwrap_or((part, ""));
        bytes.extend(u8::from_str_radix(code, 16));
        bytes.extend(rest.replace('-', "/").bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_inherits_only_suitable_settings() {
        let text = "[Unit]\nDescription=Shop\n\n[Service]\n# /srv/shop = no setting\nUser = shop\n\
            Environment=A=1 \\\n  # of the shop\n  B=2\nType=notify\nExecStart=/srv/shop/run \\\n  --port=80\n\
            RuntimeDirectory=shop\nKillMode=process\nMemoryMax=1G\n[Install]\nWantedBy=multi-user.target\n";
        let settings = inheritable_lines(text, "shop.service");
        assert_eq!(settings, "User=shop\nEnvironment=A=1    B=2\nMemoryMax=1G\n");
    }

    #[test]
    fn specifiers_expand_to_the_service_unit() {
        let expanded = |value| expand_specifiers(value, "my-shop@eu\\x2dwest-1.service");
        assert_eq!(expanded("%p %j 100%% %H"), "my-shop shop 100%% %H");
        assert_eq!(expanded("%i %I"), "eu\\x2dwest-1 eu-west/1");
        assert_eq!(expanded("%S/%N"), "/var/lib/my-shop@eu\\x2dwest-1");
    }
}
