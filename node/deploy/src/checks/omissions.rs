//! Finds what the service would not get: a runtime, a probe, files of the release that `persist`
//! hides, and files of a running site that its first release lacks.

use std::path::{Path, PathBuf};

use baton_api::problem::{Problem, ProblemKind};
use baton_api::text;
use baton_api::view::RolloutPlan;
use baton_base::collect::CollectTree as _;
use baton_files::paths::{current_link, is_transient};
use baton_files::runnable::load_service_file;
use baton_service::directory::{GroupDirectory, persist};
use baton_source::contents::{DirectoryScan, summarize_paths};
use baton_spec::runtime;
use baton_spec::service::ReadinessProbe;

use super::LocalGroup;

/// Neither finding shows that the release fails, so neither blocks.
pub(super) fn of_definition(
    plan: &RolloutPlan,
    directory: &Path,
    will_build: bool,
) -> Vec<Problem> {
    let Ok(file) = load_service_file(directory) else { return Vec::new() };
    let lacks_runtime =
        !will_build && file.ships_runtime() && !directory.join(runtime::DIRECTORY).is_dir();
    let lacks_probe = !plan.activates
        && file.spec.is_some_and(|spec| matches!(spec.ready.probe, ReadinessProbe::Nothing(())));
    let findings = [
        lacks_runtime.then_some(
            "[runtime] takes effect only in a build, so these files run with the programs that each server has. To let a server build them, add --build",
        ),
        lacks_probe.then_some(
            "baton.toml has [files] and no [ready], so only a balancer's errors can show that a release is broken. Name a page of the \
             site under [ready]: baton config example baton.toml",
        ),
    ];
    findings.into_iter().flatten().map(|text| ProblemKind::Setting.with_message(text)).collect()
}

/// Each server has its own `persist` setting, so only the local one is checked.
pub(super) fn hidden_files(group: &LocalGroup<'_>, release_files: &[PathBuf]) -> Option<Problem> {
    let (unit, is_placeholder) = (&group.config.unit, |path: &Path| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
    });
    let mut files = persist::hidden_files(unit, release_files.iter().cloned());
    // Files such as `.gitkeep` only make git keep a directory.
    files.retain(|path| !is_placeholder(path) && !is_transient(path));
    let kept_paths =
        unit.persist.iter().filter(|kept| files.iter().any(|file| file.starts_with(kept)));
    let topic = Vec::from_iter(kept_paths.map(|path| path.display().to_string())).join(",");
    let text = format!(
        "`persist` hides these files of the release, which this server lacks: {}. {}",
        summarize_paths(&files),
        persist::unhide_hint(group.name, group.config, &files)
    );
    let problem =
        (!files.is_empty()).then(|| ProblemKind::HiddenFiles.blocker(text).with_topic(topic))?;
    problem.unless_intended(group.plan.intentions(), "if the service does not need them")
}

/// A release of files replaces the entire directory. Any other release replaces only its own top-level
/// entries.
pub(super) fn dropped_files(
    group: &LocalGroup<'_>,
    release: &Path,
    release_files: &[PathBuf],
) -> Option<Problem> {
    let (unit, spec) = (&group.config.unit, load_service_file(release).ok()?.spec?);
    let is_first_release = !current_link(group.data_dir, group.name).exists() && !unit.is_adopted();
    let directory = GroupDirectory::new(&unit.directory, &unit.persist);
    // Only the first release replaces files that baton does not manage.
    if spec.container.is_some()
        || !(spec.is_files_only || is_first_release)
        || directory.current_release().is_some()
    {
        return None;
    }
    let top_level_names = release_files.iter().filter_map(|path| path.iter().next()).collect_set();
    let (kept_paths, release_files) = (persist::paths(unit), release_files.collect_set());
    let mut files = DirectoryScan::ignoring_exclusions(&unit.directory).files;
    files.retain(|path| {
        let is_replaced = spec.is_files_only
            || path.iter().next().is_some_and(|name| top_level_names.contains(name));
        is_replaced
            && !release_files.contains(path)
            && !is_transient(path)
            && !kept_paths.iter().any(|kept| path.starts_with(kept))
    });
    let text = format!(
        "these files in {} are not in the release, and would no longer be served: {}. baton would keep them in {}. To go on \
         serving uploads and the like, first add their directory to `persist` in node.toml on each server",
        unit.directory.display(),
        text::list_paths(&files),
        directory.user_data_path().display()
    );
    let problem = (!files.is_empty()).then(|| ProblemKind::DroppedFiles.blocker(text))?;
    problem
        .with_topic(unit.directory.display())
        .unless_intended(group.plan.intentions(), "if nobody needs them")
}
