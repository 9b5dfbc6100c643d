//! `baton export`: writes a backup of the mesh (its state and kept releases) to one archive.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::export::Export;
use baton_api::fix::Fix;
use baton_api::request::FetchRequest;
use baton_api::shell::suggest;
use baton_api::view::ReleaseView;
use baton_backup::archive::ArchiveWriter;
use baton_backup::destination::ArchiveDestination;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::laptop::relay::RelayedCommand;
use crate::options::global::GlobalOptions;
use crate::ssh::SshSession;
use crate::terminal::output::{OutputFormat, eprint_line, print_done};
use crate::transfer::download as download_from;
use crate::views::transfer;

/// A release whose download makes no progress for this long is treated as unavailable.
const FETCH_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Write the groups, policies, history, audit log and kept releases of the mesh to one archive.
///
/// This is the backup of a mesh: `baton import` founds a new one from it. The archive has no keys, no file of /etc, and no uploads or
/// databases. It has all files of your releases, so keep it as safe as those.
///
///   baton export /var/backups/acme.tar
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// File to write, or - for standard output. An earlier file is replaced when the new one is written.
    file: PathBuf,
}

/// What was written to the archive. `missing` lists the releases that no server could provide.
#[derive(Serialize, Deserialize)]
struct ExportSummary {
    #[serde(skip_deserializing)]
    file: PathBuf,
    releases: Vec<String>,
    missing: Vec<String>,
    groups: usize,
    audit_entries: usize,
}

pub async fn run(globals: &GlobalOptions, Arguments { file }: Arguments) -> CommandResult {
    let cannot_write = |error: std::io::Error| {
        CommandError::refused(format!("cannot write {}: {error}", file.display()))
    };
    let destination = ArchiveDestination::open(&file).map_err(cannot_write)?;
    let handle = destination.open_temporary_file().map_err(cannot_write)?;
    let summary = match &globals.server {
        Some(server) => download(server, handle)?,
        None => write_archive(globals, handle, &file).await?,
    };
    let is_stdout = destination.is_stdout();
    if let Some(earlier_archive) =
        destination.finish(!summary.missing.is_empty()).map_err(cannot_write)?
    {
        eprint_line(&format!(
            "the earlier archive may have those files, and stays as {}",
            earlier_archive.display()
        ));
    }
    let ExportSummary { releases, groups, audit_entries, .. } = &summary;
    let message = format!(
        "{}: groups: {groups}, releases: {}, entries of the audit log: {audit_entries}",
        file.display(),
        releases.len()
    );
    let result = json!(ExportSummary { file, ..summary });
    match (is_stdout, globals.output) {
        (true, OutputFormat::Text) => eprint_line(&message),
        (true, OutputFormat::Json) => eprint_line(&result.to_string()),
        (false, format) => print_done(format, result, &message),
    }
    Ok(Exit::Done)
}

/// Runs the export on `server`, and writes its output to `handle`.
fn download(server: &SshSession, handle: File) -> Result<ExportSummary, CommandError> {
    let result = download_from(
        server,
        &format!("exec {}", RelayedCommand::new(["export", "-", "-ojson"]).shell_command()),
        handle,
    )?;
    serde_json::from_value(result).map_err(CommandError::error)
}

async fn write_archive(
    globals: &GlobalOptions,
    handle: File,
    file: &Path,
) -> Result<ExportSummary, CommandError> {
    let export = globals.client().export().await?;
    if export.index.nodes.is_empty() {
        return Err(CommandError::refused("this server is in no mesh yet"));
    }
    let mut writer = ArchiveWriter::create(handle, file, &export).map_err(CommandError::error)?;
    let local_copies = globals.client().transfers().await?;
    // Include the releases that the mesh keeps, and those that are staged (unpacked) on this
    // server.
    let is_kept = |view: &&ReleaseView| {
        export.kept.contains(&view.id)
            || local_copies.iter().any(|copy| copy.staged && copy.release == view.id)
    };
    let (mut included, mut missing) = (Vec::new(), Vec::new());
    for release in export.index.releases.iter().filter(is_kept) {
        let name = format!("{}@{}", release.service, release.version);
        let request = FetchRequest { release: release.id.clone() };
        match transfer::fetch((&globals.client(), globals.output), &request, FETCH_STALL_TIMEOUT)
            .await
        {
            Ok((_, tree)) => {
                let id = release.id.parse().map_err(CommandError::error)?;
                let (globals, request) = (globals.clone(), request.clone());
                let keep_alive_task =
                    tokio::spawn(
                        async move { transfer::keep_alive(&globals.client(), &request).await },
                    );
                let add_result = tokio::task::block_in_place(|| writer.add_release(id, &tree));
                keep_alive_task.abort();
                add_result.map_err(|error| {
                    CommandError::error(format!(
                        "{name}: {error}. To repair a release: {}",
                        suggest(Fix::scrub())
                    ))
                })?;
                included.push(name);
            }
            // An older release may have been evicted from a full disk, which is only a warning. A
            // backup without the release in service is an error.
            Err(failed) if failed.exit == Exit::TimedOut && !is_in_service(&export, release) => {
                eprint_line(&format!(
                    "warning: no server offers {name}, so the archive lacks its files"
                ));
                missing.push(name);
            }
            Err(failed) => {
                return Err(CommandError {
                    message: format!("{name}: {}. No whole archive was written", failed.message),
                    ..failed
                });
            }
        }
    }
    writer.finish().map_err(CommandError::error)?;
    let (groups, audit_entries) = (export.index.groups.len(), export.index.audit.len());
    Ok(ExportSummary { file: PathBuf::new(), releases: included, missing, groups, audit_entries })
}

fn is_in_service(export: &Export, release: &ReleaseView) -> bool {
    let mut groups = export.index.groups.iter();
    groups.any(|group| {
        group.service.as_ref() == Some(&release.service)
            && group.version.as_ref() == Some(&release.version)
    })
}
