//! Installation of the running program on this machine.

use std::path::Path;
use std::process::{Command, Stdio};

use baton_api::exit::CommandError;
use baton_files::access::{self, FileAccess};
use baton_files::paths::DATA_DIR;
use baton_host::daemon;
use flate2::Compression;

use super::program::RUNNING;
use super::rpm::AFTER_INSTALLATION;
use super::{Contents, Format, INSTALLED, Kind, Manager, System, check_installed};
use crate::options::shared::Shared;
use crate::ssh::{Ended, Input, run_here};

/// Installs these files with the system's package manager, or without one. That starts or restarts the daemon.
pub fn install(contents: &Contents, system: &System) -> Result<(), CommandError> {
    let with = |format: Format, kind: Kind| {
        let file = access::temporary_file(std::env::temp_dir(), "baton-")?;
        FileAccess::Private.write(&file, format.make(contents, Compression::none())?.1)?;
        Ok((kind.install(), Input::File(file.reopen()?)))
    };
    let prepared = match system.manager {
        Manager::Dpkg => with(Format::Deb, Kind::Deb),
        Manager::Rpm => with(Format::Rpm, Kind::Rpm),
        Manager::None => contents.write().map(|()| {
            let versions = 1 + usize::from(system.installed.is_some());
            (format!("set -- {versions}\n{AFTER_INSTALLATION}"), Input::Nothing)
        }),
    };
    let (script, input) = prepared
        .map_err(|error| CommandError::error(format!("baton cannot be installed: {error}")))?;
    check_installed(&run_here(&script, input)?).map_err(CommandError::error)
}

/// Installs the running program if this machine is to become a server, and has systemd but no unit for the daemon.
pub fn install_if_missing(shared: &Shared) -> Result<(), CommandError> {
    let is_server = shared.data_dir == Path::new(DATA_DIR)
        && rustix::process::geteuid().is_root()
        && Path::new("/run/systemd/system").exists();
    // `apt remove` masks the unit, and systemd then still shows it.
    let is_masked = Path::new("/etc/systemd/system/baton.service")
        .read_link()
        .is_ok_and(|it| it == Path::new("/dev/null"));
    let is_removed = is_masked && !Path::new(INSTALLED).exists();
    if !is_server || (daemon::is_installed(&shared.context()) && !is_removed) {
        return Ok(());
    }
    // Only the parser of the command line can make the manual pages.
    let output = Command::new(RUNNING).arg("install").stdin(Stdio::null()).output();
    check_installed(&Ended::of(&output.map_err(CommandError::error)?))
        .map_err(CommandError::error)?;
    shared.tell(|| format!("installed this binary as {INSTALLED}, with a unit for its daemon"));
    Ok(())
}
