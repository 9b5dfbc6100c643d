//! Validated relative paths that cannot escape the directory of their release.

use core::str::FromStr;
use std::borrow::Borrow;

use serde::{Deserialize, Serialize};

use crate::limits::{PATH_BYTES_MAX, PATH_COMPONENT_BYTES_MAX};

/// Why a text is not a path in a release.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The path is empty.
    #[error("a path is empty")]
    Empty,
    /// The path is absolute.
    #[error("\"{0}\" is absolute; a release has only paths inside it")]
    Absolute(String),
    /// The path has an empty component, `.` or `..`.
    #[error("\"{0}\" has an empty component, \".\" or \"..\"")]
    Component(String),
    /// The path contains a NUL, which ends a path for the kernel.
    #[error("{0:?} has a NUL in it")]
    Nul(String),
    /// The path or one of its components is too long for a file system.
    #[error(
        "a path of {0} bytes starts with \"{1}\": at most {PATH_BYTES_MAX} are allowed, and \
         {PATH_COMPONENT_BYTES_MAX} in a component"
    )]
    TooLong(usize, String),
}

/// Relative path inside a release, with `/` between its components. The path itself cannot escape
/// the release. A symbolic link along the path could, so the manifest rejects that case.
#[derive(
    Clone,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    derive_more::Display,
    derive_more::Into,
    derive_more::Debug,
)]
#[serde(try_from = "String", into = "String")]
#[debug("{_0:?}")]
pub struct SafePath(String);

impl SafePath {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Iterates over the components, outermost first. There is at least one.
    pub fn components(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.split('/')
    }

    /// Returns the parent directory, or `None` at the top of the release.
    pub fn parent(&self) -> Option<&str> {
        self.0.rsplit_once('/').map(|(parent, _)| parent)
    }
}

impl FromStr for SafePath {
    type Err = PathError;

    fn from_str(text: &str) -> Result<Self, PathError> {
        Self::try_from(text.to_owned())
    }
}

impl TryFrom<String> for SafePath {
    type Error = PathError;

    fn try_from(text: String) -> Result<Self, PathError> {
        if text.is_empty() {
            return Err(PathError::Empty);
        }
        if text.starts_with('/') {
            return Err(PathError::Absolute(text));
        }
        if text.contains('\0') {
            return Err(PathError::Nul(text));
        }
        let is_too_long = |component: &str| component.len() > PATH_COMPONENT_BYTES_MAX;
        if text.len() > PATH_BYTES_MAX || text.split('/').any(is_too_long) {
            return Err(PathError::TooLong(text.len(), text.chars().take(60).collect()));
        }
        if text.split('/').any(|component| matches!(component, "" | "." | "..")) {
            return Err(PathError::Component(text));
        }
        Ok(Self(text))
    }
}

impl AsRef<std::path::Path> for SafePath {
    fn as_ref(&self) -> &std::path::Path {
        self.0.as_ref()
    }
}

impl Borrow<str> for SafePath {
    fn borrow(&self) -> &str {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn ordinary_paths_are_accepted() {
        for good in ["a", "bin/web", "a/.hidden", "a/..b", "a b/ü\n", "..."] {
            assert_eq!(good.parse::<SafePath>().map(String::from), Ok(good.to_owned()));
        }
    }

    #[test]
    fn escaping_and_malformed_paths_are_rejected() {
        let long = "x".repeat(PATH_COMPONENT_BYTES_MAX + 1);
        let deep = "x/".repeat(PATH_BYTES_MAX);
        for bad in ["", "/", "/etc", ".", "..", "../a", "a/../b", "a//b", "a/", "a/.", "a\0b"] {
            assert!(bad.parse::<SafePath>().is_err(), "{bad:?}");
        }
        assert!(long.parse::<SafePath>().is_err());
        assert!(deep.parse::<SafePath>().is_err());
    }

    #[test]
    fn decoding_validates_the_path() {
        let bytes = crate::codec::encode(&"../etc".to_owned());
        assert!(crate::codec::decode::<SafePath>(&bytes).is_err());
    }

    proptest! {
        // Generates only characters that matter in a path, so that hostile paths come up often.
        #[test]
        fn a_safe_path_stays_below_its_root(text in "[./a\0]{0,12}") {
            let Ok(path) = text.parse::<SafePath>() else { return Ok(()) };
            let mut depth = 0i32;
            for component in std::path::Path::new(path.as_str()).components() {
                prop_assert!(matches!(component, std::path::Component::Normal(_)));
                depth += 1;
            }
            prop_assert!(depth >= 1);
            prop_assert_eq!(depth as usize, path.components().count());
        }
    }
}
