//! `--like`: describes what a group needs on one server besides its release, and plans the same
//! setup for another server.
//!
//! The template server may be compromised. So the admin sees each path and each unit before it is
//! written, and no file is replaced.

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use serde::{Deserialize, Serialize};

use super::change::{FileOwnership, NewFile, PlanStep, getent, run_command};
use super::machine::{Machine, UnitFact};
use super::{ProvisioningPlan, config_text, parse_config};
use baton_api::systemctl::systemctl;
use baton_files::paths::{DATA_DIR, DEFAULT_CONFIG, is_database};
use baton_host::config::{GroupConfig, edit};
use baton_service::systemd::{UNIT_DIR, drop_in};

/// Maximum size of a unit file or environment file that is copied.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The setup of a group on one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ServerTemplate {
    /// Table of the group in `node.toml`.
    pub(super) table: String,
    /// Port of the service.
    pub port: Option<u16>,
    /// Entries of the `group` and `passwd` databases for the owners of processes and files. In a
    /// `passwd` entry, the group is a name and not an id.
    groups: BTreeSet<Vec<String>>,
    users: BTreeSet<Vec<String>>,
    directories: Vec<(PathBuf, FileOwnership)>,
    files: Vec<NewFile>,
    /// Units that start at boot.
    #[serde(rename = "enabled")]
    enabled_units: Vec<String>,
    /// Executables that the units start, and that are not part of a release.
    programs: BTreeSet<PathBuf>,
    /// Files that are not copied, each with the reason.
    #[serde(rename = "left_out")]
    skipped_files: Vec<(PathBuf, String)>,
}

impl ServerTemplate {
    /// Does blocking I/O.
    ///
    /// # Errors
    /// The server's `node.toml` has no table for the group, or systemd does not respond.
    pub fn from_this_server(group: &GroupName) -> Result<Self, String> {
        let text = config_text()?;
        let table = edit::extract_group(&text, group).map_err(|it| it.to_string())?;
        let table = table.ok_or_else(|| format!("{DEFAULT_CONFIG} has no [groups.{group}], so there is nothing to copy. Leave out --like"))?;
        let settings = parse_config(&text)?
            .groups
            .remove(group)
            .ok_or_else(|| format!("its node.toml has no [groups.{group}]"))?;
        let port = settings.vars.get("port").and_then(|it| it.parse().ok());
        let mut template = Self { table, port, ..Self::default() };
        if settings.unit.is_adopted() {
            template.add_directory(&settings.unit.directory);
            settings.unit_names().iter().try_for_each(|unit| template.add_unit(unit, &settings))?;
        } else if let Some(file) = &settings.converted {
            template.add_conversion(file, &settings)?;
        } else if let baton_host::config::UnitOrigin::Generated { user: Some(user) } =
            &settings.unit.origin
        {
            template.add_user(user);
        }
        let environment = &settings.unit.environment;
        environment
            .file
            .iter()
            .chain(environment.credentials.values())
            .for_each(|it| template.add_file(it, it, true));
        template
            .programs
            .extend(environment.command.first().map(PathBuf::from).filter(|it| it.is_absolute()));
        for path in settings.unit.persist.iter().filter(|_| settings.has_custom_directory) {
            match settings.unit.directory.join(path) {
                persisted_path if persisted_path.is_dir() && settings.unit.is_adopted() => {
                    template.add_directory(&persisted_path)
                }
                persisted_path if persisted_path.is_dir() => {} // the first deployment makes it, with the files of the release
                persisted_path if is_database(path) => template
                    .skipped_files
                    .push((persisted_path, "each server has its own database".to_owned())),
                persisted_path => template.add_file(&persisted_path, &persisted_path, true),
            }
        }
        Ok(template)
    }

