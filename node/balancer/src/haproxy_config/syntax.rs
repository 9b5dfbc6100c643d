//! Splits HAProxy's configuration into words and sections, and expands its variables (configuration
//! manual, section 2).

use std::collections::BTreeMap;
use std::ops::Range;

/// Words that begin a section.
const SECTION_KEYWORDS: [&str; 19] = [
    "acme",
    "backend",
    "cache",
    "crt-store",
    "defaults",
    "fcgi-app",
    "frontend",
    "global",
    "http-errors",
    "listen",
    "log-forward",
    "log-profile",
    "mailers",
    "peers",
    "program",
    "resolvers",
    "ring",
    "traces",
    "userlist",
];

/// Longest value of a word in bytes. Each `setenv` could double it.
const VALUE_BYTES_MAX: usize = 4096;

/// Returns the byte ranges of a line's words. Quotes and backslashes can keep spaces in a word.
pub fn word_ranges(line: &str) -> Vec<Range<usize>> {
    let (code, mut ranges) = (split_comment(line).0, Vec::new());
    let (mut start, mut quote, mut is_escaped) = (None, None, false);
    for (at, c) in code.char_indices() {
        match (quote, c) {
            _ if core::mem::take(&mut is_escaped) => {}
            (None, ' ' | '\t' | '\r') => {
                ranges.extend(start.take().map(|start| start..at));
                continue;
            }
            (None | Some('"'), '\\') => is_escaped = true,
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), c) if c == open => quote = None,
            _ => {}
        }
        start.get_or_insert(at);
    }
    ranges.extend(start.map(|start| start..code.len()));
    ranges
}

/// Returns the words of a line as they are written.
pub fn raw_words(line: &str) -> impl Iterator<Item = &str> {
    word_ranges(line).into_iter().filter_map(|range| line.get(range))
}

/// Returns the words of a line, without the quotes around a word.
pub fn words(line: &str) -> impl Iterator<Item = &str> {
    raw_words(line).map(|word| word.trim_matches(['"', '\'']))
}

/// Returns the first word of a line.
pub fn keyword(line: &str) -> &str {
    words(line).next().unwrap_or_default()
}

/// Returns a line with another word at this position.
pub fn with_word_at(line: &str, position: usize, word: &str) -> String {
    let mut changed = line.to_owned();
    if let Some(range) = word_ranges(line).into_iter().nth(position) {
        changed.replace_range(range, word);
    }
    changed
}

/// Adds words to a line, before its comment.
pub fn append_words(line: &str, words: &[String]) -> String {
    let end = word_ranges(line).last().map_or(0, |range| range.end);
    let (code, trailer) = line.split_at(end);
    let gap = if trailer.starts_with('#') && !words.is_empty() { " " } else { "" };
    words.iter().fold(code.to_owned(), |line, word| format!("{line} {word}")) + gap + trailer
}

/// Splits a line at the `#` that begins its comment.
pub fn split_comment(line: &str) -> (&str, &str) {
    let (mut quote, mut is_escaped) = (None, false);
    for (at, c) in line.char_indices() {
        if core::mem::take(&mut is_escaped) {
            continue;
        }
        match (quote, c) {
            (None, '#') => return line.split_at(at),
            (None | Some('"'), '\\') => is_escaped = true,
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), c) if c == open => quote = None,
            _ => {}
        }
    }
    (line, "")
}

/// Values of the variables that a configuration can use.
#[derive(Clone, Debug, Default)]
pub struct ConfigVariables(BTreeMap<String, String>);

impl ConfigVariables {
    /// Applies `setenv` and `presetenv` to the variables with which HAProxy is started.
    pub fn from_config(config: &str, environment: &BTreeMap<String, String>) -> Self {
        let mut variables = Self(environment.clone());
        let lines = Vec::from_iter(config.lines());
        for (line, depth) in lines.iter().zip(condition_depths(&lines)) {
            let [setting @ ("setenv" | "presetenv"), name, word] =
                raw_words(line).collect::<Vec<_>>()[..]
            else {
                continue;
            };
            let name = name.trim_matches(['"', '\'']);
            if setting == "setenv" || !variables.0.contains_key(name) {
                // The value is unknown if the line is inside an `.if`, whose condition baton does
                // not evaluate.
                match variables.expand(word).filter(|_| depth == 0) {
                    Some(value) => variables.0.insert(name.to_owned(), value),
                    None => variables.0.remove(name),
                };
            }
        }
        variables
    }

