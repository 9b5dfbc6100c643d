//! `baton group create`: defines a group in the mesh, so that the servers need no entry for it in
//! their `node.toml`.

use baton_api::exit::{CommandResult, Exit};
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::GroupView;
use baton_base::id::GroupName;
use serde_json::json;

use super::change::{ApprovalOptions, ChangeSource, GroupChange};
use super::options::DocumentOptions;
use super::submit::AppliedChange;
use crate::options::global::GlobalOptions;
use crate::provision::settings::{fetch_group, warn_of_effects};
use crate::terminal::output::print_done;

/// Define a group for all its servers at once. Repeat the command to add to it.
///
/// A plain process needs nothing on its servers. For a --kind, a --directory, --behind, and for the balancers of a --domain, the command logs in to them,
/// shows what it will install and write, and asks once. A value in a server's node.toml overrides that of the group.
///
/// Examples:
///
///   baton group create web --servers web1,web2 --port 8000 --balancer lb1 --domain shop.example
///
///   baton group create web --servers web1,web2 --port 8000 --behind 10.0.0.0/24
///
///   baton group create wiki --kind php --servers web1,web2 --port 8001 --persist data --balancer lb1
///
///   baton group create models --servers gpu1,gpu2 --directory /srv/model --activate 'systemctl reload infer'
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Name of the group.
    group: GroupName,
    #[command(flatten)]
    options: DocumentOptions,
    #[command(flatten, next_help_heading = "Consent")]
    approval: ApprovalOptions,
}

pub async fn run(
    globals: &GlobalOptions,
    Arguments { group, options, approval }: Arguments,
) -> CommandResult {
    let change = GroupChange::new(group, ChangeSource::Create, options, approval);
    change.run(globals, async |change, applied| report(globals, change, applied).await).await
}

async fn report(
    globals: &GlobalOptions,
    GroupChange { group, options, .. }: &GroupChange,
    AppliedChange { previous_settings: settings_before, mut lines, .. }: AppliedChange,
) -> CommandResult {
    let (view, ()) = tokio::join!(fetch_group(globals, group), warn_of_effects(globals, group));
    let view = view?;
    lines.extend(next_step(&view, !options.persist.is_empty()));
    if lines.is_empty() {
        lines.push(format!("{group} is defined"));
    }
    let changed = settings_before.as_ref() != Some(&view.settings);
    print_done(
        globals.output,
        json!({"group": group, "changed": changed, "settings": view.settings, "certificates": view.front.certificates}),
        &lines.join("\n"),
    );
    Ok(Exit::Done)
}

/// Suggests what the admin should do next with the group. `has_changed_persist` says whether the
/// command has changed `persist`.
pub fn next_step(view: &GroupView, has_changed_persist: bool) -> Option<String> {
    let group = &view.name;
    if view.members == 0 {
        Some(format!(
            "{group} has no server yet. To add one: {}",
            suggest(Fix::add_server_to("HOST", group))
        ))
    } else if view.version.is_none() && view.settings.directory.is_some() {
        Some(format!("next: {}", suggest(Fix::deploy("FILE_OR_DIRECTORY", group))))
    } else if view.version.is_none() {
        Some(format!(
            "next: {} <FILE, if the service has secrets. Then, in its directory: {}",
            suggest(Fix::import_variables().option("-g", group)),
            suggest(Fix::deploy_project(group))
        ))
    } else {
        (has_changed_persist || !view.settings.pending.is_empty()).then(|| {
            format!(
                "new vars and paths of persist hold from the next deployment on, or now: {}",
                suggest(Fix::restart(group))
            )
        })
    }
}