    /// Adds the setup of a converted service. The former units are needed only to convert back. The
    /// admin may have deleted them, and the release may include their executables.
    fn add_conversion(&mut self, file: &Path, settings: &GroupConfig) -> Result<(), String> {
        let record = baton_service::conversion::Conversion::load(file)?;
        self.add_directory(&settings.unit.directory);
        self.add_file(file, file, false);
        self.add_user(&record.user);
        for (key, value) in
            record.units().flat_map(|former| &former.lines).filter_map(|line| line.split_once('='))
        {
            let path = Path::new(value.trim_start_matches('-'));
            match key {
                "EnvironmentFile"
                    if path.is_file() && !path.starts_with(&settings.unit.directory) =>
                {
                    self.add_file(path, path, true)
                }
                "Group" | "SupplementaryGroups" => self
                    .groups
                    .extend(value.split_whitespace().filter_map(|name| getent("group", name))),
                _ => {}
            }
        }
        record.units().try_for_each(|former| self.add_unit(&former.unit, settings))?;
        self.programs.retain(|program| !program.starts_with("/usr/bin"));
        Ok(())
    }

    fn add_unit(&mut self, unit: &str, settings: &GroupConfig) -> Result<(), String> {
        let read_property = |name: &str| {
            run_command(&["systemctl", "show", "--value", "--property", name, "--", unit])
        };
        let baton_drop_in = drop_in::path(&settings.unit.with_name(unit));
        for file in read_property("FragmentPath")?.split_whitespace().map(Path::new) {
            self.add_file(
                file,
                &Path::new(UNIT_DIR).join(file.file_name().unwrap_or_default()),
                false,
            );
        }
        for file in read_property("DropInPaths")?.split_whitespace().map(Path::new).filter(|path| {
            path.starts_with(UNIT_DIR) && path.file_name() != baton_drop_in.file_name()
        }) {
            self.add_file(file, file, false);
        }
        // Each line is such as "/etc/shop.env (ignore_errors=no)".
        for line in read_property("EnvironmentFiles")?.lines() {
            let file = Path::new(line.rsplit_once(" (").map_or(line, |(path, _)| path));
            let is_part_of_release =
                file.strip_prefix(&settings.unit.directory).is_ok_and(|relative| {
                    !settings
                        .unit
                        .persist
                        .iter()
                        .any(|persisted_path| relative.starts_with(persisted_path))
                });
            if file.is_file()
                && !is_part_of_release
                && !file.starts_with(DATA_DIR)
                && !file.starts_with("/run")
            {
                self.add_file(file, file, true);
            }
        }
        let exec_start = read_property("ExecStart")?;
        let programs = exec_start
            .split("{ path=")
            .skip(1)
            .filter_map(|rest| Some(PathBuf::from(rest.split_once(" ;")?.0)));
        self.programs.extend(programs.filter(|program| {
            match program.strip_prefix(&settings.unit.directory) {
                Ok(relative) => settings
                    .unit
                    .persist
                    .iter()
                    .any(|persisted_path| relative.starts_with(persisted_path)),
                Err(_) => program.is_absolute(),
            }
        }));
        if read_property("DynamicUser")?.trim() != "yes" {
            read_property("User")?.split_whitespace().for_each(|it| self.add_user(it));
            let groups = read_property("Group")? + &read_property("SupplementaryGroups")?;
            self.groups.extend(groups.split_whitespace().filter_map(|it| getent("group", it)));
        }
        if systemctl(&["is-enabled", "--", unit]).is_ok() {
            self.enabled_units.push(unit.to_owned());
        }
        let sockets = read_property("TriggeredBy")?;
        let mut sockets = sockets
            .split_whitespace()
            .filter(|name| name.ends_with(".socket") && !unit.ends_with(".socket"));
        sockets.try_for_each(|socket| self.add_unit(socket, settings))
    }

    fn add_user(&mut self, name: &str) {
        let Some(mut user) = getent("passwd", name) else { return };
        // In a `passwd` entry, field 3 is the group id, and field 5 is the home directory.
        let Some((group_field, group)) =
            user.get_mut(3).and_then(|gid| getent("group", gid).map(|group| (gid, group)))
        else {
            return;
        };
        *group_field = group.first().cloned().unwrap_or_default();
        self.groups.insert(group);
        let home = user.get(5).map(PathBuf::from).filter(|_| baton_host::user::owns_home(name));
        if self.users.insert(user)
            && let Some(home) = home
        {
            self.add_directory(&home);
        }
    }

