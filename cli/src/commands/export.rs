//! `baton export`: writes the mesh to an archive.

use std::path::PathBuf;
use std::time::Duration;

use baton_node::api::export::Export;
use baton_node::api::request::FetchRequest;
use baton_node::api::view::ReleaseView;
use baton_node::exit::{Exit, Failed, Outcome};
use baton_node::succession::archive::Writer;
use baton_node::succession::destination::Destination;
use serde_json::json;

use crate::context::Shared;
use crate::output::{done, tell_line};
use crate::transfer;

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

pub async fn run(shared: &Shared, Arguments { file }: Arguments) -> Outcome {
    let export = shared.client().export().await?;
    if export.index.nodes.is_empty() {
        return Err(Failed::refused("this server is in no mesh yet"));
    }
    let cannot_write = |error: std::io::Error| {
        Failed::refused(format!("cannot write {}: {error}", file.display()))
    };
    let destination = Destination::open(&file).map_err(cannot_write)?;
    let handle = destination.handle().map_err(cannot_write)?;
    let mut writer = Writer::begin(handle, &file, &export).map_err(Failed::error)?;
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
                let id = release.id.parse().map_err(Failed::error)?;
                let (shared, request) = (shared.clone(), request.clone());
                let keeping = tokio::spawn(async move { transfer::keep(&shared, &request).await });
                let added = tokio::task::block_in_place(|| writer.add(id, &tree));
                keeping.abort();
                added.map_err(|error| {
                    Failed::error(format!(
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
                return Err(Failed {
                    message: format!("{name}: {}. No whole archive was written", failed.message),
                    ..failed
                });
            }
        }
    }
    writer.finish().map_err(Failed::error)?;
    let is_output = destination.is_output();
    if let Some(earlier) = destination.finish(!missing.is_empty()).map_err(cannot_write)? {
        tell_line(&format!(
            "the earlier archive may have those files, and stays as {}",
            earlier.display()
        ));
    }
    let (groups, audit) = (export.index.groups.len(), export.index.audit.len());
    let words = format!(
        "{}: groups: {groups}, releases: {}, entries of the audit log: {audit}",
        file.display(),
        included.len()
    );
    match is_output {
        true => tell_line(&words),
        false => done(
            shared.output,
            json!({"file": file, "releases": included, "missing": missing}),
            &words,
        ),
    }
    Ok(Exit::Done)
}

fn is_in_service(export: &Export, release: &ReleaseView) -> bool {
    let mut groups = export.index.groups.iter();
    groups.any(|it| {
        it.service.as_ref() == Some(&release.service)
            && it.version.as_ref() == Some(&release.version)
    })
}
