//! Checks that apply to every framework, based on the project's manifests and directories: SQLite,
//! PHP requirements and migrations.

use super::catalog::ProposalKind;
use super::dependencies::Dependencies;
use super::files::Project;
use super::proposal::ServiceProposal;
use crate::composer::PhpRequirements;
use crate::migrations;

/// Debian releases, each with the PHP version that it ships.
const DEBIAN_PHP: [(&str, &str); 2] = [("12", "8.2"), ("13", "8.4")];

impl ServiceProposal {
    /// Warns about a SQLite driver, unless the database file is known and persisted.
    pub(super) fn warn_of_sqlite(&mut self, project: &Project) {
        let dependencies = Dependencies::read(project);
        let is_static = self.is_static();
        let Some(driver) =
            dependencies.sqlite_driver().filter(|_| !self.merged.each_server && !is_static)
        else {
            return;
        };
        let remedy = match self.kind() {
            ProposalKind::Image => {
                "Each start of a container loses its files, so put the database into a volume, or into a directory of --persist"
            }
            _ if !self.merged.persist.is_empty() => {
                "A release is read-only, so the database must lie in a path of --persist"
            }
            ProposalKind::Process | ProposalKind::Files => {
                "A release is read-only, so add the database or its directory to --persist"
            }
        };
        let has_server_driver = dependencies.has_server_driver();
        self.merged.stores_data_in_files |= !has_server_driver;
        let condition = if has_server_driver { ", if it is used in production" } else { "" };
        self.merged
            .warns
            .insert(0, format!("the project has a SQLite driver, {driver}. {remedy}{condition}"));
    }

    /// Adds the packages for the required PHP extensions, and warns if Debian's PHP version does
    /// not match.
    pub(super) fn require_php(&mut self, project: &Project) {
        // Only for a PHP site, which is a release of files with a `user`.
        if self.kind() != ProposalKind::Files || self.merged.user.is_none() {
            return;
        }
        let requirements = PhpRequirements::read(&project.directory);
        self.merged.packages.extend(requirements.packages.iter().cloned());
        let Some(range) = &requirements.php else { return };
        self.features.push(format!("PHP {range} (composer.json)"));
        let mismatches = DEBIAN_PHP.iter().filter(|(_, php)| !requirements.accepts(php));
        let mismatches =
            Vec::from_iter(mismatches.map(|(debian, php)| format!("Debian {debian} has {php}")));
        self.merged.warns.extend((!mismatches.is_empty()).then(|| {
            format!("composer.json needs PHP {range}, and {}. On such a server, install a fitting PHP-FPM before you create the group", mismatches.join(", and "))
        }));
    }

    /// Warns about migrations that no command applies.
    pub(super) fn warn_of_migrations(&mut self, project: &Project) {
        let is_static = self.is_static();
        let applies_migrations = !self.merged.tasks.is_empty()
            || self.merged.run.as_deref().is_some_and(migrations::is_migration_command);
        let directory = migrations::find_directory(&project.directory)
            .filter(|_| !is_static && !applies_migrations);
        self.merged.warns.extend(directory.as_deref().map(migrations::warning));
    }
}
