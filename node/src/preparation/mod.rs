//! Preparation of a server for a group: packages, files of nginx and PHP, a unit, and lines of `node.toml`.
//!
//! All this gives power over the machine. So only a command of root does it, after a person has seen the [`Plan`], and never a daemon.
//!
//! * `change`: single changes; `kind`: those for a container or a site; [`model`]: those that make a server like another one

mod change;
mod kind;
pub mod model;

use std::path::Path;

use baton_protocol::fleet::settings::definition::GroupKind;
use baton_protocol::id::GroupName;
use serde::{Deserialize, Serialize};

use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::{self, Config, GroupConfig, edit};
use change::Change;
use model::Model;

/// State that a server is to get.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// Group that the server is to run.
    pub group: GroupName,
    /// Port that the mesh has for the group.
    pub port: Option<u16>,
    /// Kind of the group.
    pub kind: Option<GroupKind>,
    /// Server to imitate.
    pub like: Option<Model>,
}

/// Changes that this server still needs. After a failure or a kill, a new plan has the remaining ones.
pub struct Plan {
    changes: Vec<Change>,
    /// Remarks for a person, such as on a file that stays as it is.
    notes: Vec<String>,
}

/// Plan in words.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    /// Changes, with the text of each file that has no secrets.
    pub changes: Vec<String>,
    /// Remarks.
    pub notes: Vec<String>,
}

impl Plan {
    /// Compares this server with a request. Changes nothing, and blocks.
    ///
    /// # Errors
    /// The server cannot be prepared, for the returned reason.
    pub fn of(request: &Request) -> Result<Self, String> {
        let (group, before) = (&request.group, config_text()?);
        let tables = request
            .like
            .iter()
            .map(|it| it.table.clone())
            .chain(request.kind.map(|it| kind::table(group, it)));
        let mut after = before.clone();
        for table in tables {
            after = edit::with_keys(&after, group, &table)
                .map_err(|it| format!("{DEFAULT_CONFIG}: {it}"))?;
        }
        let settings = settings_in(&after, group)?;
        let mut plan = Self { changes: Vec::new(), notes: Vec::new() };
        if let Some(model) = &request.like {
            model.add_to(&mut plan)?;
        }
        if let Some(kind) = request.kind {
            kind::add_to(&mut plan, request, kind, &settings)?;
        }
        // The last change, so that the daemon never has a group that cannot run.
        if after != before {
            let table =
                edit::only_group(&after, group).map_err(|it| it.to_string())?.unwrap_or_default();
            plan.changes.push(Change::Configure { text: after, table });
        }
        Ok(plan)
    }

    /// Returns the plan for a person.
    pub fn shown(&self) -> Shown {
        Shown {
            changes: self.changes.iter().map(Change::in_words).collect(),
            notes: self.notes.clone(),
        }
    }

    /// Makes the changes. Blocks.
    ///
    /// # Errors
    /// A change has failed, and the later ones were not made.
    pub fn carry_out(&self) -> Result<(), String> {
        self.changes.iter().try_for_each(Change::make)
    }
}

fn config_text() -> Result<String, String> {
    let file = Path::new(DEFAULT_CONFIG);
    match file.exists() {
        true => config::read(file).map_err(|error| format!("{DEFAULT_CONFIG}: {error}")),
        false => Ok(String::new()),
    }
}

/// Returns the settings that a daemon would have for a group with this `node.toml`.
fn settings_in(text: &str, group: &GroupName) -> Result<GroupConfig, String> {
    let failed = |error: std::io::Error| format!("a temporary file: {error}");
    let file = baton_files::access::temporary_file(std::env::temp_dir(), "node").map_err(failed)?;
    baton_files::access::Access::Private.write(&file, text).map_err(failed)?;
    let loaded = Config::load(Some(file.path()), |_| None, |_| None).map_err(|error| {
        let why = error.to_string().replace(&*file.path().to_string_lossy(), DEFAULT_CONFIG);
        format!("the new lines do not fit its configuration: {why}")
    });
    loaded?.groups.remove(group).ok_or_else(|| format!("{DEFAULT_CONFIG} has no [groups.{group}]"))
}
