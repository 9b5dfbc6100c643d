//! Finds the lines of an env file that systemd or a container engine reads differently than `.env`
//! libraries do. Their author probably expected the behavior of those libraries.

use super::parser::{
    EnvEntry, EnvValue, is_valid_name, looks_like_name, parse_entries, without_export,
};
use baton_files::text_file::is_escaped_byte;

/// Program that reads the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnvFileConsumer {
    /// systemd's `EnvironmentFile`.
    Systemd,
    /// Docker's `--env-file`.
    Docker,
    /// podman's `--env-file`.
    Podman,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LintKind {
    /// `export` or a byte order mark, which baton removes.
    Prefix,
    NotUtf8,
    SpaceInName,
    InvalidName,
    NoAssignment,
    InlineComment,
    Backslash,
    LineContinuation,
    OpenQuote,
    TextAfterQuote,
    EscapedNewline,
    VariableReference,
    Quotes,
    SurroundingSpaces,
}

/// A suspicious line. It holds no part of the value, which may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lint {
    pub line: usize,
    /// Name of the variable; `None` if the line may be part of a private key.
    pub name: Option<String>,
    pub kind: LintKind,
}

impl LintKind {
    /// Returns whether the consumer rejects the whole file, so that the service cannot start.
    pub fn is_fatal(self, consumer: EnvFileConsumer) -> bool {
        matches!(self, Self::NotUtf8 | Self::SpaceInName) && consumer != EnvFileConsumer::Podman
    }

    /// Explains how the consumer interprets the line, and how to write it instead.
    pub fn describe(self, consumer: EnvFileConsumer) -> String {
        let name = match consumer {
            EnvFileConsumer::Systemd => "systemd",
            EnvFileConsumer::Docker => "Docker",
            EnvFileConsumer::Podman => "podman",
        };
        let or_quote = if consumer == EnvFileConsumer::Systemd {
            ", or put the value in single quotes"
        } else {
            ""
        };
        let fatal_suffix =
            if self.is_fatal(consumer) { ", so the service cannot start" } else { "" };
        match self {
            Self::Prefix => format!(
                "begins with `export` or a byte order mark, which {name} does not know. It counts from the next deployment or `baton restart` on"
            ),
            Self::NotUtf8 => {
                format!("is not in UTF-8{fatal_suffix}. Save the file in that encoding")
            }
            Self::SpaceInName => format!(
                "has a space before any =, or is part of a value of several lines{fatal_suffix}. {name} reads only lines NAME=value"
            ),
            Self::InvalidName => format!(
                "is dropped: {name} takes only names of letters, digits and _, with no digit first"
            ),
            Self::NoAssignment => "sets nothing, because it has no =".to_owned(),
            Self::InlineComment => format!(
                "has a comment, which {name} takes for a part of the value. Give it a line of its own{or_quote}"
            ),
            Self::Backslash => format!(
                "has a backslash, which {name} drops. To keep it, put the value in single quotes"
            ),
            Self::LineContinuation => format!(
                "ends with a backslash, so {name} takes the next line for a part of the value. Put the value in single quotes"
            ),
            Self::OpenQuote => format!(
                "has a quote that never ends, so {name} takes all further lines for its value"
            ),
            Self::TextAfterQuote => format!(
                "has text after its closing quote, which {name} adds to the value. Is a quote missing?"
            ),
            Self::EscapedNewline => format!(
                "has \\n, which {name} does not turn into a line break. Write a real one{or_quote}"
            ),
            Self::VariableReference => format!(
                "refers to a variable with $, which {name} does not replace. Write the whole value{or_quote}"
            ),
            Self::Quotes => {
                format!("is in quotes, which {name} takes for a part of the value. Remove them")
            }
            Self::SurroundingSpaces => format!("has spaces around its value, which {name} keeps"),
        }
    }
}

