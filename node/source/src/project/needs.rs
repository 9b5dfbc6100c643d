//! Needs that follow from the manifests and the directories of a project, whatever its framework is.

use super::dependencies::Dependencies;
use super::files::Project;
use super::knowledge::Kind;
use super::proposal::Proposal;
use crate::composer::Platform;
use crate::migrations;

/// Releases of Debian, each with its PHP.
const DEBIAN_PHP: [(&str, &str); 2] = [("12", "8.2"), ("13", "8.4")];

impl Proposal {
    /// Warns of a SQLite driver, unless the database is known and kept.
    pub(super) fn warn_of_sqlite(&mut self, project: &Project) {
        let dependencies = Dependencies::of(project);
        let is_static = self.is_static();
        let Some(driver) =
            dependencies.sqlite_driver().filter(|_| !self.all.each_server && !is_static)
        else {
            return;
        };
        let remedy = match self.kind() {
            Kind::Image => {
                "Each start of a container loses its files, so put the database into a volume, or into a directory of --persist"
            }
            _ if !self.all.persist.is_empty() => {
                "A release is read-only, so the database must lie in a path of --persist"
            }
            Kind::Process | Kind::Files => {
                "A release is read-only, so add the database or its directory to --persist"
            }
        };
        let has_choice = dependencies.has_server_driver();
        self.all.keeps_files |= !has_choice;
        let condition = if has_choice { ", if it is used in production" } else { "" };
        self.all
            .warns
            .insert(0, format!("the project has a SQLite driver, {driver}. {remedy}{condition}"));
    }

    /// Adds the extensions of PHP to the packages, and names its version.
    pub(super) fn require_php(&mut self, project: &Project) {
        if self.kind() != Kind::Files || self.all.user.is_none() {
            return;
        }
        let platform = Platform::of(&project.0);
        self.all.packages.extend(platform.packages.iter().cloned());
        let Some(range) = &platform.php else { return };
        self.parts.push(format!("PHP {range} (composer.json)"));
        let unfit = DEBIAN_PHP.iter().filter(|(_, php)| !platform.accepts(php));
        let unfit = Vec::from_iter(unfit.map(|(debian, php)| format!("Debian {debian} has {php}")));
        self.all.warns.extend((!unfit.is_empty()).then(|| {
            format!("composer.json needs PHP {range}, and {}. On such a server, install a fitting PHP-FPM before you create the group", unfit.join(", and "))
        }));
    }

    /// Names the migrations that no command applies.
    pub(super) fn warn_of_migrations(&mut self, project: &Project) {
        let is_static = self.is_static();
        let is_done = !self.all.tasks.is_empty()
            || self.all.run.as_deref().is_some_and(migrations::are_run_by);
        let directory = migrations::directory(&project.0).filter(|_| !is_static && !is_done);
        self.all.warns.extend(directory.as_deref().map(migrations::remark));
    }
}
