//! Decoder for the sentences in which released versions store or send a state. Nothing else may read baton's own words, and the words
//! here can never change. A new state gets a type.

use crate::agent::report::describe_left_open;
use crate::cluster::rollout::HoldReason;

/// Words that follow "green" or "stage 2" in the reason of a pause for an approval.
pub const AWAITS_APPROVAL: &str = " awaits your approval.";

/// Part of each refusal of a version that exists already.
pub const VERSION_TAKEN: &str = "with other content";

/// Beginnings of the reasons of the other holds.
pub(crate) const SHARED_FAILURE: &str = "most servers fail their probe";
pub(crate) const SHARED_PAGE: &str = "a page fails on other servers, too";
pub(crate) const INCOMPLETE: &str = "rollback incomplete";

/// Step of a service whose process is not ready yet, and still has time for that.
pub(crate) const STARTING: &str = "starting";

/// The same under a permit.
pub(crate) const PROBING: &str = "probing";

/// Step of a service whose pages fail, and which still has time to mend that.
pub(crate) const FAILING_VISIT: &str = "failing its visit";

/// Step of a release of files that is not ready yet. Its copy takes a while if it has many.
pub(crate) const SWITCHING: &str = "switching its files";

/// Words in the step of a drain that has waited for open connections for a while.
pub(crate) const WAITS_FOR_CONNECTIONS: &str = "open connections get up to";

/// Words after the state of a server that HAProxy's own check has taken down. The result of that check follows.
pub const FAILS_CHECK: &str = ", by its check: ";

/// Words in the refusal of a balancer whose log does not have the order for it, perhaps not yet.
pub const NOT_ASSIGNED: &str = "has named it as a balancer of";

/// Beginning of the warning of a plan for a group without a balancer.
pub const NO_BALANCER: &str = "baton is not connected to a balancer";

/// First words of the work of an upgrade.
pub const UPGRADE: &str = "upgrade of baton to ";

/// Returns the kind of the reason for which a rollout was paused or blocked below the sixth level.
pub(crate) fn parse_hold_reason(reason: &str) -> HoldReason {
    // Other reasons have a colon before anything that they quote.
    if reason.split_once(AWAITS_APPROVAL).is_some_and(|(subject, _)| !subject.contains(':')) {
        return HoldReason::Approval;
    }
    let kinds = [
        (SHARED_FAILURE, HoldReason::SharedFailure),
        (SHARED_PAGE, HoldReason::SharedPage),
        (INCOMPLETE, HoldReason::IncompleteRollback),
    ];
    kinds
        .into_iter()
        .find(|(words, _)| reason.starts_with(words))
        .map_or(HoldReason::Other, |(_, hold)| hold)
}

/// Facts in the step of a service, which reports of all levels have as text.
#[derive(Debug)]
pub struct ParsedStep<'a> {
    /// Whether only time keeps the service from being ready.
    pub is_starting: bool,
    /// Whether its drain has waited for open connections for a while.
    pub awaits_connections: bool,
    /// Last failure of its probe or its visit.
    pub cause: Option<&'a str>,
    /// Connections that have outlasted its drain.
    pub left_open: Option<u32>,
}

/// Reads the step of a service.
pub fn parse_step(text: &str) -> ParsedStep<'_> {
    let cause =
        text.split_once(" (").filter(|(name, _)| [STARTING, PROBING, FAILING_VISIT].contains(name));
    let left_open = text.rsplit_once("; ").and_then(|(_, words)| {
        words.split(' ').next()?.parse().ok().filter(|count| words == describe_left_open(*count))
    });
    ParsedStep {
        is_starting: text.starts_with(STARTING) || text.starts_with(SWITCHING),
        awaits_connections: text.contains(WAITS_FOR_CONNECTIONS),
        cause: cause.and_then(|(_, rest)| Some(rest.rsplit_once(')')?.0)),
        left_open,
    }
}

/// Whether a report says that HAProxy's own check has taken a server down.
pub fn fails_check(state: &str) -> bool {
    state.contains(FAILS_CHECK)
}

/// Whether a balancer has refused its setup for lack of an order.
pub fn is_missing_command(rejection: &str) -> bool {
    rejection.contains(NOT_ASSIGNED)
}

/// Whether a warning of a plan is about the lack of a balancer.
pub fn is_missing_balancer(warning: &str) -> bool {
    warning.starts_with(NO_BALANCER)
}

/// Whether maintenance from below the third level is an upgrade.
pub(crate) fn is_upgrade(description: &str) -> bool {
    description.starts_with(UPGRADE)
}
