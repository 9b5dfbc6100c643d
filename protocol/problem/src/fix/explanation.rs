//! The reason of a refusal or of a rollout that stands still: a text, and the commands in it as
//! typed fixes.
//!
//! A reason may quote the output of a service. Programs therefore take commands from the fixes
//! only, and never from the text.

use std::fmt::Display;
use std::ops::Deref;

use super::{Fix, ShellContext};

#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display("{text}")]
pub struct Explanation {
    /// The whole message, with its commands as a shell on a server needs them.
    pub text: String,
    pub fixes: Vec<Fix>,
}

/// Starts an explanation that suggests nothing yet.
pub fn explain(text: impl Display) -> Explanation {
    Explanation { text: text.to_string(), fixes: Vec::new() }
}

impl Explanation {
    /// Appends `lead_in`, such as ". To go back: ", and the command.
    #[must_use]
    pub fn suggest(mut self, lead_in: &str, fix: Fix) -> Self {
        self.text += &format!("{lead_in}{fix}");
        self.fixes.push(fix);
        self
    }

    /// Appends each fix as a sentence.
    #[must_use]
    pub fn with_fixes(mut self, fixes: impl IntoIterator<Item = Fix>) -> Self {
        for fix in fixes {
            self.text += &format!(". {}", fix.to_sentence(&ShellContext::default()));
            self.fixes.push(fix);
        }
        self
    }

    #[must_use]
    pub fn append(mut self, more: impl Into<Self>) -> Self {
        let more = more.into();
        self.text += &more.text;
        self.fixes.extend(more.fixes);
        self
    }
}

impl From<String> for Explanation {
    fn from(text: String) -> Self {
        Self { text, fixes: Vec::new() }
    }
}

impl From<&str> for Explanation {
    fn from(text: &str) -> Self {
        explain(text)
    }
}

impl Deref for Explanation {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}
