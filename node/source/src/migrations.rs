//! Directory of migrations that no command of a release applies.

use std::path::Path;

use crate::project::Project;

/// Usual places. Flyway and Liquibase have others, and run when the application starts.
const PLACES: &str = "migrations db/migrate */migrations */*/migrations drizzle alembic/versions";

/// Words of a command that migrates a database.
const COMMANDS: [&str; 5] = ["migrat", "db:prepare", "db upgrade", "upgrade head", "db push"];

/// Returns the first directory of a project that has migrations.
pub fn directory(project: &Path) -> Option<String> {
    let project = Project::alone(project);
    let has_any = |place: &String| {
        project.find(&format!("{place}/*")).iter().any(|file| !file.contains("/__"))
    };
    project.find(PLACES).into_iter().find(has_any)
}

/// Returns whether a command or a script says that it migrates a database.
pub fn are_run_by(command: &str) -> bool {
    COMMANDS.iter().any(|words| command.contains(words))
}

/// Returns the remark on such a directory.
pub fn remark(directory: &str) -> String {
    format!(
        "no task applies the migrations in {directory}. Unless the service does that when it starts, add a [[task]] to baton.toml"
    )
}
