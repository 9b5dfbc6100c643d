//! Reads pages from the systemd journal. Positions are `journalctl` cursors, and the empty cursor
//! is before the first entry.

use std::io::{self, BufRead, BufReader, Read as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use baton_base::id::GroupName;
use serde_json::Value;

use super::{BUILD_SOURCE, NGINX_SOURCE, PageBuilder, build_log_unit, nginx_log_unit};
use crate::systemd::task;
use baton_api::output::OutputPage;

/// After this time, a search returns a partial page.
const SEARCH_DURATION: Duration = Duration::from_secs(2);

/// In the syntax of timeout(1).
const JOURNALCTL_TIMEOUT: &str = "6s";

/// Size of an entry as JSON. A larger one is skipped.
const ENTRY_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Exit code of timeout(1) when the time has run out.
const TIMED_OUT: i32 = 124;

pub(super) fn read(
    group: &GroupName,
    units: &[String],
    page: PageBuilder<'_>,
) -> io::Result<OutputPage> {
    let mut command = Command::new("timeout");
    command.args([
        JOURNALCTL_TIMEOUT,
        "journalctl",
        "--quiet",
        "--all",
        "--output=json",
        "--output-fields=MESSAGE,PRIORITY,UNIT,_SYSTEMD_UNIT,OBJECT_SYSTEMD_UNIT",
    ]);
    command.args(units.iter().map(|it| format!("--unit={it}")));
    command.args(page.query.after.is_none().then_some("--reverse"));
    // Not `--after-cursor`: if the cursor's entry is gone, some versions skip the next entry
    // instead.
    command.args(start_cursor(&page).map(|it| format!("--cursor={it}")));
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    // `journalctl` ends when its output is closed.
    let result =
        fill(BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?), group, page);
    // timeout(1) exits with 126 or 127 if it cannot run `journalctl`.
    match child.wait()?.code() {
        Some(TIMED_OUT) => Err(io::ErrorKind::TimedOut.into()),
        Some(126 | 127) => Err(io::ErrorKind::NotFound.into()),
        _ => result,
    }
}

fn start_cursor<'a>(page: &PageBuilder<'a>) -> Option<&'a str> {
    page.query.after.as_deref().or(page.query.before.as_deref()).filter(|it| !it.is_empty())
}

/// Fills a page from `entries`, which run from new to old unless the query has `after`.
fn fill(
    mut entries: impl BufRead,
    group: &GroupName,
    mut page: PageBuilder<'_>,
) -> io::Result<OutputPage> {
    let (start, is_forward, started) =
        (start_cursor(&page), page.query.after.is_some(), Instant::now());
    let since_micros = page.query.since.unwrap_or_default().saturating_mul(1_000_000);
    let (mut first_read_cursor, mut last_read_cursor, mut partial) =
        (None, start.unwrap_or_default().to_owned(), false);
    let mut line = Vec::new();
    while !partial && (&mut entries).take(ENTRY_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
        let entry: Value = serde_json::from_slice(&std::mem::take(&mut line)).unwrap_or_default();
        let Some(cursor) = entry["__CURSOR"].as_str().filter(|it| Some(*it) != start) else {
            continue;
        };
        first_read_cursor.get_or_insert_with(|| cursor.to_owned());
        let time = entry["__REALTIME_TIMESTAMP"].as_str().and_then(|it| it.parse().ok());
        let is_too_old = time.is_some_and(|it: u64| it < since_micros);
        if page.has_enough_lines() || (is_too_old && !is_forward) {
            partial = is_forward;
            break;
        }
        if let Some(source) = source(&entry, group).filter(|_| !is_too_old) {
            page.push_if_matching(time, &source, &message(&entry["MESSAGE"]));
        }
        cursor.clone_into(&mut last_read_cursor);
        partial = page.is_full() || started.elapsed() >= SEARCH_DURATION;
    }
    let (mut lines, first_read_cursor) =
        (page.lines, first_read_cursor.unwrap_or_else(|| last_read_cursor.clone()));
    if !is_forward {
        lines.reverse();
    }
    let (first, last) = if is_forward {
        (first_read_cursor, last_read_cursor)
    } else {
        (last_read_cursor, first_read_cursor)
    };
    Ok(OutputPage { lines, first, last, partial })
}

/// Returns the short name of the unit that wrote an entry, or that a systemd message is about;
/// `None` if the entry should be hidden.
fn source(entry: &Value, group: &GroupName) -> Option<String> {
    if entry["OBJECT_SYSTEMD_UNIT"] == nginx_log_unit(group) {
        return Some(NGINX_SOURCE.to_owned());
    }
    let writer_unit = entry["_SYSTEMD_UNIT"].as_str().filter(|it| *it != "init.scope");
    let unit = writer_unit.or(entry["UNIT"].as_str()).unwrap_or_default();
    // Priority 6 is "info". systemd would add three such lines to each run.
    let is_routine = writer_unit.is_none() && entry["PRIORITY"] == "6";
    if let Some((unit_group, title)) = task::parse_unit_name(unit) {
        return (unit_group == group.as_str() && !is_routine).then_some(title);
    }
    if unit == build_log_unit(group) {
        return writer_unit.map(|_| BUILD_SOURCE.to_owned());
    }
    let unit = unit.strip_suffix(".service").unwrap_or(unit);
    Some(unit.strip_prefix("baton-").unwrap_or(unit).to_owned())
}

