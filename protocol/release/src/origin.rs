//! Origin of a release: the commit whose files it contains.

use baton_base::codec::Field;
use serde::{Deserialize, Serialize};

/// Commit from which a release was made. The publisher states it, and nobody checks it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Origin {
    /// Address of the repository, without credentials.
    pub repository: Option<String>,
    /// Id of the commit.
    pub commit: String,
    /// Author of the commit.
    pub author: String,
    /// Whether files had changed since the commit.
    pub is_modified: bool,
    /// First line of the commit's message; empty if it is not known.
    #[serde(default, with = "Field::<8>")]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub subject: String,
}

/// Every server keeps the header of each release, and git does not limit a subject.
pub const SUBJECT_CHARS_MAX: usize = 100;

/// Length of an abbreviated commit id, which also serves as a version.
const SHORT_COMMIT_LEN: usize = 12;

impl Origin {
    /// Returns the abbreviated commit id, which also serves as a version.
    pub fn short_commit(&self) -> &str {
        short_commit(&self.commit)
    }

    /// Returns the abbreviated commit id, with a plus sign if files had changed since the commit.
    pub fn marked_commit(&self) -> String {
        format!("{}{}", self.short_commit(), if self.is_modified { "+" } else { "" })
    }

    /// Returns the subject and the author in one line: "Round prices (backend-team)".
    pub fn describe_change(&self) -> String {
        let line = match self.subject.as_str() {
            "" => format!("by {}", self.author),
            subject => format!("{subject} ({})", self.author),
        };
        line.replace(char::is_control, " ")
    }
}

/// Returns the subject of a commit's message, within [`SUBJECT_CHARS_MAX`].
pub fn subject_of(message: &str) -> String {
    let line = message.trim().lines().next().unwrap_or_default().trim_end();
    match line.chars().count() > SUBJECT_CHARS_MAX {
        true => line.chars().take(SUBJECT_CHARS_MAX - 1).chain(['…']).collect(),
        false => line.to_owned(),
    }
}

/// Abbreviates a commit id as baton displays it everywhere.
pub fn short_commit(id: &str) -> &str {
    id.get(..SHORT_COMMIT_LEN).unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_is_one_bounded_line() {
        assert_eq!(subject_of("\nRound prices \r\n\r\nTo cents."), "Round prices");
        let long = subject_of(&"ü".repeat(500));
        assert!(long.chars().count() == SUBJECT_CHARS_MAX && long.ends_with("ü…"));
        let origin =
            Origin { author: "a\nb".into(), subject: "\u{1b}[2J".into(), ..Origin::default() };
        assert_eq!(origin.describe_change(), " [2J (a b)");
    }
}
