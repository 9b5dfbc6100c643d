//! Check for unknown keys in configuration files. An unknown key is an error that suggests the
//! nearest known one. If misspelled keys were ignored, their settings would silently have no
//! effect.

use baton_base::text::nearest;

/// Unknown key in a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown key \"{key}\"{}{}", self.hint(), self.allowed_keys())]
pub struct UnknownKey {
    /// Key with its sections, such as `ready.htpp`.
    pub key: String,
    /// Most similar known key in the same section.
    pub nearest: Option<String>,
    /// Dotted name of the section; empty at the top level of the file.
    pub section: String,
    /// All known keys of the section.
    pub known_keys: Vec<&'static str>,
}

impl UnknownKey {
    fn hint(&self) -> String {
        let hint = self.nearest.as_ref().map(|near| format!("; did you mean \"{near}\"?"));
        hint.unwrap_or_else(|| ".".to_owned())
    }

    fn allowed_keys(&self) -> String {
        let section = match self.section.as_str() {
            "" => "The file".to_owned(),
            section => format!("[{section}]"),
        };
        format!(" {section} may have {}", self.known_keys.join(", "))
    }
}

/// Rejects the first key of `table` that is not in `known_keys`. `section` is the dotted name of
/// the table, empty at the top level of the file.
pub fn check(
    table: &toml::Table,
    section: &str,
    known_keys: &[&'static str],
) -> Result<(), UnknownKey> {
    let with_section =
        |key: &str| if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") };
    match table.keys().find(|key| !known_keys.contains(&key.as_str())) {
        None => Ok(()),
        Some(key) => Err(UnknownKey {
            key: with_section(key),
            nearest: nearest(key, known_keys).map(with_section),
            section: section.to_owned(),
            known_keys: known_keys.to_vec(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_key_gets_a_suggestion() {
        let table: toml::Table = "intervall = 1".parse().unwrap();
        let message =
            |section| check(&table, section, &["http", "interval"]).unwrap_err().to_string();
        let hint = "unknown key \"ready.intervall\"; did you mean \"ready.interval\"? ";
        assert_eq!(message("ready"), format!("{hint}[ready] may have http, interval"));
        assert!(message("").ends_with("The file may have http, interval"), "{}", message(""));
        assert_eq!(check(&table, "", &["intervall"]), Ok(()));
    }

    #[test]
    fn dissimilar_key_gets_no_suggestion() {
        let table: toml::Table = "replicas = 1".parse().unwrap();
        let message = check(&table, "run", &["command", "env"]).unwrap_err().to_string();
        assert_eq!(message, "unknown key \"run.replicas\". [run] may have command, env");
    }
}
