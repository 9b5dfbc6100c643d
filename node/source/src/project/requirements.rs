//! Checks that apply to every framework, based on the project's manifests and directories: PHP
//! requirements and migrations.

use super::catalog::ProposalKind;
use super::files::Project;
use super::proposal::ServiceProposal;
use crate::composer::PhpRequirements;
use crate::migrations::{self, MigrationEvidence};

/// Debian releases, each with the PHP version that it ships.
const DEBIAN_PHP: [(&str, &str); 2] = [("12", "8.2"), ("13", "8.4")];

impl ServiceProposal {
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
        let evidence = MigrationEvidence::find(&project.directory)
            .filter(|_| !is_static && !applies_migrations);
        self.merged.warns.extend(evidence.map(|it| it.warning()));
    }
}
