//! Paginated reads of a group's output, including both slots, workers, tasks, jobs and builds. The
//! lines come from the `journal`, or from the log `files` of shims.

mod files;
mod journal;

use baton_base::id::GroupName;
use baton_base::slot::Slot;
use regex::{Regex, RegexBuilder};

use super::kind::{InitSystem, ServiceKind, StartMethod};
use super::launch::state_dir;
use super::supervisor::shim_workers;
use super::systemd::task;
use baton_api::output::{OutputLine, OutputPage, OutputQuery, nginx_log_unit};
use baton_api::text::strip_ansi_codes;
use baton_host::config::{Config, GroupConfig};

/// Lines that one request may ask for.
pub const LINES_MAX: u32 = 10_000;

pub const DEFAULT_LINES: u32 = 50;

const BUILD_SOURCE: &str = "build";

const NGINX_SOURCE: &str = "nginx";

/// Limit on the size of a page, which shares a connection with the messages about permits.
const PAGE_BYTES_MAX: usize = 128 * 1024;

/// Length at which a line is cut.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// Limit on the length of a pattern or a cursor.
const TEXT_BYTES_MAX: usize = 4 * 1024;

/// Limit on the memory of a compiled pattern. Search time grows with that size.
const PATTERN_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Bytes that a line takes beyond its text.
const LINE_OVERHEAD: usize = 100;

/// Fails if the query's pattern is invalid, or if the pattern or a cursor is too long.
pub fn validate(query: &OutputQuery) -> Result<(), String> {
    PageBuilder::new(query).map(drop)
}

/// Reads a page. This also works on a server outside the group, which may have run builds for it.
/// Does blocking I/O.
pub fn read(config: &Config, group: &GroupName, query: &OutputQuery) -> Result<OutputPage, String> {
    let (page, settings) = (PageBuilder::new(query)?, config.groups.get(group));
    match settings
        .and_then(|group_config| ServiceKind::from_config(group_config, InitSystem::detect()))
        .map(ServiceKind::start_method)
    {
        Some(StartMethod::Shim) => {
            let mut directories = shim_workers::worker_dirs(&config.run_dir, group);
            directories
                .extend(Slot::BOTH.map(|slot| state_dir(&config.run_dir, &slot.with_name(group))));
            files::read(&directories, page)
                .map_err(|error| format!("the output cannot be read: {error}"))
        }
        _ if settings.is_none() && InitSystem::detect() != InitSystem::Systemd => {
            Ok(OutputPage::default())
        }
        _ => journal::read(
            group,
            &[units(group, settings), vec![nginx_log_unit(group)]].concat(),
            page,
        )
        .map_err(|error| format!("journalctl: {error}")),
    }
}

/// Returns the last lines of a group in the journal, the oldest first. Does blocking I/O.
pub(crate) fn tail(group: &GroupName, settings: &GroupConfig, max_lines: usize) -> Vec<String> {
    let (units, mut lines, mut before) = (units(group, Some(settings)), Vec::new(), None);
    while let Some(missing_count) =
        max_lines.checked_sub(lines.len()).and_then(|it| u32::try_from(it).ok())
    {
        let query = OutputQuery { lines: Some(missing_count), before, ..OutputQuery::default() };
        let page =
            PageBuilder::new(&query).ok().and_then(|it| journal::read(group, &units, it).ok());
        let Some(page) = page.filter(|it| !it.lines.is_empty()) else { break };
        lines.splice(..0, page.lines.iter().map(|it| format!("{}{}", label(it), it.text)));
        if !page.partial {
            break;
        }
        before = Some(page.first);
    }
    lines
}

/// Returns the prefix for a line of a task, a job, a build or nginx. Lines of the service itself
/// have none.
pub fn label(line: &OutputLine) -> String {
    let has_label =
        matches!(line.source.as_str(), BUILD_SOURCE | NGINX_SOURCE) || line.source.contains(' ');
    if has_label { format!("{}: ", line.source) } else { String::new() }
}

/// Returns the unit under which the journal has the output of a group's builds.
pub fn build_log_unit(group: &GroupName) -> String {
    format!("baton-build-output@{group}.service")
}

fn units(group: &GroupName, settings: Option<&GroupConfig>) -> Vec<String> {
    let service_units = settings.into_iter().flat_map(GroupConfig::unit_patterns);
    service_units.chain(task::patterns(group)).chain([build_log_unit(group)]).collect()
}

struct PageBuilder<'a> {
    query: &'a OutputQuery,
    pattern: Option<Regex>,
    lines: Vec<OutputLine>,
    bytes: usize,
}

impl<'a> PageBuilder<'a> {
    fn new(query: &'a OutputQuery) -> Result<Self, String> {
        if [&query.grep, &query.before, &query.after]
            .into_iter()
            .flatten()
            .any(|it| it.len() > TEXT_BYTES_MAX)
        {
            return Err(format!("a pattern or a place has at most {TEXT_BYTES_MAX} bytes"));
        }
        let pattern = query.grep.as_ref().map(|text| {
            // As `journalctl --grep` does.
            let ignores_case = !text.chars().any(char::is_uppercase);
            let regex = RegexBuilder::new(text).case_insensitive(ignores_case).size_limit(PATTERN_BYTES_MAX).build();
            // Only the last line of the error is kept. The earlier ones draw the position of the
            // mistake.
            let regex = regex.map_err(|error| error.to_string().rsplit("error: ").next().unwrap_or_default().to_owned());
            regex.map_err(|error| format!("{text:?} is no regular expression: {error}. To find a sign such as ( or [, write \\ before it"))
        });
        Ok(Self { query, pattern: pattern.transpose()?, lines: Vec::new(), bytes: 0 })
    }

    fn push_if_matching(&mut self, time_micros: Option<u64>, source: &str, text: &[u8]) {
        let mut text = strip_ansi_codes(&String::from_utf8_lossy(text));
        if text.len() > LINE_BYTES_MAX {
            text = baton_base::text::shorten(&text, LINE_BYTES_MAX);
        }
        if self.pattern.as_ref().is_none_or(|it| it.is_match(&text)) {
            self.bytes += text.len() + source.len() + LINE_OVERHEAD;
            self.lines.push(OutputLine { time_micros, source: source.to_owned(), text });
        }
    }

    fn line_limit(&self) -> usize {
        self.query.lines.unwrap_or(DEFAULT_LINES).min(LINES_MAX) as usize
    }

    fn has_enough_lines(&self) -> bool {
        self.lines.len() >= self.line_limit()
    }

    fn is_full(&self) -> bool {
        self.bytes >= PAGE_BYTES_MAX
    }
}
