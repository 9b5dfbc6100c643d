//! Saves the data that a container has outside its volumes, after it stops and before
//! it is removed.
//!
//! The container's systemd unit runs this before every removal, so it also works after a crash, at
//! boot, and without a running daemon. The unit ignores a failure, because nothing may prevent a
//! service from starting.

mod copies;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use baton_base::id::GroupName;
use jiff::Timestamp;
use tokio::time::{sleep, timeout};

use super::inspection::{ContainerInfo, container_names, inspect};
use super::layer::{self, DataKind, SQLITE_HEADER, WritableLayer};
use super::written_data::DataFilter;
use crate::supervisor::blocking;
use baton_files::engine::ContainerEngine;
use baton_files::image::files::absolute;
pub use copies::directory;
use copies::{CopyOutcome, PendingCopy};

/// Subcommand of `baton shim` that runs the rescue.
pub const COMMAND: &str = "rescue";

/// A stopped container whose data cannot be copied is kept, with this suffix added to its
/// name.
pub(super) const UNSAVED_SUFFIX: &str = "-unsaved";

/// Suffixes of the files that hold a database's latest transactions. `-shm` is left out, because
/// SQLite recreates it.
const JOURNAL_SUFFIXES: [&str; 2] = ["-wal", "-journal"];

/// Minimum timeout for an engine call. It is longer than the removal's timeout, so that the removal
/// cannot succeed after the rescue gave up.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);

/// The unit allows 60 s beyond the stop. If the copy fails, time must remain to rename the
/// container.
const COPY_TIMEOUT: Duration = Duration::from_secs(40);

