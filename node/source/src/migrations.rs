//! Detects database migrations in a project, so that baton can warn when no command of the release
//! applies them.

use std::path::Path;

use crate::project::Project;

/// Flyway and Liquibase use other directories. They are left out, because they run when the
/// application starts.
const MIGRATION_DIRS: &str =
    "migrations db/migrate */migrations */*/migrations drizzle alembic/versions";

/// Substrings that mark a command as a database migration.
const COMMAND_KEYWORDS: [&str; 5] =
    ["migrat", "db:prepare", "db upgrade", "upgrade head", "db push"];

/// Returns the first directory of a project that has migrations.
pub fn find_directory(project: &Path) -> Option<String> {
    let project = Project::standalone(project);
    // Names such as `__init__.py` and `__pycache__` are not migrations.
    let has_migrations =
        |path: &String| project.find(&format!("{path}/*")).iter().any(|file| !file.contains("/__"));
    project.find(MIGRATION_DIRS).into_iter().find(has_migrations)
}

/// Guesses from its text whether a command or script migrates a database.
pub fn is_migration_command(command: &str) -> bool {
    COMMAND_KEYWORDS.iter().any(|keyword| command.contains(keyword))
}

/// Returns the warning for a directory of migrations that no task applies.
pub fn warning(directory: &str) -> String {
    format!(
        "no task applies the migrations in {directory}. Unless the service does that when it starts, add a [[task]] to baton.toml"
    )
}
