//! Settings of a service's unit for a command beside the service: a task, or a command of a person.

use std::path::Path;

use super::{SERVICE, Systemd, SystemdError, UNIT};

/// Settings of a service that do not fit a command beside it. To these come all commands, whose names begin with `Exec`.
/// systemd deletes a `RuntimeDirectory` with the unit, and the service still needs it. After a timeout, no process of the
/// command may live on.
const UNFIT: [&str; 16] = [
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
    /// Returns the time that a service has to stop.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn stop_timeout(&mut self, unit: &str) -> Result<std::time::Duration, SystemdError> {
        let path = self.path(unit).await?;
        self.get(&path, SERVICE, "TimeoutStopUSec").await.map(std::time::Duration::from_micros)
    }

    /// Returns the settings of a service that also fit a command beside it, one in each line. `without` is a file of the
    /// unit to leave out. `None` if systemd cannot load the unit.
    ///
    /// # Errors
    /// See [`SystemdError`].
    pub async fn inherited(
        &mut self,
        unit: &str,
        without: &Path,
    ) -> Result<Option<String>, SystemdError> {
        let path = self.path(unit).await?;
        let state: String = self.get(&path, UNIT, "LoadState").await?;
        if state != "loaded" {
            return Ok(None);
        }
        let file: String = self.get(&path, UNIT, "FragmentPath").await?;
        let drop_ins: Vec<String> = self.property(&path, UNIT, "DropInPaths").await?.try_into()?;
        let mut lines = String::new();
        for file in [file].into_iter().chain(drop_ins).filter(|file| Path::new(file) != without) {
            let text = std::fs::read_to_string(&file);
            let text = text.map_err(|error| SystemdError::File(file.into(), error))?;
            lines.push_str(&fitting(&text, unit));
        }
        // A dynamic user has the name of the service, and the command has another.
        let user: String = self.get(&path, SERVICE, "User").await?;
        if !user.is_empty() {
            lines.push_str(&format!("User={user}\n"));
        }
        Ok(Some(lines))
    }
}

/// Line of a unit file.
#[derive(Clone, Debug)]
pub struct Setting {
    /// Section, without its brackets.
    pub section: String,
    /// Name of the setting.
    pub key: String,
    /// Value, in which the unit's name is filled in.
    pub value: String,
}

impl Setting {
    /// Returns the lines in the text of one of a unit's files.
    pub fn all(text: &str, unit: &str) -> Vec<Self> {
        let is_comment = |line: &&str| line.trim_start().starts_with(['#', ';']);
        let lines: Vec<_> = text.lines().filter(|line| !is_comment(line)).collect();
        let (mut section, mut settings) = (String::new(), Vec::new());
        for line in lines.join("\n").replace("\\\n", " ").lines().map(str::trim) {
            if line.starts_with('[') {
                line.trim_matches(['[', ']']).clone_into(&mut section);
            } else if let Some((key, value)) = line.split_once('=') {
                settings.push(Self {
                    section: section.clone(),
                    key: key.trim().to_owned(),
                    value: specified(value.trim(), unit),
                });
            }
        }
        settings
    }

    /// Whether it also fits another command with the same user and files.
    pub fn fits_others(&self) -> bool {
        self.section == "Service"
            && !self.key.starts_with("Exec")
            && !UNFIT.iter().any(|unfit| self.key.starts_with(unfit))
    }
}

/// Returns the fitting settings in the section `[Service]` of a unit file.
fn fitting(text: &str, unit: &str) -> String {
    Setting::all(text, unit)
        .into_iter()
        .filter(Setting::fits_others)
        .map(|Setting { key, value, .. }| format!("{key}={value}\n"))
        .collect()
}

/// Replaces the specifiers for parts of the unit's name, and for directories (systemd.unit(5), "Specifiers").
fn specified(value: &str, unit: &str) -> String {
    let stem = unit.trim_end_matches(".service");
    let (prefix, instance) = stem.split_once('@').unwrap_or((stem, ""));
    let mut specified = String::new();
    let mut signs = value.chars();
    while let Some(sign) = signs.next() {
        if sign != '%' {
            specified.push(sign);
            continue;
        }
        match signs.next() {
            Some('n') => specified.push_str(unit),
            Some('N') => specified.push_str(stem),
            Some('p') => specified.push_str(prefix),
            Some('P') => specified.push_str(&unescaped(prefix)),
            Some('i') => specified.push_str(instance),
            Some('I') => specified.push_str(&unescaped(instance)),
            Some('j') => specified.extend(prefix.rsplit('-').next()),
            Some('h') => specified.push_str("/root"),
            Some('t') => specified.push_str("/run"),
            Some('E') => specified.push_str("/etc"),
            Some('S') => specified.push_str("/var/lib"),
            Some('C') => specified.push_str("/var/cache"),
            Some('L') => specified.push_str("/var/log"),
            other => specified.extend(['%'].into_iter().chain(other)),
        }
    }
    specified
}

/// Returns a part of a unit's name as it was before systemd-escape(1).
fn unescaped(text: &str) -> String {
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
    fn a_command_inherits_what_fits_it() {
        let text = "[Unit]\nDescription=Shop\n\n[Service]\n# /srv/shop = no setting\nUser = shop\n\
            Environment=A=1 \\\n  # of the shop\n  B=2\nType=notify\nExecStart=/srv/shop/run \\\n  --port=80\n\
            RuntimeDirectory=shop\nKillMode=process\nMemoryMax=1G\n[Install]\nWantedBy=multi-user.target\n";
        let settings = fitting(text, "shop.service");
        assert_eq!(settings, "User=shop\nEnvironment=A=1    B=2\nMemoryMax=1G\n");
    }

    #[test]
    fn specifiers_mean_the_service_and_not_the_command() {
        let specified = |value| specified(value, "my-shop@eu\\x2dwest-1.service");
        assert_eq!(specified("%p %j 100%% %H"), "my-shop shop 100%% %H");
        assert_eq!(specified("%i %I"), "eu\\x2dwest-1 eu-west/1");
        assert_eq!(specified("%S/%N"), "/var/lib/my-shop@eu\\x2dwest-1");
    }
}
