//! `baton group apply`: replaces the settings of a group with those in a file.

use std::path::PathBuf;

use baton_api::exit::{CommandResult, Exit};
use baton_api::shell;
use serde_json::{Value, json};

use super::change::{ApprovalOptions, ChangeProposal, ChangeSource, GroupChange};
use super::consent::{has_work, join_names};
use super::options::DocumentOptions;
use super::submit::AppliedChange;
use crate::options::document;
use crate::options::domain::{DomainOptions, SiteFileOptions};
use crate::options::global::GlobalOptions;
use crate::provision::balancers;
use crate::provision::settings::{fetch_group, warn_of_effects};
use crate::terminal::output::{eprint_line, print_done};

/// Give a group the settings of a file, as baton group show prints it. A key that the file leaves out gets its default.
///
/// The command shows the difference and what restarts, and asks once. It creates the group if necessary, and keeps servers that have joined by a token.
///
/// Example:  baton group show web >web.toml, edit that file, and: baton group apply web.toml
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// File in TOML or JSON, or - for standard input.
    file: PathBuf,
    /// Only show the difference. With -o json, `changed` says whether there is any.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    files: SiteFileOptions,
    #[command(flatten)]
    approval: ApprovalOptions,
}

pub async fn run(
    globals: &GlobalOptions,
    Arguments { file, dry_run, files, approval }: Arguments,
) -> CommandResult {
    let mut document = document::read(&file)?;
    let site = DomainOptions::from(files);
    site.check_matches_document(&document)?;
    document.own_certificate &= !document.domains.is_empty();
    let (group, options) = (document.name.clone(), DocumentOptions::for_apply(site));
    let change = GroupChange::new(group, ChangeSource::File(Box::new(document)), options, approval);
    if dry_run {
        let status = globals.client().status().await?;
        let proposal = change.propose(globals, &status).await?;
        warn(&proposal);
        let missing_balancers = status
            .group(&change.group)
            .map(|view| balancers::missing(view, &proposal.after.balancers))
            .unwrap_or_default();
        let unprovisioned_servers = &proposal.unprovisioned(&status) | &missing_balancers;
        let mut result = result_json(&proposal, !unprovisioned_servers.is_empty());
        result["unprepared"] = json!(unprovisioned_servers);
        let provisioning_line = (!unprovisioned_servers.is_empty())
            .then(|| format!("\nto be prepared: {}", join_names(&unprovisioned_servers)));
        print_done(
            globals.output,
            result,
            &format!(
                "{}{}\nnothing was changed",
                proposal.describe(),
                provisioning_line.unwrap_or_default()
            ),
        );
        return Ok(Exit::Done);
    }
    change.run(globals, async |change, applied| report(globals, change, applied).await).await
}

fn warn(proposal: &ChangeProposal) {
    for warning in &proposal.preview.warnings {
        eprint_line(&format!("warning: {}", shell::adapt(warning, &[])));
    }
}

fn result_json(
    ChangeProposal { after, preview, .. }: &ChangeProposal,
    provisions_servers: bool,
) -> Value {
    let mut result = json!(preview);
    result["group"] = json!(after.name);
    result["changed"] = json!(has_work(preview) || provisions_servers);
    result
}

async fn report(
    globals: &GlobalOptions,
    GroupChange { group, .. }: &GroupChange,
    AppliedChange { proposal, mut lines, .. }: AppliedChange,
) -> CommandResult {
    warn(&proposal);
    let result = result_json(&proposal, !lines.is_empty());
    warn_of_effects(globals, group).await;
    lines.push(format!(
        "{group} has the settings of the file{}",
        if has_work(&proposal.preview) { "" } else { " already" }
    ));
    lines.extend(super::create::next_step(
        &fetch_group(globals, group).await?,
        proposal.before.persist != proposal.after.persist,
    ));
    print_done(globals.output, result, &lines.join("\n"));
    Ok(Exit::Done)
}
