//! Files that somebody has changed in the directory of an adopted service, for example with `git pull`.

use std::path::Path;

use baton_node::adoption::OwnFiles;
use baton_node::adoption::files::Difference;
use baton_node::config::Config;
use baton_protocol::id::GroupName;

use super::{in_words, load};
use crate::commands::deploy::tell;
use crate::commands::node::DEFAULT_CONFIG;
use crate::context::Shared;

/// Names the changed files of a group on this server, if there are any, and what becomes of them.
pub fn describe(config: &Config, group: &GroupName, consequence: &str) -> Option<String> {
    let (_, unit) = config.adopted().find(|(name, _)| *name == group)?;
    let changed = OwnFiles::changed(&config.run_dir.join(group.as_str()), unit).ok()?;
    let files = in_words(&changed.into_iter().map(Difference::Changed).collect());
    let directory = unit.directory.display();
    (!files.is_empty()).then(|| {
        format!(
            "warning: files in {directory} have changed since the adoption. {consequence}:\n{files}"
        )
    })
}

/// Warns of changed files on this server that a release would hide from the service.
pub fn warn_before_deploy(shared: &Shared, group: &GroupName) {
    let config = load(Path::new(DEFAULT_CONFIG)).ok().filter(|it| it.data_dir == shared.data_dir);
    let consequence = "They stay there, but the service sees only its release";
    if let Some(warning) = config.and_then(|config| describe(&config, group, consequence)) {
        tell(shared, || warning);
    }
}