    /// Returns the owner and mode for a copy at `to`, and adds its parent directories, because
    /// often only a closed directory protects a secret.
    fn ownership_for_copy(
        &mut self,
        metadata: &Metadata,
        (from, to): (&Path, &Path),
    ) -> FileOwnership {
        to.parent().into_iter().for_each(|parent| self.add_directory(parent));
        // A link leads through directories that the copy does not get.
        let real_path = from.canonicalize().unwrap_or_default();
        let traversed_directories = real_path
            .ancestors()
            .skip(1)
            .filter(|parent| !to.starts_with(parent))
            .filter_map(|parent| parent.metadata().ok());
        let ownership = traversed_directories
            .fold(FileOwnership::from_metadata(metadata), |ownership, parent| {
                ownership.restricted_by(&FileOwnership::from_metadata(&parent))
            });
        self.groups.extend(getent("group", &ownership.group));
        self.add_user(&ownership.user);
        ownership
    }

    fn add_directory(&mut self, path: &Path) {
        let is_new =
            |template: &Self| template.directories.iter().all(|(known_path, _)| known_path != path);
        let Some(metadata) = path.metadata().ok().filter(|_| is_new(self)) else { return };
        let ownership = self.ownership_for_copy(&metadata, (path, path));
        // It may be the home of its owner, and have been added with that user.
        if is_new(self) {
            self.directories.push((path.to_owned(), ownership));
        }
    }

    /// Returns the owner and mode for a new entry on this server. A parent that exists here stays
    /// as it is, and may be more open than the template's.
    fn ownership_on_this_server(
        &self,
        machine: &dyn Machine,
        path: &Path,
        ownership: &FileOwnership,
    ) -> FileOwnership {
        let differing_parents = self.directories.iter().filter(|(parent, template_ownership)| {
            path.starts_with(parent)
                && machine.ownership(parent).is_some_and(|it| it != *template_ownership)
        });
        differing_parents
            .fold(ownership.clone(), |ownership, (_, parent)| ownership.restricted_by(parent))
    }

    fn add_file(&mut self, from: &Path, to: &Path, is_secret: bool) {
        if self.files.iter().any(|it| it.path == to) {
            return;
        }
        match read(from) {
            Ok((metadata, text)) => {
                let ownership = self.ownership_for_copy(&metadata, (from, to));
                self.files.push(NewFile { path: to.to_owned(), text, ownership, is_secret });
            }
            Err(error) => self.skipped_files.push((to.to_owned(), error.to_string())),
        }
    }

