//! Trace of a run: hashes of everything that happened, and the last events as text.
//!
//! The first hash covers the time, kind and hosts of each event. The second also covers texts and
//! the bytes of frames. A change of names or wording must not change the first hash.

use std::collections::VecDeque;

use baton_base::time::Instant;

/// Number of lines that are kept. A failure report shows a selection of them.
const LINES_MAX: usize = 4000;

/// Lines about all hosts that a failure shows.
const TAIL_LINES: usize = 40;

/// Number of earlier lines about the affected hosts that a failure shows before the tail.
const AFFECTED_HOST_LINES: usize = 40;

/// Bytes that are hashed at once: long pieces are hashed several times as fast as short ones.
const HASH_BUFFER_BYTES: usize = 64 * 1024;

/// Digits of a hash that are shown: enough that no two runs share them by chance.
const HASH_DIGITS: usize = 32;

/// Hash of many short pieces.
#[derive(Default)]
struct Digest {
    hasher: blake3::Hasher,
    unhashed: Vec<u8>,
}

impl Digest {
    fn add(&mut self, bytes: &[u8]) {
        self.unhashed.extend_from_slice(bytes);
        if self.unhashed.len() >= HASH_BUFFER_BYTES {
            self.hasher.update(&self.unhashed);
            self.unhashed.clear();
        }
    }

    fn hex(&self) -> String {
        let hash = self.hasher.clone().update(&self.unhashed).finalize().to_hex();
        hash.chars().take(HASH_DIGITS).collect()
    }
}

/// Trace of a run. Two runs with the same hashes did the same.
pub(crate) struct Trace {
    structure_digest: Digest,
    full_digest: Digest,
    lines: VecDeque<String>,
    event_count: u64,
    verbose: bool,
    /// Whether only lines are kept, because nobody compares the hashes.
    pub(crate) skips_hashing: bool,
}

impl Trace {
    pub(crate) fn new(verbose: bool) -> Self {
        Self {
            structure_digest: Digest::default(),
            full_digest: Digest::default(),
            lines: VecDeque::new(),
            event_count: 0,
            verbose,
            skips_hashing: false,
        }
    }

    /// Records an event on `hosts` in the hashes only, without a line of text. `kind` is an
    /// arbitrary number that tells the kinds of events apart.
    pub(crate) fn record_step(&mut self, now: Instant, kind: u8, hosts: &[u8]) {
        self.add(now, kind, hosts, &[]);
    }

    /// Records an event whose `content` may change with names and wording.
    pub(crate) fn record_content(&mut self, now: Instant, kind: u8, content: &[u8]) {
        self.add(now, kind, &[], content);
    }

    fn add(&mut self, now: Instant, kind: u8, hosts: &[u8], content: &[u8]) {
        self.event_count += 1;
        if self.skips_hashing {
            return;
        }
        let time = now.as_micros().to_le_bytes();
        for part in [time.as_slice(), &[kind], hosts] {
            self.structure_digest.add(part);
            self.full_digest.add(part);
        }
        self.full_digest.add(content);
    }

    /// Records an event as a line of text.
    pub(crate) fn note(&mut self, now: Instant, text: &str) {
        self.record_content(now, 0, text.as_bytes());
        let line = format!("{now:?} {text}");
        if self.verbose {
            println!("{line}");
        }
        self.lines.push_back(line);
        if self.lines.len() > LINES_MAX {
            self.lines.pop_front();
        }
    }

    pub(crate) fn event_count(&self) -> u64 {
        self.event_count
    }

    /// Returns the hash of times, kinds and hosts, and the one that also covers texts and frames.
    pub(crate) fn hash(&self) -> String {
        format!("{} {}", self.structure_digest.hex(), self.full_digest.hex())
    }

    /// Returns the last lines about the hosts that `reason` names, followed by the last lines
    /// overall.
    pub(crate) fn tail(&self, reason: &str) -> Vec<String> {
        let tail_start = self.lines.len().saturating_sub(TAIL_LINES);
        let hosts = hosts_in(reason);
        let matching_lines = self.lines.iter().take(tail_start).filter(|line| {
            let line_hosts = hosts_in(line);
            hosts.iter().any(|host| line_hosts.contains(host))
        });
        let affected_lines: Vec<_> = matching_lines.collect();
        let first_shown = affected_lines.len().saturating_sub(AFFECTED_HOST_LINES);
        affected_lines[first_shown..]
            .iter()
            .copied()
            .chain(self.lines.iter().skip(tail_start))
            .cloned()
            .collect()
    }
}

/// Returns the numbers that a text names as hosts: "host 3", "hosts {3, 7}".
fn hosts_in(text: &str) -> Vec<usize> {
    let mut hosts = Vec::new();
    for part in text.split("host").skip(1) {
        let part = part.trim_start_matches('s').trim_start();
        let end = part.find(|c: char| !(c.is_ascii_digit() || "{}[], ".contains(c)));
        let numbers = part.get(..end.unwrap_or(part.len())).unwrap_or_default();
        let numbers = numbers.split(|c: char| !c.is_ascii_digit());
        hosts.extend(numbers.filter_map(|number| number.parse::<usize>().ok()));
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_numbers_are_parsed_from_a_failure_message() {
        assert_eq!(hosts_in("host 3 goes down while hosts {4, 17} are, and 2 may be"), [3, 4, 17]);
        assert_eq!(hosts_in("permit 12 is open"), Vec::<usize>::new());
    }

    #[test]
    fn tail_includes_older_lines_about_the_hosts_in_the_failure() {
        let mut trace = Trace::new(false);
        trace.note(Instant::ZERO, "host 3 starts");
        for _ in 0..100 {
            trace.note(Instant::ZERO, "host 4 starts");
        }
        let tail = trace.tail("host 3 is at fault");
        assert!(tail.iter().any(|line| line.contains("host 3 starts")));
        assert_eq!(tail.len(), TAIL_LINES + 1);
    }
}
