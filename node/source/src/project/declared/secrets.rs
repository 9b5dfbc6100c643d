//! Secrets among the values and commands that a project declares. No `baton.toml` and no message should repeat them.

use regex_lite::Regex;

use super::has_word;

/// Words in the name of a variable with a secret, or with an address that may have a password.
const WORDS: &str =
    "secret password passwd pass pwd pw key token salt credentials auth dsn url uri hook webhook";

/// Text before a password in a command, an address or a connection string, and the password.
const PASSWORD: &str = r#"(?i)((?:secret|password|passwd|token|[_-]key)=["']?|--(?:secret|password|token) |://[^\s/:@]*:)[^\s$"';@][^\s"';@]*"#;

/// Length from which a word of letters and digits looks like a key.
const KEY_CHARS_MIN: usize = 12;

/// Returns whether a variable of this name is likely to have a secret.
pub(in crate::project) fn is_secret(name: &str) -> bool {
    has_word(name, &Vec::from_iter(WORDS.split(' ')))
}

/// Returns whether a variable is likely to have a secret, by its name or by its value.
pub(in crate::project) fn holds_secret(name: &str, value: &str) -> bool {
    let is_key = |word: &str| {
        word.len() >= KEY_CHARS_MIN
            && word.contains(|c: char| c.is_ascii_digit())
            && word.contains(|c: char| c.is_ascii_alphabetic())
    };
    is_secret(name) || masked(value) != value || value.split([' ', '/', '.', ':', ',']).any(is_key)
}

/// Returns a text with stars in the place of its passwords.
pub(in crate::project) fn masked(text: &str) -> String {
    Regex::new(PASSWORD).map_or(String::new(), |it| it.replace_all(text, "${1}***").into_owned())
}
