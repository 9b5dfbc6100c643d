//! `baton install` installs the running binary as a system package. `baton package` writes such
//! packages to files.

use std::path::PathBuf;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::systemctl::{DAEMON_UNIT, systemctl};
use baton_files::access::FileAccess;
use baton_files::paths::DATA_DIR;
use baton_host::daemon;
use baton_host::keys::MeshFile;
use baton_node::VERSION;
use flate2::Compression;
use serde_json::json;

use crate::options::global::GlobalOptions;
use crate::package::{
    self, BatonBinary, INSTALLED_PATH, PackageContents, PackageFormat, ServerPlatform,
};
use crate::terminal::output::{eprint_line, print_done, print_line};

/// Install this binary on this server, with the units of its daemon.
///
/// For a baton from the archive or from cargo. The binary makes a .deb or an .rpm of itself, and hands that to apt or rpm. On other
/// systems, it writes the files itself. baton init and baton join do this when they find no unit.
///
/// It fails if the daemon does not start. This takes no permit. To replace baton in a mesh, use baton upgrade.
///
/// Example:  sudo ./baton install
#[derive(Debug, clap::Args)]
pub struct Arguments {}

pub async fn run(globals: &GlobalOptions, command: clap::Command) -> CommandResult {
    if !rustix::process::geteuid().is_root() {
        return Err(CommandError::refused(
            "only root can install baton on a server: repeat this with sudo. A laptop needs only the binary, anywhere in its PATH",
        ));
    }
    let platform = ServerPlatform::detect_local()?;
    let contents = BatonBinary::running().and_then(|it| PackageContents::new(it, &command, &[]));
    package::install(&contents.map_err(CommandError::error)?, &platform)?;
    let message = format!("baton {VERSION} is installed as {INSTALLED_PATH}");
    let start_result = daemon::await_start().await;
    start_result.map_err(|reason| {
        CommandError::error(format!("{message}, but its daemon does not start: {reason}"))
    })?;
    let is_member = matches!(MeshFile::read_mesh_id(DATA_DIR.as_ref()), Ok(Some(_)));
    if is_member && systemctl(&["is-active", DAEMON_UNIT]).is_err() {
        eprint_line(
            "warning: this server is in a mesh, and its daemon is turned off. To start it: systemctl unmask baton && systemctl enable --now baton",
        );
    }
    print_done(globals.output, json!({"version": VERSION, "program": INSTALLED_PATH}), &message);
    Ok(Exit::Done)
}

/// Write the files of a release, and print their paths.
#[derive(Debug, clap::Args)]
pub struct PackageArguments {
    /// Directory for the files.
    directory: PathBuf,
    /// Binary of this version to pack, for any CPU [default: this one].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Formats to write.
    #[arg(long, value_delimiter = ',', default_value = "deb,rpm,tar")]
    format: Vec<PackageFormat>,
    /// File to add to the documents.
    #[arg(long, value_name = "FILE")]
    document: Vec<PathBuf>,
    /// Revision of the .deb and the .rpm.
    #[arg(long, default_value_t = 1)]
    revision: u32,
    /// Level of gzip.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(..=9))]
    compression: u32,
}

pub fn package(arguments: &PackageArguments, command: &clap::Command) -> CommandResult {
    let write = || {
        let program =
            arguments.program.as_deref().map_or_else(BatonBinary::running, BatonBinary::read)?;
        let mut contents = PackageContents::new(program, command, &arguments.document)?;
        contents.revision = arguments.revision;
        for format in &arguments.format {
            let (name, bytes) = format.build(&contents, Compression::new(arguments.compression))?;
            let path = arguments.directory.join(name);
            FileAccess::Public.write(&path, bytes)?;
            print_line(&path.to_string_lossy());
        }
        std::io::Result::Ok(Exit::Done)
    };
    write().map_err(|error| CommandError::error(format!("the packages cannot be written: {error}")))
}
