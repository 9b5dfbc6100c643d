//! Reads a configuration file with serde, and says which key is wrong, and where.
//!
//! The types of such a file deny unknown fields, because a misspelled setting would otherwise
//! silently have no effect.

use baton_base::text::nearest;
use serde::de::DeserializeOwned;
use serde_path_to_error::Segment;
use toml::de::{DeTable, DeValue};

/// Tables of variables, whose values a service gets as text.
const VARIABLE_TABLES: [&str; 2] = ["env", "vars"];

/// Mistake in a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TomlError {
    /// Line of the mistake, counted from 1.
    pub line: usize,
    /// Key with its tables, such as `ready.http`. It is empty for a syntax error.
    pub key: String,
    pub mistake: TomlMistake,
    /// Message that quotes the line, for files that hold no secret.
    pub excerpt: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TomlMistake {
    Syntax(String),
    UnknownKey(UnknownKey),
    MissingKey(String),
    /// `found` never repeats a text, which may be a secret.
    Type {
        found: String,
        expected: String,
    },
    Value(String),
}

/// Unknown key in a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown key \"{}\"{}{}", self.with_section(&self.name), self.hint(), self.allowed_keys())]
pub struct UnknownKey {
    /// Dotted name of the table; empty at the top level of the file.
    pub section: String,
    pub name: String,
    /// All keys that the table may have.
    pub known_keys: Vec<String>,
}

impl UnknownKey {
    /// Returns the known key that is most similar, if any is close.
    pub fn nearest(&self) -> Option<&str> {
        nearest(&self.name, &Vec::from_iter(self.known_keys.iter().map(String::as_str)))
    }

    pub fn with_section(&self, name: &str) -> String {
        if self.section.is_empty() { name.to_owned() } else { format!("{}.{name}", self.section) }
    }

    fn hint(&self) -> String {
        let hint = |name| format!("; did you mean \"{}\"?", self.with_section(name));
        self.nearest().map_or_else(|| ".".to_owned(), hint)
    }

    fn allowed_keys(&self) -> String {
        let section = match self.section.as_str() {
            "" => "The file".to_owned(),
            section => format!("[{section}]"),
        };
        format!(" {section} may have {}", self.known_keys.join(", "))
    }
}

/// Deserializes a file.
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, Box<TomlError>> {
    let error_at = |key, mistake, mut error: toml::de::Error| {
        error.set_input(Some(text));
        let line = line_at(text, error.span().map_or(0, |span| span.start));
        Box::new(TomlError { line, key, mistake, excerpt: error.to_string() })
    };
    let root = DeTable::parse(text).map_err(|error| {
        error_at(String::new(), TomlMistake::Syntax(error.message().replace('\n', ", ")), error)
    })?;
    if let Some((key, offset)) = find_non_decimal_variable(root.get_ref()) {
        let reason = "write this number in quotes, as the service is to get it";
        let (line, excerpt) = (line_at(text, offset), format!("{key}: {reason}"));
        let mistake = TomlMistake::Value(reason.to_owned());
        return Err(Box::new(TomlError { line, key, mistake, excerpt }));
    }
    serde_path_to_error::deserialize(toml::Deserializer::from(root)).map_err(|error| {
        let keys = Vec::from_iter(error.path().iter().filter_map(|segment| match segment {
            Segment::Map { key } => Some(key.as_str()),
            _ => None,
        }));
        let (key, mistake) = (keys.join("."), classify(&keys, error.inner().message()));
        error_at(key, mistake, error.into_inner())
    })
}

/// Returns the line, counted from 1, that has the byte at `offset`.
pub fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

