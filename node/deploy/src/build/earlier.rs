//! Files of an earlier build, for a release that differs from it only in the parts of `baton.toml` that no build depends on.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use baton_release::build::EarlierBuild;
use baton_spec::service::{self, ServiceFile};

use super::sources::Sources;
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_files::file::replace;
use baton_files::runnable::{SERVICE_FILE, read_service_file};
use baton_host::store::copy_release;
use baton_source::definition::files_of;
use baton_source::{Temporary, temporary_directory};

/// Returns a copy of the newest of these releases that was built from the same `sources`, with the new `baton.toml`, and its runtimes. Returns `None` if
/// this server has no such release, or if `baton.toml` is unchanged too: then a person has asked for another build.
pub(super) async fn copy(
    caller: &Caller,
    builds: impl Iterator<Item = &EarlierBuild>,
    sources: Sources,
    (text, file): (&str, &ServiceFile),
) -> Result<Option<(Temporary, BTreeMap<String, String>)>, Failed> {
    let inputs = |it: &ServiceFile| {
        (
            it.build.as_ref().map(|it| it.recipe.clone()),
            it.exclude.clone(),
            it.runtime.tools.clone(),
            it.ships_runtime(),
        )
    };
    let builds = Vec::from_iter(builds.filter(|it| it.other_values.is_empty()));
    let releases = caller.client.releases().await?;
    let alike = builds.into_iter().filter_map(|earlier| {
        let staged =
            releases.iter().find(|it| it.staged_here && it.id == earlier.id.to_string())?;
        let tree = files_of(&caller.data_dir, staged);
        let theirs = read_service_file(&tree).ok()??;
        // The hash also proves that the build has left its `baton.toml` as it was.
        let is_alike = earlier.sources == Some(sources.with(&theirs))
            && service::parse(&theirs).is_ok_and(|it| inputs(&it) == inputs(file));
        is_alike.then_some((earlier, tree, &staged.runtimes, theirs))
    });
    let newest = alike.max_by_key(|(it, ..)| it.sequence).filter(|(.., theirs)| theirs != text);
    let Some((EarlierBuild { id, service, version, .. }, tree, runtimes, _)) = newest else {
        return Ok(None);
    };
    let place = temporary_directory()?;
    if let Err(error) = copy_release(*id, &tree, place.path(), &AtomicBool::new(false)) {
        caller.tell(|| {
            format!("the files of release {service} {version} cannot be used again: {error}")
        });
        return Ok(None);
    }
    let path = place.path().join(SERVICE_FILE);
    // It may be a link.
    std::fs::remove_file(&path).and_then(|()| replace(&path, text)).map_err(Failed::error)?;
    caller.tell(|| {
        format!("only baton.toml differs from release {service} {version}, so nothing is built")
    });
    Ok(Some((place, runtimes.clone())))
}
