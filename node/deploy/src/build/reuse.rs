//! Reuses the files of an earlier build, if the new release changes only parts of `baton.toml` that
//! do not affect the build.

use std::collections::BTreeMap;

use baton_release::build::EarlierBuild;
use baton_spec::service::{self, ServiceFile};

use super::sources::SourcesHash;
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_files::file::replace;
use baton_files::runnable::{SERVICE_FILE, read_service_file};
use baton_host::store::link_release;
use baton_source::definition::release_tree_path;
use baton_source::{CheckoutDir, temporary_directory};

/// Copies the newest of `builds` that was made from the same `sources`, and gives the copy the new
/// `baton.toml`. Returns the copy and its runtimes.
///
/// Returns `None` if this server has no such release. Also returns `None` if `baton.toml` is
/// unchanged too, because the user has then asked for a rebuild.
pub(super) async fn copy_matching_build(
    context: &ClientContext,
    builds: impl Iterator<Item = &EarlierBuild>,
    sources: SourcesHash,
    (definition_text, file): (&str, &ServiceFile),
) -> Result<Option<(CheckoutDir, BTreeMap<String, String>)>, CommandError> {
    let build_inputs = |file: &ServiceFile| {
        (
            file.build.as_ref().map(|build| build.recipe.clone()),
            file.exclude.clone(),
            file.runtime.tools.clone(),
            file.ships_runtime(),
        )
    };
    // Only builds that had the same values for the build variables qualify.
    let builds = Vec::from_iter(builds.filter(|it| it.other_values.is_empty()));
    let releases = context.client.releases().await?;
    let matching_builds = builds.into_iter().filter_map(|earlier_build| {
        let local_release = releases
            .iter()
            .find(|release| release.staged_here && release.id == earlier_build.id.to_string())?;
        let tree = release_tree_path(&context.data_dir, local_release);
        let earlier_text = read_service_file(&tree).ok()??;
        // The hash also proves that the build has left its `baton.toml` as it was.
        let is_match = earlier_build.sources == Some(sources.with_definition(&earlier_text))
            && service::parse(&earlier_text)
                .is_ok_and(|it| build_inputs(&it) == build_inputs(file));
        is_match.then_some((earlier_build, tree, &local_release.runtimes, earlier_text))
    });
    let newest_match = matching_builds
        .max_by_key(|(it, ..)| it.sequence)
        .filter(|(.., earlier_text)| earlier_text != definition_text);
    let Some((EarlierBuild { id, service, version, .. }, tree, runtimes, _)) = newest_match else {
        return Ok(None);
    };
    let temp_dir = temporary_directory()?;
    if let Err(error) = link_release(*id, &tree, temp_dir.path()) {
        context.print_progress(|| {
            format!("the files of release {service} {version} cannot be used again: {error}")
        });
        return Ok(None);
    }
    let path = temp_dir.path().join(SERVICE_FILE);
    // Remove the old file first, because it may be a link.
    std::fs::remove_file(&path)
        .and_then(|()| replace(&path, definition_text))
        .map_err(CommandError::error)?;
    context.print_progress(|| {
        format!("only baton.toml differs from release {service} {version}, so nothing is built")
    });
    Ok(Some((temp_dir, runtimes.clone())))
}
