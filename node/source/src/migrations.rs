//! Directory of migrations that no command of a release applies.

use std::path::Path;

use crate::project::Project;

/// Usual places. Flyway and Liquibase have others, and run when the application starts.
const MIGRATION_DIRS: &str =
    "migrations db/migrate */migrations */*/migrations drizzle alembic/versions";

/// Words of a command that migrates a database.
const COMMAND_KEYWORDS: [&str; 5] =
    ["migrat", "db:prepare", "db upgrade", "upgrade head", "db push"];

/// Returns the first directory of a project that has migrations.
pub fn find_directory(project: &Path) -> Option<String> {
    let project = Project::standalone(project);
    let has_any =
        |path: &String| project.find(&format!("{path}/*")).iter().any(|file| !file.contains("/__"));
    project.find(MIGRATION_DIRS).into_iter().find(has_any)
}

/// Returns whether a command or a script says that it migrates a database.
pub fn is_migration_command(command: &str) -> bool {
    COMMAND_KEYWORDS.iter().any(|keyword| command.contains(keyword))
}

/// Returns the remark on such a directory.
pub fn warning(directory: &str) -> String {
    format!(
        "no task applies the migrations in {directory}. Unless the service does that when it starts, add a [[task]] to baton.toml"
    )
}
