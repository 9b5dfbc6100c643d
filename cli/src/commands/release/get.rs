//! `baton release get`: fetches a release from the mesh, and copies its files into a directory.

use std::convert::Infallible;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::request::FetchRequest;
use baton_api::shell::suggest;
use baton_api::view::ReleaseTransferView;
use baton_files::access::{self, FileAccess};
use baton_files::error::StoreError;
use baton_host::store::copy_release;
use serde::Deserialize;
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::laptop::relay::RelayedCommand;
use crate::options::global::GlobalOptions;
use crate::options::value::parse_duration;
use crate::ssh::SshSession;
use crate::terminal::output::print_done;
use crate::terminal::signals::Signals;
use crate::transfer;
use crate::views::transfer::{fetch, keep_alive};

/// Fetch a release from the mesh, and copy its files into a directory.
///
/// Nothing is started. This server need not run the service. The directory appears only when all files are verified.
///
///   baton release get shop@v2 --to ./shop-v2
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Release: SERVICE@VERSION, a version that only one service has, or its id.
    release: String,
    /// Directory for the files. It must be empty, or not exist.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// How long to wait while nothing arrives.
    #[arg(long, default_value = "5m", value_parser = parse_duration)]
    timeout: Duration,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let destination = std::path::absolute(&arguments.to).map_err(CommandError::error)?;
    // Check the destination before the long transfer. The real temporary directory is created only
    // once signals are caught, so that it is always removed.
    drop(temp_dir_next_to(&destination)?);
    let request = FetchRequest { release: arguments.release.clone() };
    let (transfer, tree) =
        fetch((&globals.client(), globals.output), &request, arguments.timeout).await?;
    if let Some(server) = &globals.server {
        return download(globals, server, &arguments, &destination);
    }
    let (signals, temp_dir) = (Signals::catch()?, temp_dir_next_to(&destination)?);
    let release = transfer.release.parse().map_err(CommandError::error)?;
    let (stop, path) = (Arc::new(AtomicBool::new(false)), temp_dir.path().to_owned());
    let stop_flag = Arc::clone(&stop);
    let copy_task = spawn_blocking(move || copy_release(release, &tree, &path, &stop_flag));
    let client = globals.client();
    let copy_result = tokio::select! {
        copied = copy_task => copied.map_err(CommandError::error)?,
        never = keep_alive(&client, &request) => match never {},
        never = stop_at_signal(signals, &stop) => match never {},
    };
    copy_result.map_err(|error| match error {
        StoreError::Corrupted { .. } => CommandError::error(format!(
            "{error}. To repair the release: {}",
            suggest(Fix::scrub())
        )),
        _ => CommandError::error(error),
    })?;
    let ReleaseTransferView { release, service, version, .. } = transfer;
    move_into_place(
        globals,
        temp_dir.path(),
        &destination,
        FetchedRelease { release, service, version },
    )
}

#[derive(Deserialize)]
struct FetchedRelease {
    release: String,
    service: String,
    version: Option<String>,
}

/// Has `server` verify its copy of the release, and downloads the files from there.
fn download(
    globals: &GlobalOptions,
    server: &SshSession,
    arguments: &Arguments,
    destination: &Path,
) -> CommandResult {
    let timeout = format!("--timeout={}ms", arguments.timeout.as_millis());
    let get_command = RelayedCommand::new([
        "release",
        "get",
        "--to=files",
        "-ojson",
        &timeout,
        "--",
        &arguments.release,
    ])
    .shell_command();
    let script = format!(
        r#"set -e; own=$(mktemp -d -p /var/tmp); trap 'rm -rf "$own"' EXIT; cd "$own"; {get_command} >&2; tar -c -C files ."#
    );
    let (temp_dir, archive) = (temp_dir_next_to(destination)?, temp_dir_next_to(destination)?);
    let archive = archive.path().join("files.tar");
    let fetched_json = transfer::download(
        server,
        &script,
        FileAccess::Private.create_file(&archive).map_err(CommandError::error)?,
    )?;
    let mut archive = tar::Archive::new(File::open(&archive).map_err(CommandError::error)?);
    // On a case-insensitive file system, `Readme` would silently overwrite `README`.
    archive.set_overwrite(false);
    archive
        .unpack(temp_dir.path())
        .map_err(|error| CommandError::error(format!("{:#}", anyhow::Error::from(error))))?;
    move_into_place(
        globals,
        temp_dir.path(),
        destination,
        serde_json::from_value(fetched_json).map_err(CommandError::error)?,
    )
}

/// Renames the complete copy to its destination, and prints the result.
fn move_into_place(
    globals: &GlobalOptions,
    temp_dir: &Path,
    destination: &Path,
    FetchedRelease { release, service, version }: FetchedRelease,
) -> CommandResult {
    let move_result = FileAccess::Public
        .set_on_directory(temp_dir)
        .and_then(|()| std::fs::rename(temp_dir, destination));
    move_result.map_err(|error| {
        CommandError::error(format!("cannot move the files to {}: {error}", destination.display()))
    })?;
    let message = format!(
        "{service} {} is in {}",
        version.as_deref().unwrap_or_default(),
        destination.display()
    );
    let result = json!({ "release": release, "service": service, "version": version, "directory": destination });
    print_done(globals.output, result, &message);
    Ok(Exit::Done)
}

/// Makes a signal stop the copy and not the process, so that the temporary directory is still
/// removed.
async fn stop_at_signal(mut signals: Signals, stop: &AtomicBool) -> Infallible {
    loop {
        signals.next().await;
        stop.store(true, Ordering::Relaxed);
    }
}

/// Creates a temporary directory next to `destination`, so that it can be renamed to `destination`.
/// Fails if `destination` exists and is not an empty directory.
fn temp_dir_next_to(destination: &Path) -> Result<tempfile::TempDir, CommandError> {
    let is_free = !destination.exists()
        || destination.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    let Some(parent) = destination.parent().filter(|_| is_free) else {
        return Err(CommandError::refused(format!(
            "{} is not an empty directory: name a new one",
            destination.display()
        )));
    };
    let parent_result = FileAccess::Public.ensure_directory(parent);
    let temp_dir = parent_result.and_then(|()| access::temporary_directory(parent, ".baton-get-"));
    temp_dir.map_err(|error| {
        CommandError::error(format!("cannot write to {}: {error}", parent.display()))
    })
}
