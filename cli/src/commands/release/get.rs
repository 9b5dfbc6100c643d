//! `baton release get`: fetches a release from the mesh, and copies its files into a directory.

use std::convert::Infallible;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::request::FetchRequest;
use baton_api::view::ReleaseTransferView;
use baton_files::access::{self, FileAccess};
use baton_files::error::StoreError;
use baton_host::store::copy_release;
use serde::Deserialize;
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::laptop::relay::RelayedCommand;
use crate::laptop::transfer;
use crate::options::global::GlobalOptions;
use crate::options::value::parse_duration;
use crate::ssh::SshSession;
use crate::terminal::output::print_done;
use crate::terminal::signals::Signals;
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
    let to = std::path::absolute(&arguments.to).map_err(CommandError::error)?;
    // Check the destination before the long transfer. The real temporary directory is created only
    // once signals are caught, so that it is always removed.
    drop(temp_dir_next_to(&to)?);
    if let Some(laptop) = &globals.laptop {
        return download(globals, &laptop.connect()?, &arguments, &to);
    }
    let request = FetchRequest { release: arguments.release };
    let (transfer, tree) = fetch(globals, &request, arguments.timeout).await?;
    let (signals, copy) = (Signals::catch()?, temp_dir_next_to(&to)?);
    let release = transfer.release.parse().map_err(CommandError::error)?;
    let (stop, path) = (Arc::new(AtomicBool::new(false)), copy.path().to_owned());
    let stopped = Arc::clone(&stop);
    let copying = spawn_blocking(move || copy_release(release, &tree, &path, &stopped));
    let copied = tokio::select! {
        copied = copying => copied.map_err(CommandError::error)?,
        never = keep_alive(globals, &request) => match never {},
        never = stop_at_signal(signals, &stop) => match never {},
    };
    copied.map_err(|error| match error {
        StoreError::Corrupted { .. } => {
            CommandError::error(format!("{error}. To repair the release: baton release scrub"))
        }
        _ => CommandError::error(error),
    })?;
    let ReleaseTransferView { release, service, version, .. } = transfer;
    move_into_place(globals, copy.path(), &to, FetchedRelease { release, service, version })
}

#[derive(Deserialize)]
struct FetchedRelease {
    release: String,
    service: String,
    version: Option<String>,
}

/// Has `server` fetch and verify the release, and downloads the files from there.
fn download(
    globals: &GlobalOptions,
    server: &SshSession,
    arguments: &Arguments,
    to: &Path,
) -> CommandResult {
    let timeout = format!("--timeout={}ms", arguments.timeout.as_millis());
    let get = RelayedCommand::new([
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
        r#"set -e; own=$(mktemp -d -p /var/tmp); trap 'rm -rf "$own"' EXIT; cd "$own"; {get} >&2; tar -c -C files ."#
    );
    let (copy, archive) = (temp_dir_next_to(to)?, temp_dir_next_to(to)?);
    let archive = archive.path().join("files.tar");
    let fetched = transfer::download(
        server,
        &script,
        FileAccess::Private.create_file(&archive).map_err(CommandError::error)?,
    )?;
    let mut archive = tar::Archive::new(File::open(&archive).map_err(CommandError::error)?);
    // On a case-insensitive file system, `Readme` would silently overwrite `README`.
    archive.set_overwrite(false);
    archive
        .unpack(copy.path())
        .map_err(|error| CommandError::error(format!("{:#}", anyhow::Error::from(error))))?;
    move_into_place(
        globals,
        copy.path(),
        to,
        serde_json::from_value(fetched).map_err(CommandError::error)?,
    )
}

/// Renames the complete copy to its destination, and prints the result.
fn move_into_place(
    globals: &GlobalOptions,
    copy: &Path,
    to: &Path,
    FetchedRelease { release, service, version }: FetchedRelease,
) -> CommandResult {
    let moved = FileAccess::Public.set_on_directory(copy).and_then(|()| std::fs::rename(copy, to));
    moved.map_err(|error| {
        CommandError::error(format!("cannot move the files to {}: {error}", to.display()))
    })?;
    let message =
        format!("{service} {} is in {}", version.as_deref().unwrap_or_default(), to.display());
    let result =
        json!({ "release": release, "service": service, "version": version, "directory": to });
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

/// Creates a temporary directory next to `to`, so that it can be renamed to `to`. Fails if `to`
/// exists and is not an empty directory.
fn temp_dir_next_to(to: &Path) -> Result<tempfile::TempDir, CommandError> {
    let is_free = !to.exists() || to.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    let Some(parent) = to.parent().filter(|_| is_free) else {
        return Err(CommandError::refused(format!(
            "{} is not an empty directory: name a new one",
            to.display()
        )));
    };
    let made = FileAccess::Public.ensure_directory(parent);
    let made = made.and_then(|()| access::temporary_directory(parent, ".baton-get-"));
    made.map_err(|error| {
        CommandError::error(format!("cannot write to {}: {error}", parent.display()))
    })
}
