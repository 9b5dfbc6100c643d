//! Errors in a config. Each message is one line that says where the mistake is and what to do.

use core::fmt;
use std::path::PathBuf;

use crate::config::key_table::KEYS;

/// Source of a setting. A later variant overrides an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SettingSource {
    /// Default value.
    Default,
    /// The config file, at this line (from 1).
    File(PathBuf, usize),
    /// The environment variable of this name.
    Env(String),
    /// The command line's flag of this name.
    Flag(String),
}

impl fmt::Display for SettingSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Env(name) => f.write_str(name),
            Self::Flag(name) => write!(f, "--{name}"),
        }
    }
}

/// Reason why a config cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The config file cannot be read.
    #[error("{}: the config file cannot be read: {error}", path.display())]
    Read {
        /// The config file.
        path: PathBuf,
        /// System error.
        error: std::io::Error,
    },
    /// The config file is not valid TOML.
    #[error("{at}: {message}")]
    Syntax {
        /// The line where reading stopped.
        at: SettingSource,
        /// Message of the parser.
        message: String,
    },
    /// A key is unknown.
    #[error("{at}: unknown key \"{key}\"{}", hint(*nearest))]
    UnknownKey {
        /// Place of the key.
        at: SettingSource,
        /// Key as written, with the tables that it is in.
        key: String,
        /// Most similar known key.
        nearest: Option<&'static str>,
    },
    /// A value has the wrong type.
    #[error("{at}: {key} is {found}, and must be {expected}")]
    Type {
        /// Place of the value.
        at: SettingSource,
        /// The key.
        key: String,
        /// Expected type, with an example.
        expected: &'static str,
        /// Value that was found.
        found: String,
    },
    /// A value has the right type and cannot be used.
    #[error("{at}: {key}: {why}")]
    Value {
        /// Place of the value.
        at: SettingSource,
        /// The key.
        key: String,
        /// Explanation of the mistake, with a value that would work.
        why: String,
    },
}

fn hint(nearest: Option<&str>) -> String {
    match nearest {
        Some(known) => format!(": did you mean \"{known}\"?"),
        None => {
            let keys: Vec<_> = KEYS.iter().map(|key| key.name).collect();
            format!(": the keys are {} and groups", keys.join(", "))
        }
    }
}