    /// Adds the changes that this server needs.
    pub(super) fn add_to(&self, plan: &mut ProvisioningPlan<'_>) -> Result<(), String> {
        let machine = plan.machine;
        let missing =
            Vec::from_iter(self.programs.iter().filter(|it| !machine.exists(it)).cloned());
        if !missing.is_empty() {
            return Err(format!(
                "it lacks {}, which the service starts. baton copies no programs: install that",
                baton_api::text::list_paths(&missing)
            ));
        }
        self.add_accounts(plan);
        let is_missing = |path: &PathBuf| machine.entry(path).is_none();
        let mut directories =
            Vec::from_iter(self.directories.iter().filter(|(path, _)| is_missing(path)).cloned());
        directories.sort_by(|a, b| a.0.cmp(&b.0));
        plan.changes.extend(directories.into_iter().map(|(path, ownership)| {
            PlanStep::Directory(
                path.clone(),
                self.ownership_on_this_server(machine, &path, &ownership),
            )
        }));
        for file in &self.files {
            // A unit may come from a package, and then lies elsewhere.
            let packaged_unit = file
                .path
                .file_name()
                .filter(|_| file.path.parent() == Some(Path::new(UNIT_DIR)))
                .map(|name| Path::new("/lib/systemd/system").join(name));
            match [Some(&file.path), packaged_unit.as_ref()]
                .into_iter()
                .flatten()
                .find(|it| !is_missing(it))
            {
                None => {
                    plan.copied_files.insert(file.path.clone());
                    plan.changes.push(PlanStep::File(NewFile {
                        is_secret: self.may_hide(file),
                        ownership: self.ownership_on_this_server(
                            machine,
                            &file.path,
                            &file.ownership,
                        ),
                        ..file.clone()
                    }))
                }
                Some(existing) if machine.text(existing).is_some_and(|text| text == file.text) => {}
                Some(existing) => plan.notes.push(format!(
                    "{} differs from that of the other server, and stays as it is",
                    existing.display()
                )),
            }
        }
        if plan
            .changes
            .iter()
            .any(|change| matches!(change, PlanStep::File(file) if file.path.starts_with(UNIT_DIR)))
        {
            plan.changes.push(PlanStep::run(&["systemctl", "daemon-reload"]));
        }
        for unit in
            self.enabled_units.iter().filter(|name| !machine.unit_is(name, UnitFact::Enabled))
        {
            plan.changes.push(PlanStep::run(&["systemctl", "enable", "--", unit]));
        }
        let skipped_files = self.skipped_files.iter().filter(|(path, _)| is_missing(path));
        plan.notes.extend(
            skipped_files
                .map(|(path, reason)| format!("{} is not copied: {reason}", path.display())),
        );
        Ok(())
    }

    /// Returns whether a file's text may be hidden from the admin. The untrusted template says what
    /// is secret, so that counts only for a file which a visible text names, and never for a unit.
    fn may_hide(&self, file: &NewFile) -> bool {
        let name = file.path.file_name().unwrap_or_default().to_string_lossy();
        let mut visible_texts =
            self.files.iter().filter(|it| !it.is_secret).map(|it| &it.text).chain([&self.table]);
        // A unit can name its file by a pattern, which systemd has filled in.
        let is_named = visible_texts.any(|text| {
            text.contains(&*name)
                || text
                    .lines()
                    .any(|line| line.starts_with("EnvironmentFile") && line.contains('%'))
        });
        file.is_secret && is_named && !file.path.starts_with("/etc/systemd")
    }

    /// Plans the missing users and groups. Shared storage identifies users by id, so each account
    /// keeps its id if that is free.
    fn add_accounts(&self, plan: &mut ProvisioningPlan<'_>) {
        let machine = plan.machine;
        let mut add =
            |database: &str, name: &str, (option, number): (&str, &str), command: &[&str]| {
                if !machine.has_account(database, name) {
                    let number = [option, number]
                        .into_iter()
                        .filter(|_| !machine.has_account(database, number));
                    plan.changes.push(PlanStep::run(&Vec::from_iter(
                        command.iter().copied().chain(number).chain(["--", name]),
                    )));
                }
            };
        for group in &self.groups {
            if let [name, _, number, ..] = group.as_slice() {
                add("group", name, ("--gid", number), &["groupadd", "--system"]);
            }
        }
        for user in &self.users {
            if let [name, _, number, group, _, home, shell] = user.as_slice() {
                add(
                    "passwd",
                    name,
                    ("--uid", number),
                    &["useradd", "--system", "--gid", group, "--home-dir", home, "--shell", shell],
                );
            }
        }
    }
}

/// Reads a small text file. The metadata is that of the opened file, because its owner could swap
/// it for a link.
fn read(path: &Path) -> io::Result<(Metadata, String)> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is no plain file"));
    }
    let (file, mut text) = (File::open(path)?, String::new());
    let metadata = file.metadata()?;
    if metadata.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {FILE_BYTES_MAX} bytes")));
    }
    file.take(FILE_BYTES_MAX).read_to_string(&mut text)?;
    Ok((metadata, text))
}
