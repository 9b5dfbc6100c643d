//! Settings of a section in HAProxy's configuration, with those that it inherits from `defaults`.

use std::ops::Range;
use std::time::Duration;

use super::syntax::{backend_range, sections, starts_section, words};

/// HAProxy's defaults for the interval between two checks, and for the number of failures after
/// which a server is down.
const DEFAULT_INTER: Duration = Duration::from_secs(2);
const DEFAULT_FALL: u32 = 3;

/// Returns the lines that the section at line `at` inherits. They come from the `defaults` section
/// that it names with `from`, or else from the last one before it.
pub fn inherited_defaults<'a>(lines: &[&'a str], at: usize) -> Vec<&'a str> {
    let parent_name =
        |head: &str| words(head).skip(1).skip_while(|it| *it != "from").nth(1).map(str::to_owned);
    let find_defaults = |before: usize, name: Option<String>| {
        let is_match = |line: &&str| {
            starts_section(line)
                && words(line).next() == Some("defaults")
                && name.as_deref().is_none_or(|it| words(line).nth(1) == Some(it))
        };
        lines.iter().take(before).rposition(is_match)
    };
    // A `defaults` section may itself inherit from an earlier one.
    let nearest_defaults = find_defaults(
        at,
        lines.get(at).filter(|it| starts_section(it)).and_then(|head| parent_name(head)),
    );
    let starts = Vec::from_iter(std::iter::successors(nearest_defaults, |at| {
        find_defaults(*at, Some(parent_name(lines.get(*at)?)?))
    }));
    starts
        .iter()
        .rev()
        .flat_map(|at| lines.iter().skip(at + 1).take_while(|line| !starts_section(line)))
        .copied()
        .collect()
}

fn with_defaults<'a>(lines: &[&'a str], section: Range<usize>) -> Vec<&'a str> {
    [&inherited_defaults(lines, section.start), lines.get(section).unwrap_or_default()].concat()
}

fn mode<'a>(lines: &[&'a str], section: Range<usize>) -> &'a str {
    let mode = |line: &'a str| {
        let mut words = words(line);
        words.next().filter(|word| *word == "mode").and(words.next())
    };
    with_defaults(lines, section).into_iter().rev().find_map(mode).unwrap_or("tcp")
}

/// Returns whether a frontend in mode `http` sends to a backend in mode `tcp`, which HAProxy
/// refuses.
pub fn needs_http_mode(config: &str, backend: &str) -> bool {
    let lines: Vec<_> = config.lines().collect();
    let sends_to_backend = |section: &Range<usize>| {
        super::syntax::is_used(&lines.get(section.clone()).unwrap_or_default().join("\n"), backend)
    };
    backend_range(&lines, backend).is_some_and(|section| mode(&lines, section) == "tcp")
        && sections(&lines)
            .into_iter()
            .filter(sends_to_backend)
            .any(|it| mode(&lines, it) == "http")
}

/// Returns how long HAProxy needs to check each server of a backend `fall` times, and for a hanging
/// check to time out.
pub fn check_duration(config: &str, backend: &str) -> Duration {
    let lines: Vec<_> = config.lines().collect();
    let backend_lines = with_defaults(&lines, backend_range(&lines, backend).unwrap_or_default());
    let (mut default_timing, mut longest) = ((DEFAULT_INTER, DEFAULT_FALL), Duration::ZERO);
    let timeout = |line: &&str| match words(line).collect::<Vec<_>>()[..] {
        ["timeout", "check", value] => parse_time(value),
        _ => None,
    };
    let timeout = backend_lines.iter().rev().find_map(timeout);
    for line in backend_lines {
        let (mut inter, mut fall) = default_timing;
        for (option, value) in words(line).zip(words(line).skip(1)) {
            match option {
                "inter" => inter = parse_time(value).unwrap_or(inter),
                "fall" => fall = value.parse().unwrap_or(fall),
                _ => {}
            }
        }
        match words(line).next() {
            Some("default-server") => default_timing = (inter, fall),
            Some("server") => {
                // The first check begins within `inter`, may take as long to connect, and then has
                // `timeout check`.
                let first_check_duration = timeout
                    .map(|check_timeout| inter.saturating_mul(2).saturating_add(check_timeout));
                longest = longest
                    .max(inter.saturating_mul(fall))
                    .max(first_check_duration.unwrap_or_default());
            }
            _ => {}
        }
    }
    longest
}

/// Parses a time, whose unit is the millisecond by default (configuration manual, section 2.5).
fn parse_time(text: &str) -> Option<Duration> {
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let microseconds: u64 = match unit {
        "us" => 1,
        "" | "ms" => 1_000,
        "s" => 1_000_000,
        "m" => 60_000_000,
        "h" => 3_600_000_000,
        "d" => 86_400_000_000,
        _ => return None,
    };
    Some(Duration::from_micros(microseconds.saturating_mul(number.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_server_decides_how_long_the_checks_take() {
        let seconds = |text: &str| check_duration(text, "web").as_secs();
        assert_eq!(seconds("backend web\n server a a:80 check\n"), 6);
        let config = "defaults\n default-server inter 5s\nbackend web\n default-server fall 2\n server a a:80\n";
        assert_eq!(seconds(config), 10);
        assert_eq!(seconds(&format!("{config} server b b:80 inter 7000 # fall 9\n")), 14);
        assert_eq!(seconds("defaults\n timeout check 10s\nbackend web\n server a a:80\n"), 14);
    }

    #[test]
    fn a_backend_needs_the_mode_of_its_frontend() {
        let config = "frontend f\n mode http\n default_backend web\nbackend web\n";
        assert!(needs_http_mode(config, "web"));
        assert!(!needs_http_mode(&format!("defaults\n mode http\n{config}"), "web"));
        assert!(!needs_http_mode(&config.replace("http", "tcp"), "web"));
    }
}
