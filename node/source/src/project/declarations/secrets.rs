//! Detects secrets in the values and commands that a project declares, to keep them out of
//! `baton.toml` and out of messages.

use regex_lite::Regex;

use super::has_word;

/// Words in the name of a variable that holds a secret, or a URL that may contain a password.
const SECRET_NAME_WORDS: &str =
    "secret password passwd pass pwd pw key token salt credentials auth dsn url uri hook webhook";

/// Matches a password in a command, a URL or a connection string. Group 1 is the text before the
/// password.
const PASSWORD_PATTERN: &str = r#"(?i)((?:secret|password|passwd|token|[_-]key)=["']?|--(?:secret|password|token) |://[^\s/:@]*:)[^\s$"';@][^\s"';@]*"#;

/// A word of letters and digits that is at least this long looks like a key.
const KEY_CHARS_MIN: usize = 12;

pub(in crate::project) fn is_secret_name(name: &str) -> bool {
    has_word(name, &Vec::from_iter(SECRET_NAME_WORDS.split(' ')))
}

/// Guesses from its name or its value whether a variable holds a secret.
pub(in crate::project) fn holds_secret(name: &str, value: &str) -> bool {
    let is_key = |word: &str| {
        word.len() >= KEY_CHARS_MIN
            && word.contains(|c: char| c.is_ascii_digit())
            && word.contains(|c: char| c.is_ascii_alphabetic())
    };
    is_secret_name(name)
        || mask_passwords(value) != value
        || value.split([' ', '/', '.', ':', ',']).any(is_key)
}

pub(in crate::project) fn mask_passwords(text: &str) -> String {
    Regex::new(PASSWORD_PATTERN)
        .map_or(String::new(), |regex| regex.replace_all(text, "${1}***").into_owned())
}
