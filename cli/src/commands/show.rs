//! Commands that only show information.

use baton_node::api::request::Lines;
use baton_node::api::view::{PermitView, PurposeView, ReleaseView, bytes};
use baton_node::exit::{Exit, Outcome};
use baton_protocol::id::GroupName;

use crate::context::Shared;
use crate::output::{Format, or_dash, short_id, show, table, yes};
use crate::ssh::{Remote, destination};
use crate::views::{audit_in_rows, commit_in_words};

/// Maximum number of nodes that a table lists by name; more are counted.
const NAMED_MAX: usize = 4;

/// Arguments of `baton logs`.
#[derive(Debug, clap::Args)]
pub struct LogArguments {
    /// Group of the service on this node.
    #[arg(short, long)]
    group: GroupName,
    /// Number of lines to show.
    #[arg(short = 'n', long, default_value_t = 50)]
    lines: u32,
    /// Show the lines of this server instead, over ssh with your own keys.
    #[arg(long, value_name = "[USER@]HOST", value_parser = destination)]
    on: Option<String>,
}

/// `baton releases`.
pub async fn releases(shared: &Shared) -> Outcome {
    let releases = shared.client().releases().await?;
    show(shared.output, &releases, |releases| {
        let row = |it: &ReleaseView| {
            vec![
                it.service.clone(),
                it.version.clone(),
                it.sequence.to_string(),
                bytes(it.size_bytes),
                it.files.to_string(),
                held(it),
                yes(it.registered),
                or_dash(it.origin.as_ref().map(commit_in_words).as_ref()),
                short_id(&it.id),
            ]
        };
        let rows: Vec<_> = releases.iter().map(row).collect();
        let head = [
            "SERVICE",
            "VERSION",
            "SEQUENCE",
            "SIZE",
            "FILES",
            "HELD BY",
            "REGISTERED",
            "COMMIT",
            "ID",
        ];
        table(&head, &rows)
    });
    Ok(Exit::Done)
}

/// Names the nodes that have all of a release. Only the leader knows this for every node.
fn held(release: &ReleaseView) -> String {
    match release.held_by.as_deref() {
        Some([]) => "nobody".to_owned(),
        Some(nodes) if nodes.len() > NAMED_MAX => format!("{} nodes", nodes.len()),
        Some(nodes) => nodes.join(", "),
        None if release.staged_here => "this node".to_owned(),
        None => "not here".to_owned(),
    }
}

/// `baton permits`.
pub async fn permits(shared: &Shared) -> Outcome {
    let permits = shared.client().permits().await?;
    show(shared.output, &permits, |permits| {
        let row = |it: &PermitView| {
            let dash = || "-".to_owned();
            let (group, version, kind, state) = match &it.purpose {
                PurposeView::Rollout { group, version, kind } => {
                    (group.clone(), version.clone(), kind.to_string(), or_dash(it.failure.as_ref()))
                }
                PurposeView::Task { group, version, task } => {
                    (group.clone(), version.clone(), format!("task {task}"), dash())
                }
                PurposeView::Maintenance { state, .. } => {
                    (dash(), dash(), "maintenance".to_owned(), state.clone())
                }
            };
            vec![it.id.clone(), it.node.clone(), group, version, kind, yes(it.begun), state]
        };
        let rows: Vec<_> = permits.iter().map(row).collect();
        table(&["PERMIT", "NODE", "GROUP", "VERSION", "KIND", "BEGUN", "STATE"], &rows)
    });
    Ok(Exit::Done)
}

/// `baton logs`.
pub async fn logs(shared: &Shared, arguments: LogArguments) -> Outcome {
    let LogArguments { group, lines, on } = &arguments;
    if let Some(host) = on {
        let output = if shared.output == Format::Json { "json" } else { "text" };
        let script = format!("exec baton logs -g {group} -n {lines} -o {output}");
        return Err(Remote::connect(host.as_str())?.hand_over(&script, false));
    }
    let lines = shared.client().logs(&group, &Lines { lines: Some(*lines) }).await?;
    show(shared.output, &lines, |lines| match lines.is_empty() {
        true => format!("the service of {} has written nothing on this server", arguments.group),
        false => lines.join("\n"),
    });
    Ok(Exit::Done)
}

/// `baton audit`.
pub async fn audit(shared: &Shared) -> Outcome {
    let entries = shared.client().audit().await?;
    show(shared.output, &entries, |entries| audit_in_rows(entries));
    Ok(Exit::Done)
}
