//! A *route* is an HTTP method and a path whose ids are replaced by a placeholder, such as
//! `GET /orders/:id`.

/// Methods that a route can have. The first three are read-only.
pub const METHODS: [&str; 7] = ["GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE"];

/// Segment that stands for any id.
pub const ID_PLACEHOLDER: &str = ":id";

/// Removes the query from a path, and replaces ids by [`ID_PLACEHOLDER`]. The result has no
/// characters that are special to a terminal, a shell or a chat.
pub fn normalize_path(path: &str) -> String {
    let normalize_segment = |segment: &str| {
        let is_extension = |suffix: &str| {
            suffix.len() <= 5 && suffix.starts_with(char::is_alphabetic) && is_name(suffix)
        };
        let dot_index = segment
            .rsplit_once('.')
            .filter(|(_, suffix)| is_extension(suffix))
            .map(|(stem, _)| stem.len());
        let (stem, extension) = segment.split_at(dot_index.unwrap_or(segment.len()));
        format!("{}{extension}", if is_name(stem) { stem } else { ID_PLACEHOLDER })
    };
    Vec::from_iter(
        path.split(['?', '#']).next().unwrap_or_default().split('/').map(normalize_segment),
    )
    .join("/")
}

/// Whether a programmer is likely to have chosen this word, as with `v2` or `add-to-cart`, and not
/// a database or a visitor.
fn is_name(word: &str) -> bool {
    let count = |predicate: fn(&u8) -> bool| word.bytes().filter(predicate).count();
    let digits = count(u8::is_ascii_digit);
    word.len() <= 30
        && count(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(byte)) == word.len()
        && (digits == 0 || (digits == 1 && (2..8).contains(&word.len())))
        && count(|byte| *byte == b'-') < 3
        && count(u8::is_ascii_uppercase) < 5
}
