//! `baton audit`: shows the audit log.

use baton_api::exit::{CommandResult, Exit};

use crate::options::global::GlobalOptions;
use crate::terminal::output::show;
use crate::views::audit_table;

pub async fn run(globals: &GlobalOptions) -> CommandResult {
    let entries = globals.client().audit().await?;
    show(globals.output, &entries, |entries| audit_table(entries));
    Ok(Exit::Done)
}
