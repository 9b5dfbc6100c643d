//! Paginated log output of a service on one server.

use serde::{Deserialize, Serialize};

/// Query for lines of a service. Without `before` and `after`, it is for the last ones.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct OutputQuery {
    /// Most lines to return; by default 50.
    pub lines: Option<u32>,
    /// `first` of an earlier page: return the lines before it.
    pub before: Option<String>,
    /// `last` of an earlier page: return the lines after it.
    pub after: Option<String>,
    /// Unix time before which no line is returned.
    pub since: Option<u64>,
    /// Regular expression that a line must contain.
    pub grep: Option<String>,
}

/// Lines of a service, with the places at which the neighboring pages begin.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct OutputPage {
    /// Lines, the oldest first.
    pub lines: Vec<OutputLine>,
    /// Oldest place that was read.
    pub first: String,
    /// Newest place that was read.
    pub last: String,
    /// Whether the page has ended at a limit of its size or its time, so that the next one may have further lines.
    pub partial: bool,
}

/// Line of a service.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct OutputLine {
    /// Microseconds since 1970. A server without systemd knows no times.
    pub time_micros: Option<u64>,
    /// Slot or worker that has written the line.
    pub source: String,
    /// Text, which may have line breaks.
    pub text: String,
}

/// Returns the unit under which the journal has nginx's errors and the failed requests of a group.
pub fn nginx_log_unit(group: &baton_base::id::GroupName) -> String {
    format!("baton-nginx-errors@{group}.service")
}
