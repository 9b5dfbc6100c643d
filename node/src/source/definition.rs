//! Service definition of a directory that is to be deployed.

use std::path::{Path, PathBuf};

use baton_protocol::id::GroupName;

use crate::api::view::ReleaseView;
use crate::caller::Caller;
use crate::exit::Failed;
use crate::store::SERVICE_FILE;

/// Returns the directory with the files of a release that is staged on this node.
pub fn files_of(data_dir: &Path, release: &ReleaseView) -> PathBuf {
    data_dir.join("releases").join(&release.service).join(&release.id).join("tree")
}

/// Copies `baton.toml` from the present release of the group into a directory that has none, as after an adoption.
/// Returns the version of that release, if the file was copied.
pub async fn complete(
    caller: &Caller,
    group: &GroupName,
    directory: &Path,
) -> Result<Option<String>, Failed> {
    let missing = directory.join(SERVICE_FILE);
    // A link counts as a file. Its target may lie outside the directory, and this command runs as root.
    if missing.symlink_metadata().is_ok() {
        return Ok(None);
    }
    let status = caller.client.status().await?;
    let present = status.group(group);
    let Some((service, version)) =
        present.and_then(|it| Some((it.service.as_ref()?, it.version.as_ref()?)))
    else {
        return Ok(None);
    };
    let releases = caller.client.releases().await?;
    let release = releases
        .iter()
        .find(|it| it.staged_here && it.service == *service && it.version == *version);
    let Some(release) = release else { return Ok(None) };
    let source = files_of(&caller.data_dir, release).join(SERVICE_FILE);
    std::fs::copy(&source, &missing).map_err(|error| {
        Failed::refused(format!("{} cannot be written: {error}", missing.display()))
    })?;
    Ok(Some(version.clone()))
}
