//! Checks a release before it is distributed. A problem that is found here costs no restart.
//!
//! - `script` checks that the scripts which its commands start exist.
//! - [`django`] compares Django's settings with the group's.
//! - [`migrations`] asks about a database that no task migrates.

pub(crate) mod django;
pub(crate) mod migrations;
mod script;

use std::path::Path;

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::requirements::{Necessity, ReleaseRequirements};
use baton_base::id::GroupName;
use baton_files::paths::current_link;
use baton_service::adopted::changes::local_config;
use baton_service::directory::persist;
use baton_service::requirements::missing::RequirementsReport;
use baton_source::composer::PhpRequirements;
use baton_source::definition;

/// Warns of an unsuitable PHP version.
pub(crate) async fn check_sources(context: &ClientContext, group: &GroupName, sources: &Path) {
    let settings =
        local_config(&context.data_dir).and_then(|mut config| config.groups.remove(group));
    if settings.is_some_and(|config| config.site == Some(baton_host::site::SiteKind::Php)) {
        compare_php(context, sources).await;
    }
}

/// Warns if this server's PHP is not one that `composer.json` allows.
async fn compare_php(context: &ClientContext, sources: &Path) {
    let platform = PhpRequirements::read(sources);
    let Some(range) = &platform.php else { return };
    let requirements = ReleaseRequirements {
        programs: [("php".to_owned(), Necessity::Likely)].into(),
        ..ReleaseRequirements::default()
    };
    let installed_version =
        RequirementsReport::check("the release", &requirements).await.versions.remove("php");
    if let Some(version) = installed_version.filter(|version| !platform.accepts(version)) {
        context.console.warn(&format!(
            "warning: composer.json needs PHP {range}, and this server has {version}. Install a fitting PHP-FPM on the servers"
        ));
    }
}

/// Rejects finished files in which the script of a command is missing. Does blocking I/O.
pub(crate) fn check_files(
    context: &ClientContext,
    group: &GroupName,
    files: &Path,
) -> Result<(), CommandError> {
    let Some(spec) = definition::spec_of(files).filter(|spec| spec.container.is_none()) else {
        return Ok(());
    };
    let group_config =
        local_config(&context.data_dir).and_then(|mut config| config.groups.remove(group));
    let current_release = current_link(&context.data_dir, group);
    // A file is on the server if it is persisted, or lies in the service's directory without
    // belonging to the current release.
    let is_on_server = |path: &Path| {
        group_config.as_ref().map(|settings| &settings.unit).is_some_and(|unit| {
            persist::paths(unit).iter().any(|persisted_path| path.starts_with(persisted_path))
                || (unit.directory.join(path).exists() && !current_release.join(path).exists())
        })
    };
    script::check(&spec, files, is_on_server).map_err(CommandError::refused)
}
