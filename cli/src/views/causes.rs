//! Decides when a waiting command prints why a server is not serving yet. Brief and repeated causes
//! are left out.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_service::excerpt::summarize;

/// How long a server must be delayed before a cause is printed. Most services refuse connections
/// for a second or two.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// Maximum number of causes printed for one server. A message with a time or a counter in it would
/// always look new.
const PRINTED_MAX: usize = 4;

/// The printed causes of each delayed server.
#[derive(Default)]
pub struct DelayCauses(BTreeMap<String, DelayedServer>);

#[derive(Default)]
struct DelayedServer {
    since: Option<Instant>,
    printed: Vec<String>,
    /// Whether a cause has included output of the service, which makes it span several lines.
    has_service_output: bool,
}

impl DelayCauses {
    /// Records a server's current cause, and returns a line if it should be printed.
    pub fn update(&mut self, server: &str, cause: Option<&str>) -> Option<String> {
        let DelayedServer { since, printed: printed_causes, has_service_output: has_seen_output } =
            self.0.entry(server.to_owned()).or_default();
        // After a crash with output, ignore one-line causes. Between two crashes, a service only
        // starts and refuses connections.
        *has_seen_output |= cause?.contains('\n');
        let cause = summarize(cause.filter(|it| it.contains('\n') || !*has_seen_output)?);
        let is_due = since.get_or_insert_with(Instant::now).elapsed() >= REPORT_DELAY;
        (is_due && printed_causes.len() < PRINTED_MAX && !printed_causes.contains(&cause)).then(
            || {
                printed_causes.push(cause.clone());
                format!("{server} does not serve yet: {cause}")
            },
        )
    }
}
