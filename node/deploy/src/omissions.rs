//! Warnings about files that the service will not see:
//!
//! - files that `exclude` leaves out of the release
//! - files of the release that `persist` hides
//! - files of a running site that are missing from its first release

use std::path::{Path, PathBuf};

use baton_api::view::RolloutPlan;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_spec::runtime;
use baton_spec::service::{ReadinessProbe, ServiceFile};

use baton_api::context::ClientContext;
use baton_api::text;
use baton_files::paths::current_link;
use baton_files::runnable::load_service_file;
use baton_host::config::UnitConfig;
use baton_service::adopted::changes::local_config;
use baton_service::directory::{GroupDirectory, persist};
use baton_source::contents::{DirectoryScan, summarize_paths};
use baton_source::definition;

/// Warns of omitted files, and of a missing readiness probe. Each server has its own `persist`
/// setting, so only the local one is checked.
pub(super) fn warn_omitted(
    context: &ClientContext,
    group: &GroupName,
    directory: &Path,
    will_build: bool,
) {
    let contents = DirectoryScan::new(directory);
    contents.exclusion_summary().into_iter().for_each(|line| context.print_progress(|| line));
    let spec = definition::spec_of(directory);
    let lacks_runtime =
        |file: ServiceFile| file.ships_runtime() && !directory.join(runtime::DIRECTORY).is_dir();
    if !will_build && load_service_file(directory).is_ok_and(lacks_runtime) {
        context.console.warn(
            "warning: [runtime] takes effect only in a build, so these files run with the programs that each server has. To let a server build them, add --build",
        );
    }
    let Some(settings) = local_config(&context.data_dir).and_then(|mut it| it.groups.remove(group))
    else {
        return;
    };
    if let Some(kind) = settings.site.filter(|_| !will_build) {
        super::exposure::warn_exposed(context, group, kind, directory, &contents.files);
    }
    let is_first_release =
        !current_link(&context.data_dir, group).exists() && !settings.unit.is_adopted();
    if let Some(spec) =
        spec.filter(|spec| spec.container.is_none() && (spec.is_files_only || is_first_release))
    {
        warn_dropped(context, &settings.unit, &contents.files, spec.is_files_only);
    }
    let hidden_files = persist::hidden_files(&settings.unit, contents.files.into_iter());
    if !hidden_files.is_empty() {
        context.console.warn(&format!(
            "warning: `persist` hides these files of the release, which this server lacks: {}. {}",
            summarize_paths(&hidden_files),
            persist::unhide_hint(group, &settings, &hidden_files)
        ));
    }
}

/// Warns of a release of files that neither a probe nor a command of the servers checks.
pub(super) fn warn_unchecked(context: &ClientContext, plan: &RolloutPlan, directory: &Path) {
    let spec = definition::spec_of(directory).filter(|_| !plan.activates);
    if spec.is_some_and(|spec| matches!(spec.ready.probe, ReadinessProbe::Nothing(()))) {
        context.console.warn(
            "warning: baton.toml has [files] and no [ready], so a broken release reaches every server, and counts as done, unless a balancer sees its errors. Name a page \
             of the site under [ready]: baton config example baton.toml",
        );
    }
}

/// Warns of files of a running site that would no longer be served. A release of files replaces the
/// entire directory (`replaces_whole_directory`). Any other release replaces only its own top-level
/// entries.
fn warn_dropped(
    context: &ClientContext,
    unit: &UnitConfig,
    release_files: &[PathBuf],
    replaces_whole_directory: bool,
) {
    let directory = GroupDirectory::new(&unit.directory, &unit.persist);
    // Only the first release replaces files that baton does not manage.
    if directory.current_release().is_some() {
        return;
    }
    let (persisted_paths, top_level_names) = (
        persist::paths(unit),
        release_files.iter().filter_map(|it| it.iter().next()).collect_set(),
    );
    let release_file_set = release_files.collect_set();
    let mut dropped_files = DirectoryScan::ignoring_exclusions(&unit.directory).files;
    dropped_files.retain(|path| {
        let is_replaced = replaces_whole_directory
            || path
                .iter()
                .next()
                .is_some_and(|first_component| top_level_names.contains(first_component));
        is_replaced
            && !release_file_set.contains(path)
            && !persisted_paths.iter().any(|it| path.starts_with(it))
    });
    if !dropped_files.is_empty() {
        context.console.warn(&format!(
            "warning: these files in {} are not in the release, and will no longer be served: {}. baton keeps them in {}. To go on \
             serving uploads and the like, first add their directory to `persist` in node.toml on each server",
            unit.directory.display(),
            text::list_paths(&dropped_files),
            directory.user_data_path().display()
        ));
    }
}
