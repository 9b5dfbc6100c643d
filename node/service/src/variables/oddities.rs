//! Lines that a service does not get as their author probably meant them, which is as libraries for `.env` read them.

use super::entries::{Entry, Value, entries, is_name, is_plain_name, without_export};
use baton_files::saved::is_foreign;

/// Program that reads the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// systemd's `EnvironmentFile`.
    Systemd,
    /// Docker's `--env-file`.
    Docker,
    /// podman's `--env-file`.
    Podman,
}

/// Peculiarity of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Oddity {
    /// `export` or a byte order mark, which baton removes.
    Prefix,
    NotUtf8,
    SpaceInName,
    Name,
    NoAssignment,
    Comment,
    Backslash,
    Continued,
    OpenQuote,
    AfterQuote,
    LineBreak,
    Reference,
    Quotes,
    Blanks,
}

/// Odd line. It holds no part of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OddLine {
    pub line: usize,
    /// Name of the variable, unless the line may be a part of a key.
    pub name: Option<String>,
    pub oddity: Oddity,
}

impl Oddity {
    /// Whether the reader refuses the whole file, so that the service cannot start.
    pub fn is_fatal(self, reader: Reader) -> bool {
        matches!(self, Self::NotUtf8 | Self::SpaceInName) && reader != Reader::Podman
    }

    /// Says what the reader makes of the line, and how to write it instead.
    pub fn in_words(self, reader: Reader) -> String {
        let name = match reader {
            Reader::Systemd => "systemd",
            Reader::Docker => "Docker",
            Reader::Podman => "podman",
        };
        let or_quote =
            if reader == Reader::Systemd { ", or put the value in single quotes" } else { "" };
        let start = if self.is_fatal(reader) { ", so the service cannot start" } else { "" };
        match self {
            Self::Prefix => format!(
                "begins with `export` or a byte order mark, which {name} does not know. It counts from the next deployment or `baton restart` on"
            ),
            Self::NotUtf8 => format!("is not in UTF-8{start}. Save the file in that encoding"),
            Self::SpaceInName => format!(
                "has a space before any =, or is part of a value of several lines{start}. {name} reads only lines NAME=value"
            ),
            Self::Name => format!(
                "is dropped: {name} takes only names of letters, digits and _, with no digit first"
            ),
            Self::NoAssignment => "sets nothing, because it has no =".to_owned(),
            Self::Comment => format!(
                "has a comment, which {name} takes for a part of the value. Give it a line of its own{or_quote}"
            ),
            Self::Backslash => format!(
                "has a backslash, which {name} drops. To keep it, put the value in single quotes"
            ),
            Self::Continued => format!(
                "ends with a backslash, so {name} takes the next line for a part of the value. Put the value in single quotes"
            ),
            Self::OpenQuote => format!(
                "has a quote that never ends, so {name} takes all further lines for its value"
            ),
            Self::AfterQuote => format!(
                "has text after its closing quote, which {name} adds to the value. Is a quote missing?"
            ),
            Self::LineBreak => format!(
                "has \\n, which {name} does not turn into a line break. Write a real one{or_quote}"
            ),
            Self::Reference => format!(
                "refers to a variable with $, which {name} does not replace. Write the whole value{or_quote}"
            ),
            Self::Quotes => {
                format!("is in quotes, which {name} takes for a part of the value. Remove them")
            }
            Self::Blanks => format!("has spaces around its value, which {name} keeps"),
        }
    }
}

/// Returns the odd lines of a file, each with its worst oddities.
pub fn odd_lines(text: &str, reader: Reader) -> Vec<OddLine> {
    let odd = |line, name: &str, value: &str, oddities: [Option<Oddity>; 2]| {
        // The last line of a key in Base64 looks like a name with an empty value.
        let is_shown = is_name(name)
            && name.len() <= 128
            && !value.trim_matches(['=', '"', '\'', ' ']).is_empty();
        let name = is_shown.then(|| name.to_owned());
        oddities.into_iter().flatten().map(move |oddity| OddLine {
            line,
            name: name.clone(),
            oddity,
        })
    };
    if reader == Reader::Systemd {
        let of_entry = |entry: &Entry<'_>| {
            let prefix = (entry.has_prefix && entry.value.is_some() && is_plain_name(entry.name))
                .then_some(Oddity::Prefix);
            let written = entry.value.as_ref().map_or("", |it| it.written);
            odd(entry.line, entry.name, written, [prefix, for_systemd(entry)])
        };
        return entries(text).iter().flat_map(of_entry).collect();
    }
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim_start));
    let of_line = |(line, whole): (usize, &str)| {
        let text = without_export(whole);
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        odd(
            line,
            name.trim(),
            value,
            [(text != whole).then_some(Oddity::Prefix), for_engines(text)],
        )
    };
    lines.filter(|(_, it)| !it.is_empty() && !it.starts_with('#')).flat_map(of_line).collect()
}

fn for_systemd(Entry { name, value, .. }: &Entry<'_>) -> Option<Oddity> {
    let Some(Value { written, plain, is_open, text }) = value else {
        return Some(Oddity::NoAssignment);
    };
    let quoted = written.strip_suffix(plain).unwrap_or_default().trim_start();
    let in_double_quotes =
        if quoted.starts_with('"') { quoted.replace("\\\\", "") } else { String::new() };
    let begins_with_comment = plain.starts_with('#') && plain != written;
    first([
        (name.contains(is_foreign) || text.contains(is_foreign), Oddity::NotUtf8),
        (!is_plain_name(name), Oddity::Name),
        (*is_open, Oddity::OpenQuote),
        (begins_with_comment || has_comment(plain), Oddity::Comment),
        (!quoted.is_empty() && !plain.is_empty(), Oddity::AfterQuote),
        (plain.contains("\\\n"), Oddity::Continued),
        (plain.contains('\\'), Oddity::Backslash),
        (in_double_quotes.contains("\\n"), Oddity::LineBreak),
        (
            has_reference(plain) || has_reference(&in_double_quotes.replace("\\$", "")),
            Oddity::Reference,
        ),
    ])
}

fn for_engines(line: &str) -> Option<Oddity> {
    let (name, value) = line.split_once('=').unwrap_or((line, ""));
    first([
        (line.contains(is_foreign), Oddity::NotUtf8),
        (name.is_empty() || name.contains([' ', '\t']), Oddity::SpaceInName),
        (name == line, Oddity::NoAssignment),
        (value.trim_start().starts_with(['"', '\'']), Oddity::Quotes),
        (has_comment(value), Oddity::Comment),
        // An engine has no way to write a `$` that is clearly meant as it is, so only the form with braces counts.
        (value.contains("${"), Oddity::Reference),
        (value != value.trim(), Oddity::Blanks),
    ])
}

fn first<const N: usize>(rules: [(bool, Oddity); N]) -> Option<Oddity> {
    rules.into_iter().find_map(|(applies, oddity)| applies.then_some(oddity))
}

fn has_comment(text: &str) -> bool {
    text.contains(" #") || text.contains("\t#")
}

fn has_reference(text: &str) -> bool {
    let begins_name = |it: char| it.is_ascii_alphabetic() || matches!(it, '_' | '{');
    text.split('$').skip(1).any(|rest| rest.starts_with(begins_name))
}