    /// Expands the quotes, escapes and variables of a word as HAProxy does; `None` if a variable is
    /// unknown.
    pub fn expand(&self, word: &str) -> Option<String> {
        let (mut text, mut quote, mut chars) = (String::new(), None, word.chars());
        while let Some(c) = chars.next() {
            match (quote, c) {
                (None, '"' | '\'') => quote = Some(c),
                (Some(open), _) if c == open => quote = None,
                (None | Some('"'), '\\') => match chars.next()? {
                    'n' => text.push('\n'),
                    'r' => text.push('\r'),
                    't' => text.push('\t'),
                    next @ (' ' | '#' | '\\' | '"' | '\'' | '$') => text.push(next),
                    next => text.extend([c, next]),
                },
                (Some('"'), '$') => {
                    let (after_dollar, is_end) =
                        (chars.as_str(), |it: char| !it.is_ascii_alphanumeric() && it != '_');
                    let (reference, after_reference) = match after_dollar.strip_prefix('{') {
                        Some(after) => after.split_once('}')?,
                        None => after_dollar
                            .split_at(after_dollar.find(is_end).unwrap_or(after_dollar.len())),
                    };
                    let (name, default) =
                        reference.split_once('-').map_or((reference, None), |(a, b)| (a, Some(b)));
                    text.push_str(self.0.get(name).map(String::as_str).or(default)?);
                    chars = after_reference.chars();
                }
                _ => text.push(c),
            }
            if text.len() > VALUE_BYTES_MAX {
                return None;
            }
        }
        Some(text)
    }
}

/// Returns how many `.if` blocks enclose each line. baton does not evaluate their conditions.
pub fn condition_depths(lines: &[&str]) -> Vec<usize> {
    let depth_after = |depth: &mut usize, line: &&str| {
        *depth = match keyword(line) {
            ".if" => *depth + 1,
            ".endif" => depth.saturating_sub(1),
            _ => *depth,
        };
        Some(*depth)
    };
    lines.iter().scan(0, depth_after).collect()
}

/// Returns whether a line is the first one of a section.
pub fn starts_section(line: &str) -> bool {
    SECTION_KEYWORDS.contains(&line.split_whitespace().next().unwrap_or_default())
}

/// Returns the lines of each section.
pub fn sections(lines: &[&str]) -> Vec<Range<usize>> {
    let starts =
        lines.iter().enumerate().filter(|(_, line)| starts_section(line)).map(|(at, _)| at);
    let starts: Vec<_> = starts.chain([lines.len()]).collect();
    starts.iter().zip(starts.iter().skip(1)).map(|(from, to)| *from..*to).collect()
}

/// Returns the name of the section that a line begins, if it can have servers.
pub fn backend_name(line: &str) -> Option<&str> {
    let mut words = words(line);
    matches!(words.next(), Some("backend" | "listen")).then(|| words.next())?
}

/// Returns whether the configuration has a backend of this name.
pub fn has_backend(config: &str, name: &str) -> bool {
    config.lines().any(|line| backend_name(line) == Some(name))
}

/// Returns the line range of the backend `name`, whether generated or custom.
pub fn backend_range(lines: &[&str], name: &str) -> Option<Range<usize>> {
    let is_named = |section: &Range<usize>| {
        lines.get(section.start).and_then(|it| backend_name(it)) == Some(name)
    };
    sections(lines).into_iter().find(is_named)
}

/// Returns the backend to which a line of a frontend sends requests.
pub fn target_backend(line: &str) -> Option<&str> {
    let mut words = words(line);
    matches!(words.next(), Some("default_backend" | "use_backend" | "listen"))
        .then(|| words.next())?
}

/// Returns whether a frontend sends requests to a backend of this name.
pub fn is_used(config: &str, name: &str) -> bool {
    config.lines().any(|line| target_backend(line) == Some(name))
}

/// Returns whether a frontend may send to any backend, because it takes the name from a request or
/// a variable.
pub fn has_dynamic_target(config: &str) -> bool {
    config.lines().filter_map(target_backend).any(|it| it.contains(['%', '$']))
}

/// Returns the configuration management tool that a comment in the file names.
pub fn managing_tool(config: &str) -> Option<&'static str> {
    let comments = config.lines().filter(|line| line.trim_start().starts_with('#'));
    let comments = comments.collect::<String>().to_lowercase();
    ["Ansible", "Puppet", "Chef"].into_iter().find(|tool| comments.contains(&tool.to_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_comment_names_the_tool_that_manages_the_file() {
        assert_eq!(managing_tool("global\n# BEGIN ANSIBLE MANAGED BLOCK\n"), Some("Ansible"));
        assert_eq!(managing_tool("backend puppet\n"), None);
    }

    #[test]
    fn exponential_variable_expansion_is_limited() {
        let config = format!("setenv A aa\n{}", "setenv A \"$A$A\"\n".repeat(100));
        assert_eq!(ConfigVariables::from_config(&config, &BTreeMap::new()).expand("\"$A\""), None);
    }
}
