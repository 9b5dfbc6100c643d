//! Parses the English messages in which released versions of baton store or send a state.
//!
//! The strings here can never change, and no other module may have such strings. Represent any new
//! state as a type.
//!
//! A step is the text in which a server reports what its service is doing. A visit is baton's own
//! test request to the site. A level is a version of the mesh's formats and rules.

/// Describes the connections that have outlasted a drain.
pub fn describe_left_open(count: u32) -> String {
    let subject = if count == 1 { "connection was" } else { "connections were" };
    format!("{count} {subject} still open after drain.timeout")
}

/// Text that follows "green" or "stage 2" in the reason of a rollout that is paused for approval.
pub const AWAITS_APPROVAL: &str = " awaits your approval.";

/// Part of every rejection of a version that already exists.
const VERSION_TAKEN: &str = "with other content";

/// Prefixes of the other reasons for which a rollout is paused or blocked.
pub(crate) const SHARED_FAILURE: &str = "most servers fail their probe";
pub(crate) const SHARED_PAGE: &str = "a page fails on other servers, too";
pub(crate) const INCOMPLETE: &str = "rollback incomplete";

/// Step of a service whose process is not ready yet, and still has time for that.
pub const STARTING: &str = "starting";

/// Like `STARTING`, but while the server holds a permit to be out of service.
pub const PROBING: &str = "probing";

/// Step of a service whose pages fail, and which still has time to recover.
pub const FAILING_VISIT: &str = "failing its visit";

/// Step of a files-only release that is not ready yet. Copying many files takes a while.
pub const SWITCHING: &str = "switching its files";

/// Text in the step of a drain that has waited for open connections for a while.
pub const WAITS_FOR_CONNECTIONS: &str = "open connections get up to";

/// Text in the rejection from a balancer whose log does not, or not yet, contain the command that
/// makes it a balancer of the group.
pub const NOT_ASSIGNED: &str = "has named it as a balancer of";

/// What can be parsed from the step of a service. Health reports of all levels carry the step as
/// text.
#[derive(Debug)]
pub struct ParsedStep<'a> {
    /// The step without its details, which change while it lasts.
    pub activity: &'a str,
    /// Whether the step drains or stops the instance that is replaced.
    pub ends_old_instance: bool,
    /// Whether the service only needs more time to become ready.
    pub is_starting: bool,
    /// Whether its drain has waited for open connections for a while.
    pub awaits_connections: bool,
    /// Last failure of its probe or its visit.
    pub cause: Option<&'a str>,
    /// Number of connections that were still open after the drain.
    pub left_open: Option<u32>,
}

pub fn parse_step(text: &str) -> ParsedStep<'_> {
    let cause =
        text.split_once(" (").filter(|(name, _)| [STARTING, PROBING, FAILING_VISIT].contains(name));
    let left_open = text.rsplit_once("; ").and_then(|(_, suffix)| {
        suffix.split(' ').next()?.parse().ok().filter(|count| suffix == describe_left_open(*count))
    });
    let name = text.split(['(', ';', ':', ',']).next().unwrap_or(text).trim_end();
    ParsedStep {
        activity: if name == PROBING { STARTING } else { name },
        ends_old_instance: ["draining", "stopping", "retiring"]
            .iter()
            .any(|it| name.starts_with(it)),
        is_starting: text.starts_with(STARTING) || text.starts_with(SWITCHING),
        awaits_connections: text.contains(WAITS_FOR_CONNECTIONS),
        cause: cause.and_then(|(_, rest)| Some(rest.rsplit_once(')')?.0)),
        left_open,
    }
}

/// Whether a balancer has rejected its setup because its log lacks the operator command.
pub fn is_missing_command(rejection: &str) -> bool {
    rejection.contains(NOT_ASSIGNED)
}

/// Whether a release was rejected because its version exists with other content.
pub fn is_version_taken(rejection: &str) -> bool {
    rejection.contains(VERSION_TAKEN)
}
