//! The checks that need the files of a source. They run before a release is made of them, and return
//! problems like the daemon's checks.
//!
//! - `script`: whether the scripts exist that the release's commands start.
//! - `omissions`: files that the service would not see. `exposure`: files that a site would publish.
//! - [`django`], `astro`: settings of a framework that do not fit the group.
//! - [`migrations`]: a database that no task migrates.

mod astro;
pub(crate) mod django;
mod exposure;
pub(crate) mod migrations;
mod omissions;
mod script;

use std::path::{Path, PathBuf};

use baton_api::problem::{Problem, ProblemKind};
use baton_api::requirements::{Necessity, ReleaseRequirements};
use baton_api::view::RolloutPlan;
use baton_base::id::GroupName;
use baton_files::paths::current_link;
use baton_host::config::GroupConfig;
use baton_host::site::SiteKind;
use baton_service::directory::persist;
use baton_service::requirements::missing::RequirementsReport;
use baton_source::composer::PhpRequirements;
use baton_source::contents::DirectoryScan;
use baton_source::definition;

/// What the checks know besides the files.
pub(crate) struct TargetFacts {
    pub plan: RolloutPlan,
    pub group: GroupName,
    /// `None` unless this machine runs the group.
    pub config: Option<GroupConfig>,
    pub data_dir: PathBuf,
    /// Whether this machine is outside the mesh, and reaches it by `--remote`.
    pub is_remote: bool,
}

impl TargetFacts {
    fn local_group(&self) -> Option<LocalGroup<'_>> {
        let Self { plan, group, config, data_dir, .. } = self;
        Some(LocalGroup { name: group, config: config.as_ref()?, data_dir, plan })
    }
}

/// A group that this server runs, and the plan for it.
struct LocalGroup<'a> {
    name: &'a GroupName,
    config: &'a GroupConfig,
    data_dir: &'a Path,
    plan: &'a RolloutPlan,
}

/// Checks a source before its build.
pub(crate) async fn of_sources(facts: &TargetFacts, sources: &Path) -> Vec<Problem> {
    let mut problems = Vec::from_iter(astro::check(&facts.plan, sources));
    if facts.config.as_ref().is_some_and(|config| config.site == Some(SiteKind::Php)) {
        problems.extend(wrong_php(sources).await);
    }
    problems
}

/// Checks finished files, or as much as it can of sources that `will_build`. Does blocking I/O.
pub(crate) fn of_files(
    facts: &TargetFacts,
    (files, contents): (&Path, &DirectoryScan),
    will_build: bool,
) -> Vec<Problem> {
    let group = facts.local_group();
    let mut problems = omissions::of_definition(&facts.plan, files, will_build);
    // Only a server knows which files it has beside the release.
    if !will_build && !facts.is_remote {
        problems.extend(missing_script(group.as_ref(), files));
    }
    if let Some(group) = &group {
        problems.extend(omissions::hidden_files(group, &contents.files));
        if !will_build {
            problems.extend(omissions::dropped_files(group, files, &contents.files));
            problems.extend(exposure::check(group, files, &contents.files));
        }
    }
    problems
}

/// Composer's loader refuses each request on a PHP that `composer.json` does not allow.
async fn wrong_php(sources: &Path) -> Option<Problem> {
    let platform = PhpRequirements::read(sources);
    let range = platform.php.as_ref()?;
    let requirements = ReleaseRequirements {
        programs: [("php".to_owned(), Necessity::Likely)].into(),
        ..ReleaseRequirements::default()
    };
    let version =
        RequirementsReport::check("the release", &requirements).await.versions.remove("php")?;
    (!platform.accepts(&version)).then(|| {
        ProblemKind::Requirements.blocker(format!(
            "composer.json needs PHP {range}, and this server has {version}. Install a fitting PHP-FPM on the servers"
        ))
    })
}

fn missing_script(group: Option<&LocalGroup<'_>>, files: &Path) -> Option<Problem> {
    let spec = definition::spec_of(files).filter(|spec| spec.container.is_none())?;
    // A file is on the server if it is persisted, or lies in the service's directory without
    // belonging to the current release.
    let is_on_server = |path: &Path| {
        group.is_some_and(|LocalGroup { name, config, data_dir, .. }| {
            persist::paths(&config.unit).iter().any(|kept| path.starts_with(kept))
                || (config.unit.directory.join(path).exists()
                    && !current_link(data_dir, name).join(path).exists())
        })
    };
    script::check(&spec, files, is_on_server).err().map(|text| ProblemKind::Source.blocker(text))
}
