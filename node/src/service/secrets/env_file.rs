//! Values in a file with lines `NAME=value`.
//!
//! systemd, container engines and programs that load such a file themselves read quotes, escapes and comments differently.
//! A secret must be found in whichever form the service got it, so this module returns the readings of all of them.

use std::iter::Peekable;
use std::str::Chars;

/// Returns the name and the value of each assignment, once for each way to read it.
pub(super) fn readings(text: &str) -> Vec<(String, String)> {
    let mut found = as_systemd_reads(text);
    for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
        let Some(name) = variable(name) else { continue };
        let without_comment = value.split(" #").next().unwrap_or(value);
        let unquoted = |text: &str| text.trim().trim_matches(['"', '\'']).to_owned();
        let forms = [value.to_owned(), unquoted(value), unquoted(without_comment)];
        found.extend(forms.map(|value| (name.to_owned(), value)));
    }
    found
}

/// Returns the name in the text before `=`, which may begin with `export` or a byte order mark.
fn variable(text: &str) -> Option<&str> {
    let text = text.trim_start_matches('\u{feff}').trim();
    let name = text.strip_prefix("export ").unwrap_or(text).trim_start();
    let is_letter = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.' | ':');
    (!name.is_empty() && name.chars().all(is_letter)).then_some(name)
}

/// Reads the text by the rules of `EnvironmentFile=` in systemd.exec(5). A value may have several lines.
fn as_systemd_reads(text: &str) -> Vec<(String, String)> {
    let (mut found, mut signs) = (Vec::new(), text.chars().peekable());
    while signs.peek().is_some() {
        let mut name = String::new();
        while let Some(sign) = signs.next_if(|sign| !matches!(sign, '=' | '\n')) {
            name.push(sign);
        }
        match (signs.next(), variable(&name)) {
            (Some('='), Some(name)) => found.push((name.to_owned(), value(&mut signs))),
            (Some('='), None) => while signs.next_if(|sign| *sign != '\n').is_some() {},
            _ => {}
        }
    }
    found
}

/// Reads a value up to the end of its last line. Quotes count only before the first character that stands outside of them.
fn value(signs: &mut Peekable<Chars<'_>>) -> String {
    let (mut value, mut quote, mut is_plain) = (String::new(), None, false);
    while let Some(sign) = signs.next() {
        match (quote, sign) {
            (None, '\n') => break,
            (None, ' ' | '\t') if !is_plain => {}
            (None, '"' | '\'') if !is_plain => quote = Some(sign),
            (Some(open), _) if sign == open => quote = None,
            (None | Some('"'), '\\') => match signs.next() {
                Some('\n') | None => {}
                Some(next) if quote.is_none() || "\"\\`$".contains(next) => value.push(next),
                Some(next) => value.extend([sign, next]),
            },
            _ => {
                is_plain |= quote.is_none();
                value.push(sign);
            }
        }
    }
    value
}
