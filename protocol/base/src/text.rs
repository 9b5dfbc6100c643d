//! Text helpers for messages: "did you mean" suggestions, and shortening of long output.

/// Maximum length of a word that is compared, in bytes: the work grows with the square of the
/// length.
const WORD_BYTES_MAX: usize = 64;

/// Returns the known word that `word` most likely means, if one is close enough to be suggested.
///
/// A word is close if few edits lead to it: at most one for each three letters, and one for a short
/// word. Two swapped letters are a single edit (Damerau-Levenshtein distance).
pub fn nearest<'a>(word: &str, known_words: &[&'a str]) -> Option<&'a str> {
    if word.len() > WORD_BYTES_MAX {
        return None;
    }
    let closest_match = known_words
        .iter()
        .map(|candidate| (strsim::damerau_levenshtein(word, candidate), *candidate))
        .min()?;
    let distance_max = (word.chars().count() / 3).max(1);
    (closest_match.0 <= distance_max).then_some(closest_match.1)
}

/// Shortens `text` to at most `bytes_max` bytes. A longer text keeps its start, which says what
/// happened, and its last lines, where a failed command usually says why.
pub fn shorten(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let gap = if text.contains('\n') { " …\n" } else { " … " };
    let first_line = text.lines().next().unwrap_or_default();
    let head_end = first_line.floor_char_boundary(bytes_max / 4);
    let tail_bytes_max = bytes_max.saturating_sub(head_end + gap.len());
    let tail_start = text.ceil_char_boundary(text.len() - tail_bytes_max);
    let (head, tail) = (text.get(..head_end), text.get(tail_start..));
    let (head, tail) = (head.unwrap_or_default(), tail.unwrap_or_default());
    let whole_lines = tail.split_once('\n').map(|(_, lines)| lines).filter(|it| !it.is_empty());
    format!("{head}{gap}{}", whole_lines.unwrap_or(tail))
}

/// Implements `Display` for enums without data, by the names that serde gives their variants.
#[macro_export]
macro_rules! display_as_serialized {
    ($name:ty) => {
        impl core::fmt::Display for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                serde::Serialize::serialize(self, f)
            }
        }
    };
}

pub const LISTED_NAMES_MAX: usize = 4;

/// Lists the first [`LISTED_NAMES_MAX`] names and counts the rest.
pub fn list_names<T: std::borrow::Borrow<str>>(names: &[T]) -> String {
    match names.split_at_checked(LISTED_NAMES_MAX) {
        Some((first, more @ [_, ..])) => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}

pub fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_keeps_its_start_and_its_last_lines() {
        assert_eq!(shorten("short", 10), "short");
        assert_eq!(shorten("größer als alles", 15), "gr … ls alles");
        let frames = "  File \"app.py\", line 7\n".repeat(90);
        let text = format!("ended with exit code 1: Traceback\n{frames}KeyError: 'STRIPE_KEY'");
        let short = shorten(&text, 100);
        assert!(short.len() <= 100, "{short}");
        insta::assert_snapshot!(short, @r#"
        ended with exit code 1: T …
          File "app.py", line 7
        KeyError: 'STRIPE_KEY'
        "#);
    }

    #[test]
    fn typos_get_a_suggestion_and_unrelated_words_do_not() {
        let known = ["data_dir", "listen", "token", "token_file"];
        assert_eq!(nearest("data-dir", &known), Some("data_dir"));
        assert_eq!(nearest("lisen", &known), Some("listen"));
        assert_eq!(nearest("tokenfile", &known), Some("token_file"));
        assert_eq!(nearest("toekn", &known), Some("token"));
        assert_eq!(nearest("replicas", &known), None);
        assert_eq!(nearest("", &known), None);
        assert_eq!(nearest(&"x".repeat(10_000), &known), None);
    }
}
