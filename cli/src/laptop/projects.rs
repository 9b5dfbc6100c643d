//! Servers that this machine remembers for the directories of projects.
//!
//! The file belongs to the user and not to a project. So a cloned repository cannot choose the server that gets a person's secrets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use baton_api::exit::Failed;
use baton_files::access::Access;
use baton_files::{file, saved};
use serde::{Deserialize, Serialize};

use crate::ssh::login::Login;

/// Servers of `baton init` through which a laptop works. Each gets a key that signs releases.
pub const ENTRIES_MAX: usize = 3;

/// Size of the file.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Servers of one project.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Project {
    /// Servers that commands try, in this order. Without any, the project is forgotten.
    pub entries: Vec<Login>,
    /// Logins of all servers that this machine has set up, by their names in the mesh.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub logins: BTreeMap<String, Login>,
}

impl Project {
    /// Returns the login of a server, by its name in the mesh or as it was typed before.
    pub fn known_login(&self, server: &str) -> Option<Login> {
        let typed = || self.entries.iter().chain(self.logins.values()).find(|it| it.host == server);
        self.logins.get(server).or_else(typed).cloned()
    }

    /// Lets commands run on `successor` where they have run on the replaced server `old`.
    pub fn succeed(&mut self, old: &str, successor: &str) {
        let (Some(old), Some(new)) = (self.known_login(old), self.known_login(successor)) else {
            return;
        };
        if old.host != new.host && self.hosts().contains(&old.host.as_str()) {
            self.entries.retain(|it| it.host != old.host && it.host != new.host);
            self.entries.push(new);
        }
    }

    pub fn hosts(&self) -> Vec<&str> {
        self.entries.iter().map(|it| it.host.as_str()).collect()
    }

    pub fn describe(&self, directory: &Path) -> String {
        format!("commands in {} run on {}", directory.display(), self.hosts().join(", or else "))
    }
}

fn path() -> Option<PathBuf> {
    let named = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    Some(
        named("XDG_CONFIG_HOME")
            .or_else(|| Some(named("HOME")?.join(".config")))?
            .join("baton/projects.toml"),
    )
}

fn read(path: &Path) -> Result<BTreeMap<PathBuf, Project>, Failed> {
    // A service may run baton with a home that it cannot enter.
    if !path.exists() {
        return Ok(BTreeMap::new());
    }
    let projects = saved::read(path, FILE_BYTES_MAX)
        .map_err(|it| it.to_string())
        .and_then(|text| toml::from_str(&text).map_err(|it| it.to_string()));
    projects.map_err(|why| {
        Failed::refused(format!(
            "{}: {}\nCorrect this file, or delete it and run baton connect",
            path.display(),
            why.trim()
        ))
    })
}

pub fn present_directory() -> Result<PathBuf, Failed> {
    std::env::current_dir()
        .map_err(|error| Failed::error(format!("the present directory: {error}")))
}

/// Returns the project of the present directory, or of the nearest one above it.
pub fn find() -> Result<Option<(PathBuf, Project)>, Failed> {
    let (Some(path), Ok(present)) = (path(), present_directory()) else { return Ok(None) };
    let mut projects = read(&path)?;
    Ok(present.ancestors().find_map(|it| {
        projects.remove_entry(it).filter(|(_, project)| !project.entries.is_empty())
    }))
}

/// Changes the project of a directory, and returns it.
pub fn change(directory: &Path, edit: impl FnOnce(&mut Project)) -> Result<Project, Failed> {
    let path = path().ok_or_else(|| {
        Failed::refused("HOME is not set, so no server can be remembered: use --ssh")
    })?;
    let failed = |error: std::io::Error| Failed::error(format!("{}: {error}", path.display()));
    let parent = path.parent().ok_or(ErrorKind::NotFound.into()).map_err(failed)?;
    let lock =
        Access::Private.directory(parent).and_then(|()| File::open(parent)).map_err(failed)?;
    lock.lock().map_err(failed)?;
    let mut projects = read(&path)?;
    let mut project = projects.remove(directory).unwrap_or_default();
    edit(&mut project);
    projects.extend((!project.entries.is_empty()).then(|| (directory.to_owned(), project.clone())));
    file::replace(&path, &toml::to_string(&projects).map_err(Failed::error)?).map_err(failed)?;
    Ok(project)
}
