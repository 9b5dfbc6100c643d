//! Installs the running binary on this machine.

use std::path::Path;

use baton_api::exit::CommandError;
use baton_files::access::{self, FileAccess};
use baton_files::paths::DATA_DIR;
use baton_host::daemon;
use flate2::Compression;

use super::rpm::POST_INSTALL_SCRIPT;
use super::{
    INSTALLED_PATH, PackageContents, PackageFormat, PackageKind, PackageManager, ServerPlatform,
    check_installed,
};
use crate::options::global::GlobalOptions;
use crate::ssh::Input;
use crate::ssh::progress::run_local;

/// Installs the files, with the system's package manager if it has one. This starts or restarts the
/// daemon.
pub fn install(contents: &PackageContents, platform: &ServerPlatform) -> Result<(), CommandError> {
    let build_package = |format: PackageFormat, kind: PackageKind| {
        let file = access::temporary_file(std::env::temp_dir(), "baton-")?;
        FileAccess::Private.write(&file, format.build(contents, Compression::none())?.1)?;
        Ok((kind.install_script(), Input::File(file.reopen()?)))
    };
    let script_and_input = match platform.manager {
        PackageManager::Dpkg => build_package(PackageFormat::Deb, PackageKind::Deb),
        PackageManager::Rpm => build_package(PackageFormat::Rpm, PackageKind::Rpm),
        PackageManager::None => contents.write().map(|()| {
            // As with RPM, the script's argument is 1 for a first installation, and 2 for an
            // upgrade.
            let installed_count = 1 + usize::from(platform.installed_version.is_some());
            (format!("set -- {installed_count}\n{POST_INSTALL_SCRIPT}"), Input::Empty)
        }),
    };
    let (script, input) = script_and_input
        .map_err(|error| CommandError::error(format!("baton cannot be installed: {error}")))?;
    check_installed(&run_local(&script, input)?).map_err(CommandError::error)
}

/// Installs the running binary if this machine is to become a server, and has systemd but no unit
/// for the daemon.
pub fn install_if_missing(globals: &GlobalOptions) -> Result<(), CommandError> {
    let is_server = globals.data_dir == Path::new(DATA_DIR)
        && rustix::process::geteuid().is_root()
        && Path::new("/run/systemd/system").exists();
    // `apt remove` masks the unit, and systemd then still shows it.
    let is_masked = Path::new("/etc/systemd/system/baton.service")
        .read_link()
        .is_ok_and(|it| it == Path::new("/dev/null"));
    let is_removed = is_masked && !Path::new(INSTALLED_PATH).exists();
    if !is_server || (daemon::is_installed(&globals.client_context()) && !is_removed) {
        return Ok(());
    }
    // Run `baton install` as a child process, because generating the manual pages needs the
    // command-line definition.
    let script = format!("exec /proc/{}/exe install", std::process::id());
    check_installed(&run_local(&script, Input::Empty)?).map_err(CommandError::error)?;
    globals.print_progress(|| {
        format!("installed this binary as {INSTALLED_PATH}, with a unit for its daemon")
    });
    Ok(())
}
