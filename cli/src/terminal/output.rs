//! Output of the commands (text for users, JSON for scripts), and yes/no prompts.

use std::borrow::Cow;
use std::io::IsTerminal;
use std::time::Duration;

use baton_host::kernel::wait_for_input;

use clap::ValueEnum;
use serde::Serialize;

/// Maximum width to which table cells are padded. One long cell, which may come from another
/// server, must not stretch all rows.
const COLUMN_WIDTH_MAX: usize = 200;

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Text for people.
    #[default]
    Text,
    /// JSON with a stable schema.
    Json,
}

/// With the value `text`, a command with JSON output prints its progress as text on standard error.
/// It is a variable, because the CI integrations also run versions that would refuse an option.
const PROGRESS_VARIABLE: &str = "BATON_PROGRESS";

impl OutputFormat {
    /// Returns the format of the lines that come before the result.
    pub fn progress(self) -> Self {
        let wants_text = std::env::var_os(PROGRESS_VARIABLE).is_some_and(|value| value == "text");
        if wants_text { Self::Text } else { self }
    }

    /// Prints a line in the format of [`Self::progress`].
    pub fn print_progress(self, line: &str) {
        if self.progress() == self { print_line(line) } else { eprint_line(line) }
    }

    /// Returns the option that selects this format in another `baton` command.
    pub fn as_flag(self) -> &'static str {
        match self {
            Self::Text => "--output=text",
            Self::Json => "--output=json",
        }
    }
}

/// Prints `value` as JSON, or as the string that `text` returns for it.
pub fn show<T: Serialize>(format: OutputFormat, value: &T, text: impl FnOnce(&T) -> String) {
    match format {
        OutputFormat::Json => print_line(&serde_json::to_string(value).unwrap_or_default()),
        OutputFormat::Text => print_line(text(value).trim_end()),
    }
}

/// Reports a completed action, as text or as JSON.
pub fn print_done(format: OutputFormat, value: serde_json::Value, message: &str) {
    show(format, &value, |_| message.to_owned());
}

/// Prints a line to standard output. Unlike `println!`, it does not panic on a closed pipe.
pub fn print_line(text: &str) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stdout(), "{}", printable(text));
}

/// Prints a line to standard error.
pub fn eprint_line(line: &str) {
    use std::io::Write as _;
    // Use a single write, or ssh may insert standard output between the line and its newline.
    let _ = std::io::stderr().write_all(format!("{}\n", printable(line)).as_bytes());
}

/// Asks whether to continue. Enter means yes, and so does the absence of a terminal.
pub fn confirm_default_yes(question: &str) -> bool {
    prompt_yes_no(std::io::stdout(), &format!("{question} [Y/n] "), true, None).unwrap_or(true)
}

/// Returns `true` only if a user types "yes" on a terminal.
pub fn confirm_explicitly(question: &str) -> bool {
    prompt_yes_no(std::io::stderr(), &format!("{question} [y/N] "), false, None) == Some(true)
}

/// Like [`confirm_explicitly`], for an optional step. A timeout counts as no.
pub fn confirm_offer(offer: &str) -> bool {
    prompt_yes_no(std::io::stderr(), &format!("{offer} [y/N] "), false, Some(PROMPT_TIMEOUT))
        == Some(true)
}

/// After this time, a prompt counts as unattended.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(30);

fn has_no_input_for(time: Duration) -> bool {
    wait_for_input(std::io::stdin(), Some(time)).is_ok_and(|has_input| !has_input)
}

/// Returns the user's answer, or `None` without a terminal or after a timeout.
fn prompt_yes_no(
    mut terminal: impl std::io::Write + IsTerminal,
    question: &str,
    default: bool,
    timeout: Option<Duration>,
) -> Option<bool> {
    if !std::io::stdin().is_terminal() || !terminal.is_terminal() {
        return None;
    }
    let _ = write!(terminal, "{question}");
    let _ = terminal.flush();
    if timeout.is_some_and(has_no_input_for) {
        let _ = writeln!(terminal);
        return None;
    }
    let mut answer = String::new();
    let is_read = std::io::stdin().read_line(&mut answer).is_ok_and(|bytes| bytes > 0);
    match answer.trim().to_lowercase().as_str() {
        "" => Some(is_read && default),
        answer => Some(matches!(answer, "y" | "yes")),
    }
}

