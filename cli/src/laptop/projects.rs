//! The servers that a laptop has saved for each project directory, in
//! `~/.config/baton/projects.toml`.
//!
//! The file belongs to the user and is not part of a project. A cloned repository therefore cannot
//! choose the server that receives the user's secrets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use baton_api::exit::CommandError;
use baton_base::id::MeshName;
use baton_files::access::FileAccess;
use baton_files::{file, text_file};
use serde::{Deserialize, Serialize};

use crate::ssh::login::Login;
use crate::ssh::without_user;

/// Maximum number of servers that `baton init` saves for the laptop to connect to. Each gets a key
/// that signs releases.
pub const ENTRY_SERVERS_MAX: usize = 3;

/// Maximum number of servers that a command tries. Each unreachable one costs ten seconds.
const SERVERS_TRIED_MAX: usize = 5;

const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The saved servers of one project directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Project {
    /// Servers that commands try, in this order. A project without any is removed from the file.
    pub entries: Vec<Login>,
    /// Logins of all servers that this machine has set up, by their names in the mesh.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub logins: BTreeMap<String, Login>,
    /// Name of the mesh, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<MeshName>,
    /// Other meshes of the project, which `--mesh` selects.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    others: BTreeMap<MeshName, Self>,
}

impl Project {
    /// Looks up a login by the server's name in the mesh, or by the host that the user typed
    /// earlier.
    pub fn known_login(&self, server: &str) -> Option<Login> {
        let find_by_host =
            || self.entries.iter().chain(self.logins.values()).find(|it| it.host == server);
        self.logins.get(server).or_else(find_by_host).cloned()
    }

    /// Returns a project that reaches the mesh `name` through one server.
    pub fn new(name: &MeshName, entry: Login) -> Self {
        Self { name: Some(name.clone()), entries: vec![entry], ..Self::default() }
    }

    /// Appends a server to those that commands try, unless it is listed already or the list is
    /// full.
    pub fn add_entry(&mut self, login: Login) {
        if self.entries.len() < SERVERS_TRIED_MAX
            && self.entries.iter().all(|it| it.destination != login.destination)
        {
            self.entries.push(login);
        }
    }

    /// Moves or inserts a server at this position in the order in which commands try them.
    pub fn insert_entry(&mut self, index: usize, login: Login) {
        self.entries.retain(|it| it.destination != login.destination);
        self.entries.insert(index.min(self.entries.len()), login);
        self.entries.truncate(SERVERS_TRIED_MAX);
    }

    /// Returns the name that a server has in the mesh, or else its host.
    pub fn name_of<'a>(&'a self, login: &'a Login) -> &'a str {
        let saved_login = self.logins.iter().find(|(_, it)| it.destination == login.destination);
        saved_login.map_or(without_user(&login.host), |(name, _)| name)
    }

    /// Removes a server that has left the mesh, by its name or by the host that the user typed. If
    /// no entry remains, the other known logins become the entries.
    pub fn forget(&mut self, server: &str) {
        let removed_destination = self.known_login(server).map(|it| it.destination);
        let is_kept = |login: &Login| {
            Some(&login.destination) != removed_destination.as_ref()
                && without_user(&login.host) != server
        };
        self.entries.retain(is_kept);
        self.logins.retain(|_, it| is_kept(it));
        if self.entries.is_empty() {
            self.entries.extend(self.logins.values().take(SERVERS_TRIED_MAX).cloned());
        }
    }

    /// Returns the names of the project's meshes, if it has several.
    fn meshes(&self) -> Vec<&MeshName> {
        self.name.iter().chain(self.others.keys()).filter(|_| !self.others.is_empty()).collect()
    }

    /// Returns the mesh that `--mesh` selects. The default is the project's first mesh.
    fn select_mesh(&mut self, mesh: Option<&MeshName>) -> &mut Self {
        match mesh.filter(|it| self.name.as_ref() != Some(it)) {
            Some(name) => self
                .others
                .entry(name.clone())
                .or_insert_with(|| Self { name: Some(name.clone()), ..Self::default() }),
            None => self,
        }
    }

    pub fn hosts(&self) -> Vec<&str> {
        self.entries.iter().map(|it| it.host.as_str()).collect()
    }

    pub fn describe(&self, directory: &Path) -> String {
        format!(
            "commands in {} work through {}",
            directory.display(),
            self.hosts().join(", or else ")
        )
    }
}

