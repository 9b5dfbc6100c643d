//! Describes the effects of a group change, and decides whether the admin must confirm it.

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::NodeName;
use baton_operations::preview::{ChangePreview, RemovedItem};
use baton_traffic::site::snippets::ConfigSnippets;

use super::change::{ChangeProposal, GroupChange};
use crate::options::document::outdated_file_error;
use crate::provision::servers::ProvisionConfirmation;
use crate::terminal::output::eprint_line;

pub fn join_names<'a>(names: impl IntoIterator<Item = &'a NodeName>) -> String {
    Vec::from_iter(names.into_iter().map(NodeName::as_str)).join(", ")
}

/// Returns whether the document differs, or an earlier change has not reached all servers.
pub fn has_work(preview: &ChangePreview) -> bool {
    preview.creates
        || !preview.differences.is_empty()
        || !preview.restarts.is_empty()
        || !preview.adjusts.is_empty()
        || !preview.leaves.is_empty()
}

impl ChangeProposal {
    pub fn describe(&self) -> String {
        let (Self { before, after, preview, .. }, group) = (self, &self.after.name);
        let verb = match preview.differences.is_empty() {
            _ if preview.creates => "is new:",
            true => "has these settings already",
            false => "changes:",
        };
        let mut lines = vec![format!("{group} {verb}")];
        lines.extend(preview.differences.iter().map(|change| format!("  {change}")));
        lines.extend(preview.removals.iter().map(RemovedItem::to_string));
        lines.extend(
            preview
                .leaves
                .difference(&before.servers)
                .map(|name| RemovedItem::Server(name.clone()).to_string()),
        );
        lines.extend(preview.data.iter().map(|(server, places)| format!("users lose what only {server} has in {}. It stays on that disk, and baton copies none of it", places.join(", "))));
        if !preview.restarts.is_empty() {
            lines
                .push(format!("the service restarts in turn on {}", join_names(&preview.restarts)));
        } else if !preview.creates && !after.balancers.is_subset(&before.balancers) {
            lines.push(
                "a service that runs restarts in turn, so that it trusts the new balancer"
                    .to_owned(),
            );
        } else if !preview.creates && !preview.differences.is_empty() {
            lines.push("no service restarts".to_owned());
        }
        if !preview.joined.is_empty() {
            lines.push(format!(
                "staying, because a token or node.toml has brought them: {}",
                join_names(&preview.joined)
            ));
        }
        if preview.overwrites {
            lines.push(format!(
                "warning: {group} has changed since this file was printed, and the file may undo that: {}",
                suggest(Fix::audit())
            ));
        }
        lines.join("\n")
    }
}

impl GroupChange {
    /// Prints the change if it needs confirmation, and returns the `ProvisionConfirmation` with
    /// which the admin is asked later. Removing a domain or a path with an option needs no
    /// confirmation, because the option names what is removed.
    pub fn prepare_confirmation(
        &mut self,
        proposal: &ChangeProposal,
        snippets: Option<&ConfigSnippets>,
    ) -> Result<ProvisionConfirmation, CommandError> {
        self.seen = Some(proposal.before.clone());
        let (preview, confirm_options) = (&proposal.preview, &self.approval.consent.given);
        let is_implicit = |removal: &RemovedItem| {
            !matches!(removal, RemovedItem::Domain(_) | RemovedItem::Path(_))
        };
        let needs_confirmation = if self.is_file() {
            has_work(preview)
        } else {
            preview.removals.iter().any(is_implicit)
        };
        if !needs_confirmation {
            if proposal.before.kind != proposal.after.kind {
                preview
                    .removals
                    .iter()
                    .for_each(|removal| eprint_line(&format!("warning: {removal}")));
            }
            return Ok(confirm_options.confirmation(snippets));
        }
        eprint_line(&proposal.describe());
        if confirm_options.yes && preview.overwrites {
            return Err(outdated_file_error(proposal.generation));
        }
        if confirm_options.yes && !self.approval.allow_removal && !preview.removals.is_empty() {
            return Err(CommandError::refused(
                "nothing was changed, because --yes alone takes nothing away. If the lines above are right, add --allow-removal",
            ));
        }
        Ok(confirm_options.confirmation(snippets).with_prompt())
    }
}
