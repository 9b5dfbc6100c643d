//! Parses `NAME=value` lines the way systemd does for `EnvironmentFile=` (systemd.exec(5)). A value
//! may span several lines.

/// `sed` arguments that remove a byte order mark and each `export` from such a file, without
/// changing any value. The pattern matches whole assignments, so that it skips the continuation
/// lines of a value.
pub const SED_FOR_SYSTEMD: [&str; 2] = [
    "-zE",
    r#"s/^\xEF\xBB\xBF//;s/(^|\n)[ \t]*(export[ \t]+)?([A-Za-z0-9_.:-]+[ \t]*=([ \t]*('[^']*'|"([^"\\]|\\.)*"))*([^\n\\]|\\.)*)/\1\3/g"#,
];

/// Like [`SED_FOR_SYSTEMD`], for a container engine, which reads line by line. Comments are removed
/// too, because Docker rejects one that is not UTF-8.
pub const SED_FOR_ENGINES: [&str; 2] =
    ["-E", r"1s/^\xEF\xBB\xBF//;/^[ \t]*#/d;s/^[ \t]*export[ \t]+//"];

const BLANKS: [char; 2] = [' ', '\t'];
const LINE_ENDS: [char; 2] = ['\n', '\r'];

/// A line that is neither empty nor a comment, with the continuation lines of its value.
#[derive(Debug, PartialEq, Eq)]
pub struct EnvEntry<'a> {
    /// Number of its first line.
    pub line: usize,
    /// Text before `=`, without `export`.
    pub name: &'a str,
    /// Whether `export` or a byte order mark precedes the name. systemd would drop such a line.
    pub has_prefix: bool,
    /// Part after `=`; `None` if the line has no `=`.
    pub value: Option<EnvValue<'a>>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct EnvValue<'a> {
    /// All text after `=`.
    pub raw: &'a str,
    /// The rest of the raw text, starting at the first character outside of quotes. Quotes have no
    /// special meaning in this part.
    pub unquoted_tail: &'a str,
    /// Whether a quote is still open at the end of the file.
    pub has_open_quote: bool,
    /// Text that the service gets.
    pub text: String,
}

pub fn parse_entries(text: &str) -> Vec<EnvEntry<'_>> {
    let mut rest = text.strip_prefix('\u{feff}').unwrap_or(text);
    let (has_bom, mut line, mut entries) = (rest.len() < text.len(), 1, Vec::new());
    while !rest.is_empty() {
        let start = rest.trim_start_matches(BLANKS);
        let is_comment = start.starts_with(['#', ';']);
        let end = start
            .find(|character| LINE_ENDS.contains(&character) || (character == '=' && !is_comment));
        let (key, after_key) = start.split_at(end.unwrap_or(start.len()));
        let value = after_key.strip_prefix('=').map(parse_value);
        let after_value =
            after_key.get(value.as_ref().map_or(0, |it| it.raw.len() + 1)..).unwrap_or_default();
        if !is_comment && (!key.is_empty() || value.is_some()) {
            let name = without_export(key.trim_end_matches(BLANKS));
            let has_prefix = name != key.trim_end_matches(BLANKS) || (has_bom && line == 1);
            entries.push(EnvEntry { line, name, has_prefix, value });
        }
        let (consumed, next) = rest.split_at(rest.len() - after_value.len().saturating_sub(1));
        (line, rest) = (line + consumed.matches('\n').count(), next);
    }
    entries
}

/// Strips a leading `export` keyword.
pub fn without_export(text: &str) -> &str {
    let rest = text.strip_prefix("export").filter(|rest| rest.starts_with(BLANKS));
    rest.map_or(text, |rest| rest.trim_start_matches(BLANKS))
}

/// Returns whether systemd passes on a variable of this name.
pub fn is_valid_name(name: &str) -> bool {
    let is_name_char = |it: char| it.is_ascii_alphanumeric() || it == '_';
    name.starts_with(|it: char| !it.is_ascii_digit()) && name.chars().all(is_name_char)
}

pub fn looks_like_name(name: &str) -> bool {
    let is_name_char =
        |character: char| character.is_alphanumeric() || matches!(character, '_' | '-' | '.' | ':');
    !name.is_empty() && name.chars().all(is_name_char)
}

/// Parses the value at the start of `rest`.
fn parse_value(rest: &str) -> EnvValue<'_> {
    let (mut text, mut quote, mut unquoted_start) = (String::new(), None, None);
    let (mut chars, mut end, mut trimmed_len) = (rest.char_indices(), rest.len(), 0);
    while let Some((index, character)) = chars.next() {
        match (quote, character) {
            (None, '\n' | '\r') => {
                end = index;
                break;
            }
            (None, ' ' | '\t') => {
                text.extend(unquoted_start.map(|_| character));
                continue;
            }
            (None, '"' | '\'') if unquoted_start.is_none() => quote = Some(character),
            (Some(open), _) if character == open => quote = None,
            (None, '\\') => {
                unquoted_start.get_or_insert(index);
                text.extend(
                    chars.next().map(|(_, next)| next).filter(|it| !LINE_ENDS.contains(it)),
                );
            }
            (Some('"'), '\\') => match chars.next() {
                Some((_, '\n')) | None => {}
                Some((_, next @ ('"' | '\\' | '`' | '$'))) => text.push(next),
                Some((_, next)) => text.extend([character, next]),
            },
            (None, _) => {
                unquoted_start.get_or_insert(index);
                text.push(character);
            }
            (Some(_), _) => text.push(character),
        }
        trimmed_len = text.len();
    }
    text.truncate(trimmed_len);
    let (raw, _) = rest.split_at(end);
    EnvValue {
        raw,
        unquoted_tail: raw.split_at(unquoted_start.unwrap_or(end)).1,
        has_open_quote: quote.is_some(),
        text,
    }
}

/// Returns the name and value of each assignment, once for each way in which systemd, an engine or
/// a library might parse it.
pub fn interpretations(text: &str) -> Vec<(String, String)> {
    let named_entries = parse_entries(text).into_iter().filter(|entry| looks_like_name(entry.name));
    let mut assignments: Vec<_> = named_entries
        .filter_map(|entry| Some((entry.name.to_owned(), entry.value?.text)))
        .collect();
    for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
        let name = without_export(name.trim_start_matches('\u{feff}').trim());
        let without_comment = value.split(" #").next().unwrap_or(value);
        let unquoted = |text: &str| text.trim().trim_matches(['"', '\'']).to_owned();
        let forms = [value.to_owned(), unquoted(value), unquoted(without_comment)];
        assignments.extend(
            forms
                .into_iter()
                .filter(|_| looks_like_name(name))
                .map(|value| (name.to_owned(), value)),
        );
    }
    assignments
}
