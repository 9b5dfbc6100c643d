//! `baton group create`: defines a group in the mesh, so that no server needs a line for it.

use baton_api::exit::{CommandResult, Exit};
use baton_api::view::GroupView;
use baton_base::id::GroupName;
use serde_json::json;

use super::change::{Approval, Change, Source};
use super::options::Options;
use super::order::Applied;
use crate::options::shared::Shared;
use crate::provision::settings::{view_of, warn_of_effects};
use crate::ssh::mesh::Mesh;
use crate::terminal::output::done;

/// Define a group for all its servers at once. Repeat the command to add to it.
///
/// A plain process needs nothing on its servers. For any other --kind, for --behind, and for the balancers of a --domain, the command logs in to them,
/// shows what it will install and write, and asks once. A value in a server's node.toml overrides that of the group.
///
/// Examples:
///
///   baton group create web --servers web1,web2 --port 8000 --balancer lb1 --domain shop.example
///
///   baton group create web --servers web1,web2 --port 8000 --behind 10.0.0.0/24
///
///   baton group create wiki --kind php --servers web1,web2 --port 8001 --persist data --balancer lb1
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Name of the group.
    group: GroupName,
    #[command(flatten)]
    options: Options,
    #[command(flatten, next_help_heading = "Consent")]
    approval: Approval,
}

pub async fn run(
    shared: &Shared,
    Arguments { group, options, approval }: Arguments,
) -> CommandResult {
    let change = Change::new(group, Source::Create, options, approval);
    change
        .run(shared, &Mesh::of(shared)?, async |change, applied| {
            report(shared, change, applied).await
        })
        .await
}

async fn report(
    shared: &Shared,
    Change { group, options, .. }: &Change,
    Applied { earlier, mut lines, .. }: Applied,
) -> CommandResult {
    let view = view_of(shared, group).await?;
    warn_of_effects(shared, group).await;
    lines.extend(next_step(&view, !options.persist.is_empty()));
    if lines.is_empty() {
        lines.push(format!("{group} is defined"));
    }
    let changed = earlier.as_ref() != Some(&view.settings);
    done(
        shared.output,
        json!({"group": group, "changed": changed, "settings": view.settings, "certificates": view.front.certificates}),
        &lines.join("\n"),
    );
    Ok(Exit::Done)
}

/// Names what a person does next with a group, whose command may have named paths of `persist`.
pub fn next_step(view: &GroupView, has_paths: bool) -> Option<String> {
    let group = &view.name;
    if view.members == 0 {
        Some(format!("{group} has no server yet. To add one: baton server add HOST -g {group}"))
    } else if view.version.is_none() {
        Some(format!(
            "next: baton env import -g {group} <FILE, if the service has secrets. Then, in its directory: baton deploy -g {group}"
        ))
    } else {
        (has_paths || !view.settings.pending.is_empty())
            .then(|| format!("new vars and paths of persist hold from the next deployment on, or now: baton restart -g {group}"))
    }
}
