//! Invariant: an operator command takes effect only if an operator has signed it.

use baton_rollout::log::apply::AppliedEntry;
use baton_rollout::log::signed_command::VerifiedCommand;

/// Checks a command that was applied.
pub(super) fn check(verified: &VerifiedCommand, applied: &AppliedEntry) -> Result<(), String> {
    let is_accepted_operator_command =
        verified.command.needs_operator(verified.by) && applied.outcome.is_ok();
    if is_accepted_operator_command && verified.operator.is_none() {
        return Err(format!("trust: entry {} is an order without an operator", applied.index));
    }
    if is_accepted_operator_command { super::settings::check_author(verified) } else { Ok(()) }
}
