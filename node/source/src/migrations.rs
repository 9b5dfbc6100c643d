//! Detects that a project has database migrations, so that baton can say when no command of the
//! release applies them.

use std::path::Path;

use crate::project::Project;

/// Packages that apply migrations, each with its usual command.
const TOOLS: [(&str, &str); 14] = [
    ("flask-migrate", "flask db upgrade"),
    ("alembic", "alembic upgrade head"),
    ("aerich", "aerich upgrade"),
    ("yoyo-migrations", "yoyo apply --batch"),
    ("drizzle-kit", "npx drizzle-kit migrate"),
    ("prisma", "npx prisma migrate deploy"),
    ("knex", "npx knex migrate:latest"),
    ("sequelize-cli", "npx sequelize-cli db:migrate"),
    ("typeorm", "npx typeorm migration:run"),
    ("node-pg-migrate", "npx node-pg-migrate up"),
    ("@mikro-orm/migrations", "npx mikro-orm migration:up"),
    ("doctrine/doctrine-migrations-bundle", "php bin/console doctrine:migrations:migrate -n"),
    ("robmorgan/phinx", "vendor/bin/phinx migrate"),
    ("diesel_migrations", "diesel migration run"),
];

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

/// What shows that a project has migrations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MigrationEvidence {
    /// A package among the dependencies, with the workspace member that declares it.
    Tool {
        name: &'static str,
        command: &'static str,
        member: Option<String>,
    },
    Directory(String),
}

impl MigrationEvidence {
    pub fn find(directory: &Path) -> Option<Self> {
        let tools = Project::standalone(directory).dependencies_by_member().into_iter().filter_map(
            |(member, names)| {
                let (name, command) = TOOLS.into_iter().find(|(name, _)| names.contains(*name))?;
                Some(Self::Tool { name, command, member })
            },
        );
        tools.into_iter().next().or_else(|| find_directory(directory).map(Self::Directory))
    }

    /// Returns the message for a release that has no task.
    pub fn warning(&self) -> String {
        let (finding, example) = match self {
            Self::Tool { name, command, member } => {
                let place = member.as_ref().map(|it| format!(" in {it}")).unwrap_or_default();
                (
                    format!("no task runs the migration tool {name}{place}"),
                    format!(
                        ", such as `{command}`{place}, and commit the migrations that the tool generates"
                    ),
                )
            }
            Self::Directory(path) => {
                (format!("no task applies the migrations in {path}"), String::new())
            }
        };
        format!(
            "{finding}. Add a [[task]] to baton.toml{example}. If none is needed, write `migrations = false` at its top"
        )
    }
}
