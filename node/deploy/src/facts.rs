//! Collects the facts for the checks of a source, which neither ask the daemon nor print.

use baton_api::context::ClientContext;
use baton_api::view::RolloutPlan;
use baton_base::id::GroupName;
use baton_service::adopted::changes::local_config;
use baton_source::contents::DirectoryScan;

use crate::checks::TargetFacts;

pub(crate) fn collect(
    context: &ClientContext,
    group: &GroupName,
    plan: &RolloutPlan,
) -> TargetFacts {
    TargetFacts {
        plan: plan.clone(),
        group: group.clone(),
        config: local_config(&context.data_dir).and_then(|mut it| it.groups.remove(group)),
        data_dir: context.data_dir.clone(),
        is_remote: context.client.remote().is_some(),
    }
}

/// Prints the paths that `exclude` leaves out.
pub(crate) fn print_exclusions(context: &ClientContext, scan: &DirectoryScan) {
    scan.exclusion_summary().into_iter().for_each(|line| context.print_progress(|| line));
}
