//! Makes sure that somebody has thought of a database's migrations. Without its tables, a service
//! often passes its health check, and fails each login.

use std::path::Path;

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::view::RolloutPlan;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_files::paths::current_link;
use baton_files::runnable::load_service_file;
use baton_source::migrations::{self, MigrationEvidence};
use baton_spec::database::is_address_name;

/// Before a group's first release, asks whether to go on without a task. Later, warns only of new
/// migrations.
pub(crate) async fn check(
    context: &ClientContext,
    group: &GroupName,
    plan: &RolloutPlan,
    sources: &Path,
) -> Result<(), CommandError> {
    let Ok(file) = load_service_file(sources) else { return Ok(()) };
    let Some(spec) = file.spec.filter(|_| !file.needs_no_migrations) else { return Ok(()) };
    let is_static = spec.is_files_only && !sources.join("composer.json").exists();
    if is_static
        || !spec.tasks.is_empty()
        || migrations::is_migration_command(&spec.run.command.join(" "))
    {
        return Ok(());
    }
    if plan.previous.is_some() {
        let directory = migrations::find_directory(sources);
        let directory = directory.filter(|it| {
            has_new_files(&current_link(&context.data_dir, group).join(it), &sources.join(it))
        });
        directory.into_iter().for_each(|it| warn(context, &MigrationEvidence::Directory(it)));
        return Ok(());
    }
    // A key from outside the mesh may not list the variables.
    let variables = context.client.variables(&group).await.unwrap_or_default();
    let address = variables.into_iter().map(|it| it.name).find(|name| is_address_name(name));
    let Some(evidence) =
        MigrationEvidence::find(sources).or(address.map(MigrationEvidence::Variable))
    else {
        return Ok(());
    };
    warn(context, &evidence);
    match context.console.confirm_despite_warning("Deploy without a migration?") {
        true => Ok(()),
        false => Err(CommandError::refused("nothing was deployed")),
    }
}

fn warn(context: &ClientContext, evidence: &MigrationEvidence) {
    context.console.warn(&format!("warning: {}", evidence.warning()));
}

fn has_new_files(deployed: &Path, sources: &Path) -> bool {
    let names = |directory: &Path| {
        Some(directory.read_dir().ok()?.flatten().map(|it| it.file_name()).collect_set())
    };
    names(deployed)
        .zip(names(sources))
        .is_some_and(|(deployed, sources)| !sources.is_subset(&deployed))
}
