//! Preparation of a server for a group: packages, files of nginx and PHP, a unit, and lines of `node.toml`.
//!
//! All this gives power over the machine. So only a command of root does it, after a person has seen the [`Plan`], and never a daemon.
//!
//! * `change`: single changes; `kind`: those for a container or a site; [`model`]: those that make a server like another one;
//!   [`front`]: those for the domains of a balancer; [`behind`]: those for an outer balancer

pub mod behind;
mod change;
pub mod front;
mod kind;
pub mod model;

use std::path::Path;

use baton_protocol::fleet::settings::definition::GroupKind;
use baton_protocol::id::GroupName;
use serde::{Deserialize, Serialize};

use baton_files::paths::DEFAULT_CONFIG;
use baton_host::config::{self, Config, edit};
use change::Change;
use front::Front;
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
    /// Whether the server only builds the group's releases, and runs none.
    #[serde(default)]
    pub only_builds: bool,
    /// Site that the server is to have as a balancer of the group.
    #[serde(default)]
    pub front: Option<Front>,
    /// Site that the server is to have for an outer balancer.
    #[serde(default)]
    pub outer: Option<behind::Outer>,
}

impl Request {
    /// Returns whether a server needs more than baton itself.
    pub fn asks_for_anything(&self) -> bool {
        self.kind.is_some() || self.like.is_some() || self.front.is_some() || self.outer.is_some()
    }

    /// Returns the request that asks for nothing.
    pub fn of(group: &GroupName) -> Self {
        Self {
            group: group.clone(),
            port: None,
            kind: None,
            like: None,
            only_builds: false,
            front: None,
            outer: None,
        }
    }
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
        let unreadable = |error| format!("{DEFAULT_CONFIG}: {error}");
        let served = request.kind.filter(|_| !request.only_builds);
        let tables = request.like.iter().map(|it| it.table.clone());
        let mut after = before.clone();
        for table in tables.chain(served.map(|it| kind::table(group, it))) {
            after = edit::with_keys(&after, group, &table).map_err(unreadable)?;
        }
        let engine = request.kind.and_then(kind::engine_of);
        if let Some(engine) = engine {
            after = edit::with_builds(&after, group, engine).map_err(unreadable)?;
        }
        let config = config_in(&after)?;
        let mut plan = Self { changes: Vec::new(), notes: Vec::new() };
        if let Some(model) = &request.like {
            model.add_to(&mut plan)?;
        }
        match (served.zip(config.groups.get(group)), config.builds.get(group)) {
            (Some((kind, settings)), _) => kind::add_to(&mut plan, request, kind, settings)?,
            (None, Some(engine)) => kind::add_engine(&mut plan, *engine)?,
            (None, None) => {}
        }
        if let Some(front) = &request.front {
            front.add_to(&mut plan, group)?;
        }
        if let Some(outer) = &request.outer {
            outer.add_to(&mut plan, group)?;
        }
        // The last change, so that the daemon never has a group that cannot run.
        if after != before {
            let mut table =
                edit::only_group(&after, group).map_err(unreadable)?.unwrap_or_default();
            if let Some(engine) = config.builds.get(group) {
                table = edit::with_builds(&table, group, *engine).map_err(unreadable)?;
            }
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

/// Returns the configuration that a daemon would have with this `node.toml`.
fn config_in(text: &str) -> Result<Config, String> {
    Config::of_text(text)
        .map_err(|why| format!("the new lines do not fit its configuration: {why}"))
}