/// Escapes control characters, except newlines and tabs. Much of the output comes from services and
/// other nodes, and a terminal would obey their control sequences. The escapes are those of JSON,
/// so JSON output keeps its value.
pub fn printable(text: &str) -> Cow<'_, str> {
    escape_chars(text, |c| c.is_control() && !matches!(c, '\n' | '\t'))
}

/// Like [`printable`], but also escapes newlines and tabs, so that the text cannot pose as several
/// lines.
pub fn single_line(text: &str) -> Cow<'_, str> {
    escape_chars(text, char::is_control)
}

fn escape_chars(text: &str, needs_escape: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&needs_escape) {
        return text.into();
    }
    let escape = |c: char| match c {
        c if !needs_escape(c) => c.to_string(),
        '\n' => "\\n".to_owned(),
        '\r' => "\\r".to_owned(),
        '\t' => "\\t".to_owned(),
        c => format!("\\u{:04x}", u32::from(c)),
    };
    text.chars().map(escape).collect()
}

/// Formats a table. Each column is as wide as its widest cell.
pub fn table(headings: &[&str], rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<_>> =
        rows.iter().map(|row| row.iter().map(|cell| single_line(cell)).collect()).collect();
    let mut widths: Vec<usize> = headings.iter().map(|cell| cell.len()).collect();
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let line = |cells: Vec<&str>| {
        let padded = cells
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:0$}", width.min(&COLUMN_WIDTH_MAX)));
        padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    let mut lines = vec![line(headings.to_vec())];
    lines.extend(rows.iter().map(|row| line(row.iter().map(AsRef::as_ref).collect())));
    lines.join("\n")
}

/// Returns the value as text, or a dash.
pub fn or_dash<T: ToString>(value: Option<&T>) -> String {
    value.map_or_else(|| "-".to_owned(), ToString::to_string)
}

/// Returns the values in one line, or a dash.
pub fn joined_or_dash(values: &[String]) -> String {
    if values.is_empty() { "-".to_owned() } else { values.join(" ") }
}

/// Returns the first digits of an id, which are enough to tell it from the others in a table.
pub fn short_id(id: &str) -> String {
    id.chars().take(10).collect()
}

pub fn yes_or_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

/// Formats the names to which a right is limited, for a table. `None` means that it applies to all.
pub fn scope_cell(names: Option<&Vec<String>>) -> String {
    match names {
        None => "all".to_owned(),
        Some(names) if names.is_empty() => "-".to_owned(),
        Some(names) => names.join(" "),
    }
}

#[cfg(test)]
mod tests {
    use baton_api::view::{format_bytes, format_local_time};

    use super::*;

    #[test]
    fn columns_line_up() {
        let rows =
            vec![vec!["a".to_owned(), "bcd".to_owned()], vec!["efgh".to_owned(), "i".to_owned()]];
        assert_eq!(table(&["X", "Y"], &rows), "X     Y\na     bcd\nefgh  i");
    }

    #[test]
    fn untrusted_text_cannot_move_the_cursor_or_add_rows() {
        let evil = "x\u{1b}[2J\u{9b}1A\ny\r".to_owned();
        assert_eq!(printable(&evil), "x\\u001b[2J\\u009b1A\ny\\r");
        assert_eq!(table(&["A"], &[vec![evil]]), "A\nx\\u001b[2J\\u009b1A\\ny\\r");
        let json = serde_json::json!("\u{9b}").to_string();
        assert_eq!(serde_json::from_str::<String>(&printable(&json)).unwrap(), "\u{9b}");
    }

    #[test]
    fn byte_counts_use_a_fitting_unit() {
        assert_eq!(
            [format_bytes(0), format_bytes(1023), format_bytes(1536), format_bytes(5 << 30)],
            ["0 B", "1023 B", "1.5 KiB", "5.0 GiB"]
        );
    }

    #[test]
    fn timestamps_are_shown_as_dates() {
        let shown = format_local_time(1_700_000_000);
        // It is the 14th or the 15th, depending on the time zone.
        assert!(shown.starts_with("2023-11-1"), "{shown}");
    }
}
