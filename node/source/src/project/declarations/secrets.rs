//! Secrets among the values and commands that a project declares. No `baton.toml` and no message should repeat them.

use regex_lite::Regex;

use super::has_word;

/// Words in the name of a variable with a secret, or with an address that may have a password.
const SECRET_NAME_WORDS: &str =
    "secret password passwd pass pwd pw key token salt credentials auth dsn url uri hook webhook";

/// Text before a password in a command, an address or a connection string, and the password.
const PASSWORD_PATTERN: &str = r#"(?i)((?:secret|password|passwd|token|[_-]key)=["']?|--(?:secret|password|token) |://[^\s/:@]*:)[^\s$"';@][^\s"';@]*"#;

/// Length from which a word of letters and digits looks like a key.
const KEY_CHARS_MIN: usize = 12;

/// Returns whether a variable of this name is likely to have a secret.
pub(in crate::project) fn is_secret_name(name: &str) -> bool {
    has_word(name, &Vec::from_iter(SECRET_NAME_WORDS.split(' ')))
}

/// Returns whether a variable is likely to have a secret, by its name or by its value.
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

/// Returns a text with stars in the place of its passwords.
pub(in crate::project) fn mask_passwords(text: &str) -> String {
    Regex::new(PASSWORD_PATTERN)
        .map_or(String::new(), |regex| regex.replace_all(text, "${1}***").into_owned())
}
