//! `baton group apply`: gives a group the settings of a file.

use std::path::{Path, PathBuf};

use baton_api::exit::{CommandResult, Exit};
use serde_json::{Value, json};

use super::change::{Approval, Change, Proposal, Source};
use super::consent::{has_work, listed};
use super::options::Options;
use super::order::Applied;
use crate::laptop::relay;
use crate::options::document;
use crate::options::domain::{DomainOptions, SiteFiles};
use crate::options::shared::Shared;
use crate::provision::balancers;
use crate::provision::settings::{view_of, warn_of_effects};
use crate::ssh::mesh::Mesh;
use crate::terminal::output::done;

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
    files: SiteFiles,
    #[command(flatten)]
    approval: Approval,
}

pub async fn run(
    shared: &Shared,
    Arguments { file, dry_run, files, approval }: Arguments,
) -> CommandResult {
    let mut document = document::read(if relay::is_relayed() { Path::new("-") } else { &file })?;
    let site = DomainOptions::from(files);
    site.check_beside(&document)?;
    document.own_certificate &= !document.domains.is_empty();
    let change = Change {
        is_default_chosen: false,
        group: document.name.clone(),
        source: Source::File(Box::new(document)),
        options: Options::beside_file(site),
        approval,
    };
    let mesh = Mesh::of(shared)?;
    if dry_run {
        let status = mesh.status().await?;
        let proposal = change.propose(&mesh, &status).await?;
        let unset = status
            .group(&change.group)
            .map(|view| balancers::missing(view, &proposal.after.balancers))
            .unwrap_or_default();
        let lacking = &proposal.unprepared(&status) | &unset;
        let mut result = result(&proposal, !lacking.is_empty());
        result["unprepared"] = json!(lacking);
        let preparation =
            (!lacking.is_empty()).then(|| format!("\nto be prepared: {}", listed(&lacking)));
        done(
            shared.output,
            result,
            &format!(
                "{}{}\nnothing was changed",
                proposal.in_words(),
                preparation.unwrap_or_default()
            ),
        );
        return Ok(Exit::Done);
    }
    change.run(shared, &mesh, async |change, applied| report(shared, change, applied).await).await
}

fn result(Proposal { after, preview, .. }: &Proposal, sets_up: bool) -> Value {
    let mut result = json!(preview);
    result["group"] = json!(after.name);
    result["changed"] = json!(has_work(preview) || sets_up);
    result
}

async fn report(
    shared: &Shared,
    Change { group, .. }: &Change,
    Applied { proposal, mut lines, .. }: Applied,
) -> CommandResult {
    let result = result(&proposal, !lines.is_empty());
    warn_of_effects(shared, group).await;
    lines.push(format!(
        "{group} has the settings of the file{}",
        if has_work(&proposal.preview) { "" } else { " already" }
    ));
    lines.extend(super::create::next_step(
        &view_of(shared, group).await?,
        proposal.before.persist != proposal.after.persist,
    ));
    done(shared.output, result, &lines.join("\n"));
    Ok(Exit::Done)
}
