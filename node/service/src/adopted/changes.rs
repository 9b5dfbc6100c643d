//! Warnings about files that were changed by hand in an adopted service's directory, for example by
//! `git pull`.

use std::collections::BTreeSet;
use std::path::Path;

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;

use super::AdoptionRecord;
use super::files::FileDifference;
use baton_files::paths::DEFAULT_CONFIG;
use baton_files::paths::current_link;
use baton_host::config::Config;

/// Returns a message that lists the group's changed files on this server, together with
/// `consequence`. `None` if nothing changed.
pub fn describe(config: &Config, group: &GroupName, consequence: &str) -> Option<String> {
    let (_, unit) = config.adopted_units().find(|(name, _)| *name == group)?;
    let changed_paths =
        AdoptionRecord::changed_files(&config.run_dir.join(group.as_str()), unit).ok()?;
    let files =
        format_differences(&changed_paths.into_iter().map(FileDifference::Changed).collect_set());
    let directory = unit.directory.display();
    (!files.is_empty()).then(|| {
        format!("files in {directory} have changed since the adoption. {consequence}:\n{files}")
    })
}

/// Loads this machine's configuration. `None` unless it belongs to the node that uses `data_dir`.
pub fn local_config(data_dir: &Path) -> Option<Config> {
    let config =
        Config::load(Some(Path::new(DEFAULT_CONFIG)), |key| std::env::var(key).ok(), |_| None);
    config.ok().filter(|it| it.data_dir == data_dir)
}

/// Whether the service on this server runs from a release instead of its own directory.
fn is_deployed(config: &Config, group: &GroupName) -> bool {
    current_link(&config.data_dir, group).exists()
}

/// Returns the reason to block the first deployment after an adoption: a rollback would restore
/// files older than the ones in use.
pub fn first_deploy_blocker(data_dir: &Path, group: &GroupName, source: &str) -> Option<String> {
    let config = local_config(data_dir).filter(|config| !is_deployed(config, group))?;
    let directory = &config.groups.get(group)?.unit.directory;
    if Path::new(source).canonicalize().is_ok_and(|source| source == *directory) {
        return None;
    }
    let description =
        describe(&config, group, "A rollback would return to the files of that time")?;
    Some(format!(
        "{description}\nTo keep the present files as a release first: {}. Releases that were seeded earlier then need a new version\nTo give them up: {}",
        suggest(Fix::deploy(directory.display(), group).option("--version", "NAME")),
        suggest(Fix::restart(group))
    ))
}

/// Returns warnings about changed files that the service cannot see, because it runs from a
/// release. `only_group` limits the check to one group.
pub fn hidden_change_warnings(data_dir: &Path, only_group: Option<&GroupName>) -> Vec<String> {
    let Some(config) = local_config(data_dir) else { return Vec::new() };
    let groups = config.groups.keys().filter(|group| {
        only_group.is_none_or(|only_group| only_group == *group) && is_deployed(&config, group)
    });
    let consequence =
        "They stay there, but the service sees only its release, which baton deploy changes";
    groups
        .filter_map(|group| describe(&config, group, consequence))
        .map(|it| format!("warning: {it}"))
        .collect()
}

/// Number of differences that are listed by name. The rest are only counted.
const LISTED_MAX: usize = 10;

/// Formats one difference per line.
pub fn format_differences(differences: &BTreeSet<FileDifference>) -> String {
    let line = |difference: &FileDifference| match difference {
        FileDifference::Changed(path) => format!("  differs      {}", path.display()),
        FileDifference::Added(path) => format!("  only here    {}", path.display()),
        FileDifference::Missing(path) => format!("  missing here {}", path.display()),
    };
    let mut lines: Vec<_> = differences.iter().take(LISTED_MAX).map(line).collect();
    if differences.len() > LISTED_MAX {
        lines.push(format!("  and {} more", differences.len() - LISTED_MAX));
    }
    lines.join("\n")
}
