//! Files of a directory that its service will not see: those that `exclude` leaves out, and those that `persist` covers.

use std::path::Path;

use baton_protocol::artifact::service::Probe;
use baton_protocol::id::GroupName;

use crate::caller::Caller;
use crate::service::adopted::changes::config_here;
use crate::service::directory::persist;
use crate::source::contents::{Contents, named};
use crate::source::definition;

/// Names these files, and a probe that is missing. `persist` is a setting of each server, so only that of this machine is known.
pub(super) fn tell(caller: &Caller, group: &GroupName, directory: &Path) {
    let contents = Contents::of(directory);
    contents.left_out().into_iter().for_each(|line| caller.tell(|| line));
    if definition::spec_of(directory)
        .is_some_and(|spec| matches!(spec.ready.probe, Probe::Nothing(())))
    {
        caller.console.warn(
            "warning: baton.toml has [files] and no [ready], so a broken release reaches every server, and counts as done. Name a page \
             of the site under [ready]: baton config example baton.toml",
        );
    }
    let Some(settings) = config_here(&caller.data_dir).and_then(|mut it| it.groups.remove(group))
    else {
        return;
    };
    let hidden = persist::hidden(&settings.unit, contents.files.into_iter());
    if !hidden.is_empty() {
        caller.console.warn(&format!(
            "warning: `persist` in node.toml hides these files of the release, which this server lacks: {}. Copy them below {} on \
             each server, or move them in your sources",
            named(&hidden),
            settings.unit.directory.display()
        ));
    }
}