/// Returns the bytes of a message. The journal encodes a message with control characters as an
/// array of numbers.
fn message(field: &Value) -> Vec<u8> {
    match field {
        Value::Array(bytes) => {
            bytes.iter().filter_map(|it| u8::try_from(it.as_u64()?).ok()).collect()
        }
        text => text.as_str().unwrap_or_default().into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use baton_api::output::OutputQuery;

    /// Reads a journal whose entry `n` is from second `n`.
    fn page(messages: &[Value], query: &OutputQuery) -> OutputPage {
        let page = PageBuilder::new(query).unwrap();
        let from = start_cursor(&page).map(|it| it.parse::<usize>().unwrap());
        let numbers = match query.after {
            Some(_) => Vec::from_iter(from.unwrap_or(0)..messages.len()),
            None => Vec::from_iter((0..from.map_or(messages.len(), |it| it + 1)).rev()),
        };
        let entry = |n: usize| json!({"__CURSOR": n.to_string(), "__REALTIME_TIMESTAMP": format!("{n}000000"), "_SYSTEMD_UNIT": "baton-web.service", "MESSAGE": messages[n]});
        fill(
            String::from_iter(numbers.into_iter().map(|n| format!("{}\n", entry(n)))).as_bytes(),
            &"web".parse().unwrap(),
            page,
        )
        .unwrap()
    }

    fn texts(page: &OutputPage) -> Vec<&str> {
        page.lines.iter().map(|it| it.text.as_str()).collect()
    }

    #[test]
    fn paging_in_either_direction_returns_each_line_once() {
        let all = Vec::from_iter((0..3000).map(|n| format!("{n:0100}")));
        let journal = Vec::from_iter(all.iter().map(|it| json!(it)));
        for is_forward in [false, true] {
            let mut query = OutputQuery {
                lines: Some(5000),
                after: is_forward.then(String::new),
                ..Default::default()
            };
            let mut pages = vec![page(&journal, &query)];
            while let Some(page_before) = pages.last().filter(|it| it.partial) {
                match is_forward {
                    true => query.after = Some(page_before.last.clone()),
                    false => query.before = Some(page_before.first.clone()),
                }
                pages.push(page(&journal, &query));
            }
            if !is_forward {
                pages.reverse();
            }
            assert!(pages.len() > 2 && Vec::from_iter(pages.iter().flat_map(texts)) == all);
        }
    }

    #[test]
    fn tasks_jobs_and_builds_are_labeled_and_other_groups_hidden() {
        let of = |unit| {
            source(
                &json!({"_SYSTEMD_UNIT": format!("baton-{unit}.service")}),
                &"web".parse().unwrap(),
            )
        };
        let units =
            ["task-web:migrate:p7", "job-web.mail:2", "build-output@web", "job-web.eu.mail"];
        let names = [Some("task migrate"), Some("job mail"), Some("build"), None];
        assert_eq!(units.map(of), names.map(|it| it.map(str::to_owned)));
    }

    #[test]
    fn pattern_matches_non_ascii_letters() {
        for pattern in ["größe überschritten", r"^\w+ \w+$", "Ü.ER"] {
            let query = OutputQuery { grep: Some(pattern.to_owned()), ..Default::default() };
            assert_eq!(page(&[json!("GRÖßE ÜBERSCHRITTEN")], &query).lines.len(), 1, "{pattern}");
        }
    }

    #[test]
    fn grep_finds_last_matches_and_follows_from_the_end() {
        let mut journal = vec![
            json!("Error 0"),
            json!(b"\x1b[31mERROR\x1b[0m 1"),
            json!("error 2"),
            json!("fine"),
        ];
        let errors = OutputQuery { grep: Some("error".to_owned()), ..Default::default() };
        assert_eq!(
            texts(&page(&journal, &OutputQuery { since: Some(1), ..errors.clone() })),
            ["ERROR 1", "error 2"]
        );
        assert_eq!(
            texts(&page(
                &journal,
                &OutputQuery { grep: Some("Error".to_owned()), ..errors.clone() }
            )),
            ["Error 0"]
        );
        let end = page(&journal, &OutputQuery { lines: Some(0), ..errors.clone() });
        journal.push(json!("error 4"));
        assert_eq!(
            (
                texts(&end),
                texts(&page(&journal, &OutputQuery { after: Some(end.last.clone()), ..errors }))
            ),
            (vec![], vec!["error 4"])
        );
    }
}
