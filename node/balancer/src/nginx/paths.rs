//! Methods and paths of the requests that have failed on one server lately. Any client chooses them, so they are bounded and made harmless.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use baton_protocol::agent::balancer::PATHS_MAX;

/// Time for which one table counts. The last two tables are told.
const TABLE_FOR: Duration = Duration::from_secs(30);

/// Paths in one table.
const TABLE_PATHS_MAX: usize = 200;

/// Characters of a method with its path.
const CHARS_MAX: usize = 100;

/// Counts of the paths in the last minute.
#[derive(Debug, Default)]
pub(super) struct FailingPaths {
    began: Option<Instant>,
    /// Present table, and the one before it.
    tables: [BTreeMap<String, u32>; 2],
}

impl FailingPaths {
    /// Counts further requests, each as the log has it.
    pub(super) fn add(&mut self, now: Instant, requests: &[String]) {
        let [present, earlier] = &mut self.tables;
        if self.began.is_none_or(|it| now.duration_since(it) >= TABLE_FOR) {
            (self.began, *earlier) = (Some(now), std::mem::take(present));
        }
        for request in requests {
            // Paths that come only once make room for one that comes again and again.
            if present.len() >= TABLE_PATHS_MAX {
                present.retain(|_, count| {
                    *count -= 1;
                    *count > 0
                });
            }
            let name = harmless(request);
            if present.len() < TABLE_PATHS_MAX || present.contains_key(&name) {
                *present.entry(name).or_default() += 1;
            }
        }
    }

    /// Returns the most frequent ones.
    pub(super) fn most(&self) -> Vec<(String, u32)> {
        let mut all = BTreeMap::<_, u32>::new();
        self.tables
            .iter()
            .flatten()
            .for_each(|(name, count)| *all.entry(name).or_default() += count);
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(_, count)| Reverse(*count));
        all.into_iter().take(PATHS_MAX).map(|(name, count)| (name.clone(), count)).collect()
    }
}

/// Returns a method and a path without any sign that a terminal, a shell or a chat gives a meaning.
fn harmless(request: &str) -> String {
    let (method, path) = request.split_once(' ').unwrap_or(("", request));
    let plain =
        |it: char| if it.is_ascii_alphanumeric() || "/.-_%".contains(it) { it } else { '_' };
    let (method, path) = (method.chars().take(10).map(plain), path.chars().map(plain));
    method.chain([' ']).chain(path).take(CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frequent_path_is_named_among_those_of_a_scanner_and_forgotten_after_a_minute() {
        let (mut paths, began) = (FailingPaths::default(), Instant::now());
        let request = |it: u32| {
            if it.is_multiple_of(20) {
                "POST /pay/<!here> `x`".to_owned()
            } else {
                format!("GET /{it}")
            }
        };
        paths.add(began, &Vec::from_iter((0..10_000).map(request)));
        assert_eq!(paths.most()[0].0, "POST /pay/__here___x_");
        assert!(paths.tables[0].len() <= TABLE_PATHS_MAX);
        [1, 2].into_iter().for_each(|it| paths.add(began + TABLE_FOR * it, &[]));
        assert_eq!(paths.most(), []);
    }
}
