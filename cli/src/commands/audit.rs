//! `baton audit`: shows the audit log.

use baton_api::exit::{CommandResult, Exit};

use crate::options::shared::Shared;
use crate::terminal::output::show;
use crate::views::audit_in_rows;

pub async fn run(shared: &Shared) -> CommandResult {
    let entries = shared.client().audit().await?;
    show(shared.output, &entries, |entries| audit_in_rows(entries));
    Ok(Exit::Done)
}
