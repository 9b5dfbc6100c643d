//! `baton export`: writes the mesh to an archive.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::export::Export;
use baton_api::request::FetchRequest;
use baton_api::view::ReleaseView;
use baton_backup::archive::ArchiveWriter;
use baton_backup::destination::ArchiveDestination;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::laptop::relay::Relay;
use crate::laptop::transfer::download as download_from;
use crate::options::shared::Shared;
use crate::ssh::Remote;
use crate::terminal::output::{Format, done, tell_line};
use crate::views::transfer;

/// Time without progress after which a release counts as one that no server has.
const ARRIVES_WITHIN: Duration = Duration::from_secs(30);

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

/// Content of an archive.
#[derive(Serialize, Deserialize)]
struct Exported {
    #[serde(skip_deserializing)]
    file: PathBuf,
    releases: Vec<String>,
    missing: Vec<String>,
    groups: usize,
    audit_entries: usize,
}

pub async fn run(shared: &Shared, Arguments { file }: Arguments) -> CommandResult {
    let cannot_write = |error: std::io::Error| {
        CommandError::refused(format!("cannot write {}: {error}", file.display()))
    };
    let destination = ArchiveDestination::open(&file).map_err(cannot_write)?;
    let handle = destination.open_temporary_file().map_err(cannot_write)?;
    let exported = match &shared.laptop {
        Some(laptop) => download(&laptop.enter()?, handle)?,
        None => write(shared, handle, &file).await?,
    };
    let is_output = destination.is_stdout();
    if let Some(earlier) = destination.finish(!exported.missing.is_empty()).map_err(cannot_write)? {
        tell_line(&format!(
            "the earlier archive may have those files, and stays as {}",
            earlier.display()
        ));
    }
    let Exported { releases, groups, audit_entries, .. } = &exported;
    let words = format!(
        "{}: groups: {groups}, releases: {}, entries of the audit log: {audit_entries}",
        file.display(),
        releases.len()
    );
    let result = json!(Exported { file, ..exported });
    match (is_output, shared.output) {
        (true, Format::Text) => tell_line(&words),
        (true, Format::Json) => tell_line(&result.to_string()),
        (false, format) => done(format, result, &words),
    }
    Ok(Exit::Done)
}

/// Lets a server write the archive.
fn download(server: &Remote, handle: File) -> Result<Exported, CommandError> {
    let result = download_from(
        server,
        &format!("exec {}", Relay::new(["export", "-", "-ojson"]).line()),
        handle,
    )?;
    serde_json::from_value(result).map_err(|_| {
        CommandError::refused(format!(
            "{} has an older baton. Use: ssh {0} sudo baton export - >FILE",
            server.host
        ))
    })
}

async fn write(shared: &Shared, handle: File, file: &Path) -> Result<Exported, CommandError> {
    let export = shared.client().export().await?;
    if export.index.nodes.is_empty() {
        return Err(CommandError::refused("this server is in no mesh yet"));
    }
    let mut writer = ArchiveWriter::create(handle, file, &export).map_err(CommandError::error)?;
    let here = shared.client().transfers().await?;
    let is_kept = |it: &&ReleaseView| {
        export.kept.contains(&it.id) || here.iter().any(|copy| copy.staged && copy.release == it.id)
    };
    let (mut included, mut missing) = (Vec::new(), Vec::new());
    for release in export.index.releases.iter().filter(is_kept) {
        let name = format!("{}@{}", release.service, release.version);
        let request = FetchRequest { release: release.id.clone() };
        match transfer::fetch(shared, &request, ARRIVES_WITHIN).await {
            Ok((_, tree)) => {
                let id = release.id.parse().map_err(CommandError::error)?;
                let (shared, request) = (shared.clone(), request.clone());
                let keeping = tokio::spawn(async move { transfer::keep(&shared, &request).await });
                let added = tokio::task::block_in_place(|| writer.add_release(id, &tree));
                keeping.abort();
                added.map_err(|error| {
                    CommandError::error(format!(
                        "{name}: {error}. To repair a release: baton release scrub"
                    ))
                })?;
                included.push(name);
            }
            // A full disk may have cost an earlier release its place. The present one must not be missing from a backup.
            Err(failed) if failed.exit == Exit::TimedOut && !is_in_service(&export, release) => {
                tell_line(&format!(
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
    Ok(Exported { file: PathBuf::new(), releases: included, missing, groups, audit_entries })
}

fn is_in_service(export: &Export, release: &ReleaseView) -> bool {
    let mut groups = export.index.groups.iter();
    groups.any(|it| {
        it.service.as_ref() == Some(&release.service)
            && it.version.as_ref() == Some(&release.version)
    })
}
