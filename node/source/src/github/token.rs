//! GitHub access token. Its file is read for each request, so a renewed token takes effect without
//! a restart.

use std::path::{Path, PathBuf};

use baton_api::exit::CommandError;

/// Holds the path of the token file, not the token itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GithubToken(PathBuf);

impl GithubToken {
    /// Fails unless the file holds a token.
    pub fn from_file(path: &Path) -> Result<Self, CommandError> {
        let token = Self(path.to_owned());
        token.read().map(|_| token)
    }

    /// Returns the token that the file holds now.
    pub fn read(&self) -> Result<String, CommandError> {
        let token_error =
            |reason: &str| CommandError::refused(format!("{}: {reason}", self.0.display()));
        let text = std::fs::File::open(&self.0)
            .and_then(baton_files::file::read_secret)
            .map_err(|error| token_error(&error.to_string()))?;
        let token = text.trim();
        // Another file, such as a private key, must not be sent to GitHub.
        let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        is_token
            .then(|| token.to_owned())
            .ok_or_else(|| token_error("the file must hold only a token"))
    }

    /// Returns the message for when GitHub rejects the token.
    pub fn rejection_message(&self) -> String {
        format!(
            "GitHub does not know the token, or it has expired; write a new one to {}",
            self.0.display()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_does_not_leak_the_content_of_an_invalid_token_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "-----BEGIN KEY-----\nsecret\n").unwrap();
        let message = GithubToken::from_file(file.path()).unwrap_err().message;
        assert!(message.ends_with("must hold only a token") && !message.contains("secret"));
        std::fs::write(file.path(), "ghp_token\n").unwrap();
        assert_eq!(GithubToken::from_file(file.path()).unwrap().read().unwrap(), "ghp_token");
    }
}