/// Returns the file with all projects of this user.
pub fn path() -> Option<PathBuf> {
    let path_from_env =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    Some(
        path_from_env("XDG_CONFIG_HOME")
            .or_else(|| Some(path_from_env("HOME")?.join(".config")))?
            .join("baton/projects.toml"),
    )
}

fn read(path: &Path) -> Result<BTreeMap<PathBuf, Project>, CommandError> {
    // A service may run baton with a home directory that it cannot access.
    if !path.exists() {
        return Ok(BTreeMap::new());
    }
    let projects = text_file::read(path, FILE_BYTES_MAX)
        .map_err(|it| it.to_string())
        .and_then(|text| toml::from_str(&text).map_err(|it| it.to_string()));
    projects.map_err(|reason| {
        CommandError::refused(format!(
            "{}: {}\nCorrect this file, or delete it and run baton connect",
            path.display(),
            reason.trim()
        ))
    })
}

pub fn current_directory() -> Result<PathBuf, CommandError> {
    std::env::current_dir()
        .map_err(|error| CommandError::error(format!("the current directory: {error}")))
}

/// Returns the servers of `mesh` for the current directory, or for its nearest ancestor that has
/// any.
pub fn find(mesh: Option<&MeshName>) -> Result<Option<(PathBuf, Project)>, CommandError> {
    current_directory().map_or(Ok(None), |directory| find_for(&directory, mesh))
}

/// Returns all directories with their servers.
pub fn all() -> Result<BTreeMap<PathBuf, Project>, CommandError> {
    path().map_or(Ok(BTreeMap::new()), |path| read(&path))
}

/// Like [`find`], for any directory.
pub fn find_for(
    directory: &Path,
    mesh: Option<&MeshName>,
) -> Result<Option<(PathBuf, Project)>, CommandError> {
    let mut projects = all()?;
    Ok(directory.ancestors().find_map(|ancestor| {
        let (directory, mut project) = projects.remove_entry(ancestor)?;
        Some((directory, project.select_mesh(mesh).clone()))
            .filter(|(_, it)| !it.entries.is_empty())
    }))
}

/// Returns the names of the current project's meshes, if it has several.
pub fn meshes() -> Result<Vec<MeshName>, CommandError> {
    let (Some(path), Ok(directory)) = (path(), current_directory()) else { return Ok(Vec::new()) };
    let projects = read(&path)?;
    let nearest = directory.ancestors().find_map(|it| projects.get(it));
    Ok(nearest.into_iter().flat_map(Project::meshes).cloned().collect())
}

/// Edits and saves the servers of `mesh` for a directory, under a lock. Returns the result.
pub fn update(
    (directory, mesh): (&Path, Option<&MeshName>),
    edit: impl FnOnce(&mut Project),
) -> Result<Project, CommandError> {
    let path = path().ok_or_else(|| {
        CommandError::refused("HOME is not set, so no server can be remembered: use --ssh")
    })?;
    let file_error =
        |error: std::io::Error| CommandError::error(format!("{}: {error}", path.display()));
    let parent = path.parent().ok_or(ErrorKind::NotFound.into()).map_err(file_error)?;
    let lock = FileAccess::Private
        .ensure_directory(parent)
        .and_then(|()| File::open(parent))
        .map_err(file_error)?;
    lock.lock().map_err(file_error)?;
    let mut projects = read(&path)?;
    let mut project = projects
        .remove(directory)
        .unwrap_or_else(|| Project { name: mesh.cloned(), ..Project::default() });
    let selected_mesh = project.select_mesh(mesh);
    let other_meshes = std::mem::take(&mut selected_mesh.others);
    edit(selected_mesh);
    selected_mesh.others = other_meshes;
    let edited_project = selected_mesh.clone();
    project.others.retain(|_, it| !it.entries.is_empty());
    projects.extend(
        (!project.entries.is_empty() || !project.others.is_empty())
            .then(|| (directory.to_owned(), project)),
    );
    file::replace(&path, &toml::to_string(&projects).map_err(CommandError::error)?)
        .map_err(file_error)?;
    Ok(edited_project)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgetting_the_last_entry_falls_back_to_known_logins() {
        let mut project = Project::new(&"acme".parse().unwrap(), "dev@prod-a".into());
        project.logins = [("web1", "dev@prod-a"), ("lb1", "dev@lb1")]
            .map(|(name, it)| (name.to_owned(), it.into()))
            .into();
        project.add_entry("dev@web2".into());
        project.add_entry("dev@web2".into());
        project.forget("web1");
        assert_eq!(project.hosts(), ["dev@web2"]);
        project.forget("web2");
        assert_eq!(project.hosts(), ["dev@lb1"]);
    }
}
