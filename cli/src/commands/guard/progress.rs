//! Records on the laptop which servers `baton guard --all` has finished, so that repeating the
//! command resumes it. The record is deleted when all servers are done.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use baton_api::exit::CommandError;
use baton_files::access::FileAccess;
use serde::{Deserialize, Serialize};

use crate::laptop::projects;

/// An older record is ignored, and the same command starts from the beginning.
const RECORD_TTL: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerProgress {
    /// A reboot was requested while the server had this boot id.
    Begun(String),
    Done,
}

/// The saved progress of one `baton guard --all` command.
pub struct GuardProgress {
    file: PathBuf,
    pub servers: BTreeMap<String, ServerProgress>,
}

impl GuardProgress {
    /// Loads the record of the command that `identity` describes. Only a hash of `identity` is
    /// stored, because the command may contain a secret.
    pub fn load(identity: &str) -> Result<Self, CommandError> {
        let file = projects::path().ok_or_else(|| {
            CommandError::refused("baton needs HOME to note which servers are done")
        })?;
        let file = file.with_file_name(format!(
            "guard-{:.16}.json",
            blake3::hash(identity.as_bytes()).to_hex()
        ));
        let age = file
            .metadata()
            .and_then(|metadata| metadata.modified())
            .map(|at| at.elapsed().unwrap_or_default());
        let mut progress = Self { file, servers: BTreeMap::new() };
        if age.is_ok_and(|age| age < RECORD_TTL) {
            let text =
                std::fs::read(&progress.file).map_err(|error| progress.file_error(&error))?;
            progress.servers =
                serde_json::from_slice(&text).map_err(|error| progress.file_error(&error))?;
        }
        Ok(progress)
    }

    pub fn record(&mut self, server: &str, state: ServerProgress) -> Result<(), CommandError> {
        self.servers.insert(server.to_owned(), state);
        let text = serde_json::json!(self.servers).to_string();
        FileAccess::Private
            .ensure_directory(self.file.with_file_name(""))
            .and_then(|()| baton_files::file::replace(&self.file, &text))
            .map_err(|error| self.file_error(&error))
    }

    pub fn delete(&self) -> Result<(), CommandError> {
        if self.file.exists() {
            std::fs::remove_file(&self.file).map_err(|error| self.file_error(&error))
        } else {
            Ok(())
        }
    }

    fn file_error(&self, error: &dyn std::error::Error) -> CommandError {
        CommandError::error(format!("{}: {error}", self.file.display()))
    }
}
