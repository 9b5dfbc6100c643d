//! Detects a server's architecture, glibc and package manager, which decide the package that it
//! gets.

use baton_api::exit::CommandError;

use super::binary::{Architecture, GlibcVersion};
use crate::ssh::{Input, SshSession, run_local};

/// Prints the architecture, the glibc version, and the package manager with the installed version
/// of baton. Debian can have the `rpm` command, and Fedora `dpkg`, so the script queries their
/// databases.
const PROBE_SCRIPT: &str = r#"exec 2>/dev/null
uname -m
getconf GNU_LIBC_VERSION || echo
if rpm --quiet --query baton; then
  rpm --query --queryformat 'rpm %{VERSION}-%{RELEASE}\n' baton | tail -n 1
elif rpm --quiet --query systemd; then
  echo rpm
elif dpkg-query --show dpkg >/dev/null; then
  echo dpkg $(dpkg-query --show --showformat='${db:Status-Status} ${Version}' baton | sed -n 's/^installed //p')
elif [ -d /run/systemd/system ]; then
  echo none $([ -e /usr/lib/systemd/system/baton.service ] && /usr/bin/baton --version | cut -d ' ' -f 2)
fi"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackageManager {
    Dpkg,
    Rpm,
    /// Neither dpkg nor RPM, as on Arch Linux. baton writes its files itself.
    None,
}

#[derive(Clone, Debug)]
pub struct ServerPlatform {
    pub architecture: Architecture,
    pub glibc: Option<GlibcVersion>,
    pub manager: PackageManager,
    /// Version of baton, if it is completely installed.
    pub installed_version: Option<String>,
}

impl ServerPlatform {
    pub fn detect_local() -> Result<Self, CommandError> {
        Self::parse(&run_local(PROBE_SCRIPT, Input::Empty)?.stdout).map_err(CommandError::refused)
    }

    pub fn detect_remote(server: &SshSession) -> Result<Self, CommandError> {
        Self::parse(&server.run(PROBE_SCRIPT, Input::Empty)?.stdout)
            .map_err(|reason| CommandError::refused(format!("{}: {reason}", server.host)))
    }

    fn parse(output: &str) -> Result<Self, String> {
        let mut lines = output.lines();
        let architecture = Architecture::parse(lines.next().unwrap_or_default())?;
        let glibc = lines.next().and_then(|line| GlibcVersion::parse(line.strip_prefix("glibc ")?));
        let mut words = lines.next().unwrap_or_default().split_whitespace();
        let manager = match words.next() {
            Some("dpkg") => PackageManager::Dpkg,
            Some("rpm") => PackageManager::Rpm,
            Some(_) => PackageManager::None,
            None => {
                let start_hint = baton_host::daemon::MANUAL_START_HINT;
                return Err(format!(
                    "this system has no systemd. Copy the binary to it, and run {start_hint}"
                ));
            }
        };
        Ok(Self {
            architecture,
            glibc,
            manager,
            installed_version: words.next().map(str::to_owned),
        })
    }
}
