//! Configuration errors. Each message is one line that says where the mistake is and how to fix it.

use std::path::PathBuf;

use baton_spec::toml_reader::UnknownKey;

/// Where a setting comes from. A later variant overrides an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum SettingSource {
    #[display("default")]
    Default,
    /// The config file, with a 1-based line number.
    #[display("{}:{_1}", _0.display())]
    File(PathBuf, usize),
    /// The environment variable of this name.
    #[display("{}", _0)]
    Env(String),
    /// The command line's flag of this name.
    #[display("--{_0}")]
    Flag(String),
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{}: the config file cannot be read: {error}", path.display())]
    Read { path: PathBuf, error: std::io::Error },
    /// The config file is not valid TOML.
    #[error("{at}: {message}")]
    Syntax {
        /// The line where parsing stopped.
        at: SettingSource,
        message: String,
    },
    #[error("{at}: unknown key \"{}\": {}", key.with_section(&key.name), hint(key))]
    UnknownKey { at: SettingSource, key: Box<UnknownKey> },
    #[error("{at}: {key} is {found}, and must be {expected}")]
    Type {
        at: SettingSource,
        key: String,
        /// Expected type, with an example.
        expected: String,
        found: String,
    },
    /// A value has the right type, but is invalid.
    #[error("{at}: {key}: {reason}")]
    Value {
        at: SettingSource,
        key: String,
        /// Explanation of the mistake, with a value that would work.
        reason: String,
    },
}

fn hint(key: &UnknownKey) -> String {
    // In a group, the likely mistake is a variable outside of `vars`.
    let vars = key.known_keys.iter().map(String::as_str).find(|known| *known == "vars");
    match key.nearest().or(vars) {
        Some(known_key) => format!("did you mean \"{known_key}\"?"),
        None => format!("the keys are {}", key.known_keys.join(", ")),
    }
}