/// Recovers the parts of serde's standard errors, of which the `toml` crate keeps only the text.
fn classify(keys: &[&str], message: &str) -> TomlMistake {
    let quoted = |text: &str| Vec::from_iter(text.split('`').skip(1).step_by(2).map(str::to_owned));
    // The expectation comes last, so the user's text before it cannot be mistaken for it.
    let (found, expected) = message.rsplit_once(", expected ").unwrap_or((message, ""));
    if let (true, Some((name, tables))) = (found.starts_with("unknown field"), keys.split_last()) {
        let (section, name) = (tables.join("."), (*name).to_owned());
        return TomlMistake::UnknownKey(UnknownKey { section, name, known_keys: quoted(expected) });
    }
    if found.starts_with("missing field") {
        return TomlMistake::MissingKey(quoted(found).concat());
    }
    let Some(found) = found.strip_prefix("invalid type: ").filter(|_| !expected.is_empty()) else {
        return TomlMistake::Value(message.to_owned());
    };
    let found = match found.split(' ').next() {
        Some("boolean") => quoted(found).concat(),
        Some("integer") => format!("the number {}", quoted(found).concat()),
        Some("floating") => "a float".to_owned(),
        Some("string") => "a text".to_owned(),
        Some("sequence") => "a list".to_owned(),
        _ => "a table".to_owned(),
    };
    let expected = match expected {
        "a boolean" => "true or false",
        "a string" => "a text in quotes",
        "a map" => "a table",
        expected => expected,
    };
    TomlMistake::Type { found, expected: expected.to_owned() }
}

/// Finds a variable such as `UMASK = 0o22`, which a service would get as 18. serde sees only the
/// number, and not how it was written.
fn find_non_decimal_variable(table: &DeTable<'_>) -> Option<(String, usize)> {
    table.iter().find_map(|(name, value)| match value.get_ref() {
        DeValue::Table(variables) if VARIABLE_TABLES.contains(&name.get_ref().as_ref()) => {
            let (variable, value) = variables.iter().find(|(_, value)| {
                value.get_ref().as_integer().is_some_and(|number| number.radix() != 10)
            })?;
            Some((format!("{}.{}", name.get_ref(), variable.get_ref()), value.span().start))
        }
        DeValue::Table(inner) => find_non_decimal_variable(inner),
        DeValue::Array(items) => {
            items.iter().find_map(|item| find_non_decimal_variable(item.get_ref().as_table()?))
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct File {
        #[serde(rename = "ready")]
        _ready: Vec<Ready>,
    }

    #[derive(Debug, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Ready {
        #[serde(rename = "http")]
        _http: bool,
        #[serde(rename = "interval")]
        _interval: Option<String>,
    }

    fn mistake(lines: &str) -> (usize, String, TomlMistake) {
        let error = from_str::<File>(&format!("[[ready]]\n{lines}")).unwrap_err();
        (error.line, error.key, error.mistake)
    }

    #[test]
    fn unknown_key_gets_a_suggestion_if_one_is_similar() {
        let message = |text| match from_str::<File>(text).unwrap_err().mistake {
            TomlMistake::UnknownKey(key) => key.to_string(),
            other => panic!("{other:?}"),
        };
        assert_eq!(
            message("[[ready]]\nintervall = 1"),
            "unknown key \"ready.intervall\"; did you mean \"ready.interval\"? [ready] may have \
             http, interval"
        );
        assert_eq!(message("replicas = 1"), "unknown key \"replicas\". The file may have ready");
    }

    #[test]
    fn wrong_type_has_its_line_and_never_repeats_a_text() {
        for (value, found) in [
            ("'secret, expected `a`'", "a text"),
            ("7", "the number 7"),
            ("1.5", "a float"),
            ("[]", "a list"),
            ("{}", "a table"),
        ] {
            let (found, expected) = (found.to_owned(), "true or false".to_owned());
            assert_eq!(
                mistake(&format!("\nhttp = {value}")),
                (3, "ready.http".to_owned(), TomlMistake::Type { found, expected })
            );
        }
    }

    #[test]
    fn missing_key_names_its_table() {
        let missing = TomlMistake::MissingKey("http".to_owned());
        assert_eq!(mistake(""), (1, "ready".to_owned(), missing));
    }
}