/// Runs the rescue. The arguments are the group, the engine's client binary, the container, and the
/// engine timeout in seconds.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let args = Vec::from_iter(arguments.map(|arg| arg.to_string_lossy().into_owned()));
    let run = || {
        let [group, client, name, seconds] = args.as_slice() else {
            return Err("wrong arguments".to_owned());
        };
        let group = group.parse::<GroupName>().map_err(|error| error.to_string())?;
        let engine = client.rsplit('/').next().unwrap_or(client).parse()?;
        let engine_timeout = ENGINE_TIMEOUT.max(Duration::from_secs(seconds.parse().unwrap_or(0)));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| error.to_string())?;
        let result = runtime.block_on(rescue(&group, engine, name, engine_timeout));
        // A copy that has taken too long must not hold up the exit.
        runtime.shutdown_background();
        result
    };
    match run() {
        Ok(None) => {}
        Ok(Some(copy)) => println!(
            "baton: the container had data outside its volumes. Its copy is in {}",
            copy.display()
        ),
        Err(reason) => {
            eprintln!(
                "baton: no full copy was made of the data outside the container's volumes: {reason}"
            );
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Rescues the data of a stopped container whose removal is not done by a unit. Returns the
/// directory of the copy, or `None` if there was no data.
///
/// # Errors
/// Some files were not copied, or may not have been.
pub(crate) async fn before_removal(
    group: &GroupName,
    engine: ContainerEngine,
    name: &str,
) -> Result<Option<PathBuf>, String> {
    rescue(group, engine, name, ENGINE_TIMEOUT).await
}

async fn rescue(
    group: &GroupName,
    engine: ContainerEngine,
    name: &str,
    engine_timeout: Duration,
) -> Result<Option<PathBuf>, String> {
    let unresponsive_error = || format!("{engine} does not answer");
    let inspection = timeout(engine_timeout, inspect(engine, &[name.to_owned()]))
        .await
        .map_err(|_| unresponsive_error())?;
    let Some(container) = inspection?.pop() else { return Ok(None) };
    let open_layer_and_stop = async {
        // If the layer cannot be opened, the copy falls back to an export by the engine.
        let layer = WritableLayer::for_container(engine, &container).await.unwrap_or_default();
        // After a failed stop, the removal kills the container. A copy of files in use is better
        // than none.
        (layer, container.state.pid == 0 || engine.stop(&container.id).await.is_ok())
    };
    // A stop can legitimately be slow, so it has no timeout. But a dead Docker's socket still
    // accepts requests, so poll the engine meanwhile.
    let engine_dies = async {
        loop {
            sleep(Duration::from_secs(5)).await;
            if timeout(engine_timeout, container_names(engine)).await.is_err() {
                break;
            }
        }
    };
    let (layer, is_stopped) = tokio::select! {
        stopped = open_layer_and_stop => stopped,
        () = engine_dies => return Err(unresponsive_error()),
    };
    let copy = PendingCopy::new(&directory(group), name, &container);
    let filter = DataFilter::for_container(name, &container);
    let staging = copy.staging().to_owned();
    let copy_attempt = timeout(COPY_TIMEOUT, async {
        match layer {
            Some(layer) => {
                blocking(move || {
                    copy_from_layer(&layer, filter, copy).map_err(|error| error.to_string())
                })
                .await
            }
            None => copy_from_export(engine, &container, filter, copy).await,
        }
    });
    let reason = match copy_attempt.await {
        Ok(Ok(CopyOutcome { directory, skip_reason: None })) => return Ok(directory),
        Ok(Ok(CopyOutcome { directory: None, skip_reason: Some(skip_reason) })) => {
            skip_reason.to_string()
        }
        Ok(Ok(CopyOutcome { directory: Some(partial_copy), skip_reason: Some(skip_reason) })) => {
            format!("{skip_reason}. The files that fit are in {}", partial_copy.display())
        }
        Ok(Err(reason)) => reason,
        Err(_) => format!("the copy has taken over {COPY_TIMEOUT:?}"),
    };
    let _ = baton_files::remove::tree(staging);
    if !is_stopped {
        return Err(reason); // under another name, it would keep the port of the service
    }
    // The restart policy of an adopted container would start it at the next boot. Podman refuses
    // this option, and needs none.
    let _ =
        timeout(ENGINE_TIMEOUT / 2, engine.query(&["update", "--restart=no", &container.id])).await;
    // The unit removes the container by name, so renaming saves it. The rename fails if an earlier
    // container has that name, so at most one is kept.
    let unsaved_name = format!("{name}{UNSAVED_SUFFIX}");
    Err(
        match timeout(ENGINE_TIMEOUT, engine.query(&["rename", &container.id, &unsaved_name]))
            .await
            .unwrap_or_else(|_| Err(unresponsive_error()))
        {
            Ok(_) => format!(
                "{reason}. The stopped container stays as {unsaved_name}. Take its files with {engine} cp, and then remove it"
            ),
            Err(rename_error) => {
                format!("{reason}. The container cannot stay either: {rename_error}")
            }
        },
    )
}

fn journals(database: &Path) -> [PathBuf; 2] {
    JOURNAL_SUFFIXES
        .map(|suffix| OsString::from_iter([database.as_os_str(), suffix.as_ref()]).into())
}

fn copy_from_layer(
    layer: &WritableLayer,
    filter: DataFilter,
    mut copy: PendingCopy,
) -> io::Result<CopyOutcome> {
    let mut files = layer.data(filter)?;
    files.sort_by_cached_key(|(path, kind)| {
        (*kind, layer.open(path).and_then(|file| file.metadata()).map_or(0, |it| it.len()))
    });
    for (path, kind) in files {
        let journals = journals(&path).into_iter().filter(|_| kind == DataKind::Database);
        for path in journals.chain([path]) {
            match layer.open(&path) {
                Ok(file) => copy.add(&path, file.metadata()?.len(), file)?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    copy.finish()
}

/// Copies the data out of an export of the whole container. This is slow, but it is the only
/// way to read a stopped container without overlayfs.
async fn copy_from_export(
    engine: ContainerEngine,
    container: &ContainerInfo,
    filter: DataFilter,
    copy: PendingCopy,
) -> Result<CopyOutcome, String> {
    let written_paths = layer::written_paths(engine, container).await?;
    if written_paths.is_empty() {
        return Ok(CopyOutcome { directory: None, skip_reason: None });
    }
    let (archive, pipe) = io::pipe().map_err(|error| error.to_string())?;
    let reading = blocking(move || {
        copy_from_archive(archive, &written_paths, filter, copy).map_err(|error| error.to_string())
    });
    let args = ["export", &container.id];
    let (send_result, copy) = tokio::join!(engine.stream_archive(&args, pipe.into()), reading);
    // Report the reader's error first: it closes the pipe, which makes the engine fail too.
    let copy = copy?;
    send_result.and_then(|()| copy.finish().map_err(|error| error.to_string()))
}

fn copy_from_archive(
    archive: impl Read,
    written_paths: &BTreeSet<PathBuf>,
    filter: DataFilter,
    mut copy: PendingCopy,
) -> io::Result<PendingCopy> {
    let (mut archive, mut expected_journals) = (tar::Archive::new(archive), BTreeSet::new());
    // The engines sort the names, so a database comes before its journals.
    for entry in archive.entries()? {
        let mut entry = entry?;
        let (path, size) = (absolute(&entry.path()?), entry.size());
        if expected_journals.contains(&path) {
            copy.add(&path, size, entry)?;
        } else if written_paths.contains(&path) && entry.header().entry_type().is_file() {
            let (mut head, seconds) = (Vec::new(), entry.header().mtime()?);
            entry.by_ref().take(SQLITE_HEADER.len() as u64).read_to_end(&mut head)?;
            // An archive has whole seconds, so round in favor of the file.
            let modified_at = Timestamp::from_second(seconds.cast_signed().saturating_add(1));
            if head == SQLITE_HEADER {
                expected_journals.extend(journals(&path));
            } else if layer::is_journal(&path)
                || !modified_at.is_ok_and(|at| filter.is_data(&path, at))
            {
                continue;
            }
            copy.add(&path, size, head.as_slice().chain(entry))?;
        }
    }
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok(copy)
}
