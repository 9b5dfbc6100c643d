//! Causes that a waiting command prints, once each has lasted for a moment.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_service::excerpt::summarize;

/// Time for which a server must be held up. Most services refuse connections for a second or two.
const LASTS_FOR: Duration = Duration::from_secs(3);

/// Causes that are printed for one server. A text may have a time or a counter in it.
const TOLD_MAX: usize = 4;

/// Servers that are held up.
#[derive(Default)]
pub struct Causes(BTreeMap<String, Held>);

#[derive(Default)]
struct Held {
    since: Option<Instant>,
    /// Causes that were printed.
    told: Vec<String>,
    /// Whether a cause has quoted the service.
    has_lines: bool,
}

impl Causes {
    /// Takes the present cause of a server, and returns a line if that is news.
    pub fn news(&mut self, server: &str, cause: Option<&str>) -> Option<String> {
        let Held { since, told, has_lines } = self.0.entry(server.to_owned()).or_default();
        // Between two crashes, a service only starts and refuses connections.
        *has_lines |= cause?.contains('\n');
        let cause = summarize(cause.filter(|it| it.contains('\n') || !*has_lines)?);
        let is_due = since.get_or_insert_with(Instant::now).elapsed() >= LASTS_FOR;
        (is_due && told.len() < TOLD_MAX && !told.contains(&cause)).then(|| {
            told.push(cause.clone());
            format!("{server} does not serve yet: {cause}")
        })
    }
}
