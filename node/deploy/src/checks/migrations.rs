//! Makes sure that somebody has thought of a database's migrations. Without its tables, a service
//! often passes its health check, and fails each login.

use std::path::Path;

use baton_api::problem::{Problem, ProblemKind};
use baton_base::collect::CollectTree as _;
use baton_files::paths::current_link;
use baton_files::runnable::load_service_file;
use baton_source::migrations::{self, MigrationEvidence};

use super::TargetFacts;

/// Finds migrations without a task: any before a group's first release, and new ones later.
pub(crate) fn check(facts: &TargetFacts, sources: &Path) -> Option<Problem> {
    let file = load_service_file(sources).ok()?;
    let spec = file.spec.filter(|_| !file.needs_no_migrations)?;
    let is_static = spec.is_files_only && !sources.join("composer.json").exists();
    if is_static
        || !spec.tasks.is_empty()
        || migrations::is_migration_command(&spec.run.command.join(" "))
    {
        return None;
    }
    let deployed = current_link(&facts.data_dir, &facts.group);
    let evidence = match facts.plan.previous {
        None => MigrationEvidence::find(sources),
        Some(_) => migrations::find_directory(sources)
            .filter(|path| has_new_files(&deployed.join(path), &sources.join(path)))
            .map(MigrationEvidence::Directory),
    };
    Some(ProblemKind::Migration.blocker(evidence?.warning()))
}

fn has_new_files(deployed: &Path, sources: &Path) -> bool {
    let names = |directory: &Path| {
        Some(
            directory
                .read_dir()
                .ok()?
                .flatten()
                .map(|it| it.file_name())
                .filter(|name| name != "__pycache__")
                .collect_set(),
        )
    };
    names(deployed)
        .zip(names(sources))
        .is_some_and(|(deployed, sources)| !sources.is_subset(&deployed))
}
