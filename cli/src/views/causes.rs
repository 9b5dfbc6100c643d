//! Causes that a waiting command prints, once each has lasted for a moment.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_service::excerpt::summarize;

/// Time for which a server must be held up. Most services refuse connections for a second or two.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// Causes that are printed for one server. A text may have a time or a counter in it.
const PRINTED_MAX: usize = 4;

/// Servers that are held up.
#[derive(Default)]
pub struct DelayCauses(BTreeMap<String, DelayedServer>);

#[derive(Default)]
struct DelayedServer {
    since: Option<Instant>,
    /// Causes that were printed.
    printed: Vec<String>,
    /// Whether a cause has quoted the service.
    has_service_output: bool,
}

impl DelayCauses {
    /// Takes the present cause of a server, and returns a line if that is news.
    pub fn update(&mut self, server: &str, cause: Option<&str>) -> Option<String> {
        let DelayedServer { since, printed: told, has_service_output: has_lines } =
            self.0.entry(server.to_owned()).or_default();
        // Between two crashes, a service only starts and refuses connections.
        *has_lines |= cause?.contains('\n');
        let cause = summarize(cause.filter(|it| it.contains('\n') || !*has_lines)?);
        let is_due = since.get_or_insert_with(Instant::now).elapsed() >= REPORT_DELAY;
        (is_due && told.len() < PRINTED_MAX && !told.contains(&cause)).then(|| {
            told.push(cause.clone());
            format!("{server} does not serve yet: {cause}")
        })
    }
}
