//! `baton get`: fetches a release from the mesh, and copies its files into a directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_node::api::request::FetchRequest;
use baton_node::api::view::{Fetch, Transfer};
use baton_node::store::{StoreError, copy_release};
use serde_json::json;

use crate::context::Shared;
use crate::exit::{Exit, Failed, Outcome};
use crate::output::done;
use crate::transfer::{LOOK_EVERY, TransferView};
use crate::value::parse_duration;

/// Fetch a release from the mesh, and copy its files into a directory.
///
/// Nothing is started. This server need not run the service. The directory appears only when all files are verified.
///
///   baton get shop@v2 --to ./shop-v2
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

/// Fetches the release, and copies it.
pub async fn run(shared: &Shared, arguments: Arguments) -> Outcome {
    let to = std::path::absolute(&arguments.to).map_err(Failed::error)?;
    let copy = directory_beside(&to)?;
    let (client, request) = (shared.client(), FetchRequest { release: arguments.release });
    let (transfer, tree) = fetch(shared, &request, arguments.timeout).await?;
    let (release, path) =
        (transfer.release.parse().map_err(Failed::error)?, copy.path().to_owned());
    let mut copying = tokio::task::spawn_blocking(move || copy_release(release, &tree, &path));
    let copied = loop {
        match tokio::time::timeout(LOOK_EVERY * 25, &mut copying).await {
            Ok(copied) => break copied.map_err(Failed::error)?,
            // The node keeps the release only while somebody asks for it.
            Err(_) => _ = client.post::<Fetch>("/v1/transfers", &request).await,
        }
    };
    copied.map_err(|error| match error {
        StoreError::Rot { .. } => {
            Failed::error(format!("{error}. To repair the release: baton scrub"))
        }
        _ => Failed::error(error),
    })?;
    let moved = std::fs::rename(copy.path(), &to);
    moved.map_err(|error| {
        Failed::error(format!("cannot move the files to {}: {error}", to.display()))
    })?;
    let Transfer { release, service, version, .. } = transfer;
    let words =
        format!("{service} {} is in {}", version.as_deref().unwrap_or_default(), to.display());
    let result =
        json!({ "release": release, "service": service, "version": version, "directory": to });
    done(shared.output, result, &words);
    Ok(Exit::Done)
}

/// Returns a temporary directory that can take the place of `to`.
fn directory_beside(to: &Path) -> Result<tempfile::TempDir, Failed> {
    let is_free = !to.exists() || to.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    let Some(parent) = to.parent().filter(|_| is_free) else {
        return Err(Failed::refused(format!(
            "{} is not an empty directory: name a new one",
            to.display()
        )));
    };
    let made = std::fs::create_dir_all(parent);
    let made =
        made.and_then(|()| tempfile::Builder::new().prefix(".baton-get-").tempdir_in(parent));
    made.map_err(|error| Failed::error(format!("cannot write to {}: {error}", parent.display())))
}

/// Waits until the release is staged here. Returns its transfer and its directory.
async fn fetch(
    shared: &Shared,
    request: &FetchRequest,
    timeout: Duration,
) -> Result<(Transfer, PathBuf), Failed> {
    let mut view = TransferView::new(shared.output);
    loop {
        let Fetch { transfer, directory } = shared.client().post("/v1/transfers", request).await?;
        if let Some(directory) = directory {
            return Ok((transfer, directory));
        }
        view.show(&transfer);
        if view.idle() > timeout {
            let cause = transfer
                .trouble
                .unwrap_or_else(|| "no neighbor of this server offers it".to_owned());
            let message = format!(
                "{} does not arrive: {cause}. To see which servers have it: baton releases",
                request.release
            );
            return Err(Failed { message, exit: Exit::TimedOut });
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