/// Returns the most serious lint of each line, and a separate one for a prefix.
pub fn lint_file(text: &str, consumer: EnvFileConsumer) -> Vec<Lint> {
    let make_lints = |line, name: &str, value: &str, kinds: [Option<LintKind>; 2]| {
        // The last line of a key in Base64 looks like a name with an empty value.
        let may_show_name = looks_like_name(name)
            && name.len() <= 128
            && !value.trim_matches(['=', '"', '\'', ' ']).is_empty();
        let name = may_show_name.then(|| name.to_owned());
        kinds.into_iter().flatten().map(move |kind| Lint { line, name: name.clone(), kind })
    };
    if consumer == EnvFileConsumer::Systemd {
        let lint_entry = |entry: &EnvEntry<'_>| {
            let prefix = (entry.has_prefix && entry.value.is_some() && is_valid_name(entry.name))
                .then_some(LintKind::Prefix);
            let raw_value = entry.value.as_ref().map_or("", |it| it.raw);
            make_lints(entry.line, entry.name, raw_value, [prefix, lint_for_systemd(entry)])
        };
        return parse_entries(text).iter().flat_map(lint_entry).collect();
    }
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim_start));
    let lint_line = |(line, full_line): (usize, &str)| {
        let text = without_export(full_line);
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        make_lints(
            line,
            name.trim(),
            value,
            [(text != full_line).then_some(LintKind::Prefix), lint_for_engines(text)],
        )
    };
    lines.filter(|(_, it)| !it.is_empty() && !it.starts_with('#')).flat_map(lint_line).collect()
}

fn lint_for_systemd(EnvEntry { name, value, .. }: &EnvEntry<'_>) -> Option<LintKind> {
    let Some(EnvValue { raw: raw_value, unquoted_tail, has_open_quote, text }) = value else {
        return Some(LintKind::NoAssignment);
    };
    let quoted_part = raw_value.strip_suffix(unquoted_tail).unwrap_or_default().trim_start();
    let in_double_quotes =
        if quoted_part.starts_with('"') { quoted_part.replace("\\\\", "") } else { String::new() };
    let begins_with_comment = unquoted_tail.starts_with('#') && unquoted_tail != raw_value;
    first_match([
        (name.contains(is_escaped_byte) || text.contains(is_escaped_byte), LintKind::NotUtf8),
        (!is_valid_name(name), LintKind::InvalidName),
        (*has_open_quote, LintKind::OpenQuote),
        (begins_with_comment || has_comment(unquoted_tail), LintKind::InlineComment),
        (!quoted_part.is_empty() && !unquoted_tail.is_empty(), LintKind::TextAfterQuote),
        (unquoted_tail.contains("\\\n"), LintKind::LineContinuation),
        (unquoted_tail.contains('\\'), LintKind::Backslash),
        (in_double_quotes.contains("\\n"), LintKind::EscapedNewline),
        (
            has_reference(unquoted_tail) || has_reference(&in_double_quotes.replace("\\$", "")),
            LintKind::VariableReference,
        ),
    ])
}

fn lint_for_engines(line: &str) -> Option<LintKind> {
    let (name, value) = line.split_once('=').unwrap_or((line, ""));
    first_match([
        (line.contains(is_escaped_byte), LintKind::NotUtf8),
        (name.is_empty() || name.contains([' ', '\t']), LintKind::SpaceInName),
        (name == line, LintKind::NoAssignment),
        (value.trim_start().starts_with(['"', '\'']), LintKind::Quotes),
        (has_comment(value), LintKind::InlineComment),
        // An engine has no way to escape a `$`, so only the form with braces counts as a reference.
        (value.contains("${"), LintKind::VariableReference),
        (value != value.trim(), LintKind::SurroundingSpaces),
    ])
}

fn first_match<const N: usize>(rules: [(bool, LintKind); N]) -> Option<LintKind> {
    rules.into_iter().find_map(|(applies, kind)| applies.then_some(kind))
}

fn has_comment(text: &str) -> bool {
    text.contains(" #") || text.contains("\t#")
}

fn has_reference(text: &str) -> bool {
    let begins_name =
        |character: char| character.is_ascii_alphabetic() || matches!(character, '_' | '{');
    text.split('$').skip(1).any(|rest| rest.starts_with(begins_name))
}
