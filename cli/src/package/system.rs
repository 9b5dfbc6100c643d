//! Facts about a server that decide which package it gets.

use baton_api::exit::CommandError;

use super::program::{Glibc, Processor};
use crate::ssh::{Input, Remote, run_here};

/// Prints the processor, the C library, and the package manager with the version of baton that it has. Debian can have the program
/// rpm, and Fedora dpkg, so their databases decide.
const PROBE: &str = r#"exec 2>/dev/null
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

/// Program that keeps track of a system's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Manager {
    Dpkg,
    Rpm,
    /// Neither of these, as on Arch Linux. baton writes its files itself.
    None,
}

/// Operating system and processor of a server.
#[derive(Clone, Debug)]
pub struct System {
    pub processor: Processor,
    pub glibc: Option<Glibc>,
    pub manager: Manager,
    /// Version of baton, if it is completely installed.
    pub installed: Option<String>,
}

impl System {
    pub fn here() -> Result<Self, CommandError> {
        Self::read(&run_here(PROBE, Input::Nothing)?.stdout).map_err(CommandError::refused)
    }

    pub fn of(server: &Remote) -> Result<Self, CommandError> {
        Self::read(&server.run(PROBE, Input::Nothing)?.stdout)
            .map_err(|why| CommandError::refused(format!("{}: {why}", server.host)))
    }

    fn read(answer: &str) -> Result<Self, String> {
        let mut lines = answer.lines();
        let processor = Processor::named(lines.next().unwrap_or_default())?;
        let glibc = lines.next().and_then(|it| Glibc::read(it.strip_prefix("glibc ")?));
        let mut words = lines.next().unwrap_or_default().split_whitespace();
        let manager = match words.next() {
            Some("dpkg") => Manager::Dpkg,
            Some("rpm") => Manager::Rpm,
            Some(_) => Manager::None,
            None => {
                let by_hand = baton_host::daemon::MANUAL_START_HINT;
                return Err(format!(
                    "this system has no systemd. Copy the binary to it, and run {by_hand}"
                ));
            }
        };
        Ok(Self { processor, glibc, manager, installed: words.next().map(str::to_owned) })
    }
}
