//! Provisions a server for a release: creates the service's user, the paths of `persist`, and the
//! group's directory.
//!
//! The group's directory *shows* a release through a *view*, which is a tree of the release's files
//! that other programs can read.

use std::path::{Path, PathBuf};

use baton_agent::service::RoomFailure;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::id::{GroupName, ReleaseId};
use baton_base::slot::Slot;
use baton_release::header::SourceKind;

use super::directory::{GroupDirectory, LinkMode, persist};
use super::home::{HOMES_DIR, make_private_directory};
use super::isolation::{HandoverPhase, scratch};
use super::kind::StartMethod;
use super::launch::{Launch, Launcher, slot_link};
use baton_host::config::{GroupConfig, UnitOrigin};
use baton_host::store::Placeholder;
use baton_host::user::{self, Owner};

/// Other groups of this server that use the same files.
#[derive(Clone, Debug, Default)]
pub(crate) struct PathOverlaps {
    /// Group whose directory is the same as this group's or inside it, so that a release of this
    /// group would hide it.
    covered_group: Option<GroupName>,
    /// Groups whose releases would hide this group's directory.
    covering_groups: Vec<(GroupName, GroupDirectory)>,
    /// Groups that share a `persist` path with this group, each with the shared path.
    shared_persist: Vec<(GroupName, PathBuf)>,
}

impl PathOverlaps {
    /// Compares the settings of a group with those of the `others`.
    pub(crate) fn new<'a>(
        config: &GroupConfig,
        others: impl Iterator<Item = (&'a GroupName, &'a GroupConfig)>,
    ) -> Self {
        let paths = |group: &GroupConfig| {
            Vec::from_iter(
                group
                    .unit
                    .persist
                    .iter()
                    .map(|persisted_path| group.unit.directory.join(persisted_path)),
            )
        };
        let mut path_overlaps = Self::default();
        for (name, other) in others {
            if config.unit.covers(&other.unit) {
                path_overlaps.covered_group = Some(name.clone());
            }
            if other.unit.covers(&config.unit) {
                let directory = GroupDirectory::new(&other.unit.directory, &other.unit.persist);
                path_overlaps.covering_groups.push((name.clone(), directory));
            }
            let overlaps = |path: &Path| {
                paths(other)
                    .iter()
                    .any(|other_path| other_path.starts_with(path) || path.starts_with(other_path))
            };
            let shared_path = paths(config).into_iter().find(|path| overlaps(path));
            path_overlaps.shared_persist.extend(shared_path.map(|path| (name.clone(), path)));
        }
        path_overlaps
    }
}

impl Launcher {
    pub(crate) fn directory(&self) -> GroupDirectory {
        GroupDirectory::new(&self.config.unit.directory, &self.config.unit.persist)
            .with_notes(&self.notes)
            .with_draft(&self.view_draft)
    }

    /// Returns the directory, ready to show a release.
    pub(crate) fn directory_for(&self, launch: &Launch) -> GroupDirectory {
        let manifest = self.store.manifest(launch.release).ok();
        // `check_kind` has refused an owner that does not exist.
        let owner = self.config.owner.as_deref().and_then(|name| user::id_or_number(name).ok());
        self.directory().with_assets(&launch.spec.assets).with_manifest(manifest).with_owner(owner)
    }

    /// Returns how the directory shows a release. Containers may have mounted a stable one, so it stays
    /// that for all files that need no `writable`.
    pub(crate) fn link_mode(&self, launch: &Launch) -> LinkMode {
        let is_stable = || {
            (self.config.owner.is_some() || self.directory().is_stable())
                && self.writable_paths(launch).is_empty()
        };
        match launch.source_kind {
            _ if launch.kind.has_process() => LinkMode::Entries,
            SourceKind::Plain => LinkMode::Stable,
            SourceKind::Project if is_stable() => LinkMode::Stable,
            SourceKind::Project => LinkMode::Whole,
        }
    }

    /// Returns the user of the units that baton writes; `None` if it writes none.
    pub(crate) fn user(&self) -> Option<String> {
        (self.kind.start_method() == StartMethod::GeneratedUnit).then(|| {
            match &self.config.unit.origin {
                UnitOrigin::Generated { user: Some(user) } => user.clone(),
                _ => (self.shared_php_user())
                    .map_or_else(|| user::service_user(self.group.as_str()), str::to_owned),
            }
        })
    }

    /// Returns the home directory that baton creates for the service's user. `www-data`, for
    /// example, does not own its home.
    pub(crate) fn home(&self) -> Option<PathBuf> {
        self.home_of(&self.user()?)
    }

    pub(crate) fn home_of(&self, user: &str) -> Option<PathBuf> {
        let needs_home = self.config.converted.is_none() && !user::owns_home(user);
        needs_home.then(|| Path::new(HOMES_DIR).join(user))
    }

    fn has_directory(&self) -> bool {
        self.config.unit.directory != self.store.current_link(self.group.as_str())
    }

    pub(crate) fn has_run(&self, group: &GroupName) -> bool {
        let slot_links = Slot::BOTH.map(|slot| slot_link(&slot.with_name(group)));
        slot_links
            .iter()
            .chain([&group.to_string()])
            .any(|link| self.store.current_link(link).exists())
    }

    /// Rejects a release that does not fit the settings of this server. Must be called before the
    /// group's link points at it.
    ///
    /// If this is the group's first release here, its directory is claimed to show releases. If the
    /// group has run here before, its directory stays as it is when it contains files or is shared
    /// with another group.
    pub(crate) fn validate_and_claim(&self, launch: &Launch) -> Result<(), String> {
        self.check_kind(launch)?;
        if self.kind.start_method() == StartMethod::DropIn && !launch.spec.once_workers.is_empty() {
            return Err(format!(
                "a worker with once needs units that baton writes: {}",
                suggest(Fix::convert(&self.group))
            ));
        }
        launch.container.as_ref().and_then(|it| it.config.engine.blocker()).map_or(Ok(()), Err)?;
        self.check_writable(launch)?;
        let (directory, is_new) = (self.directory(), !self.has_run(&self.group));
        if is_new && self.kind.start_method() != StartMethod::DropIn {
            self.check_overlaps()?;
        }
        let can_show = self.kind.start_method() == StartMethod::GeneratedUnit
            && launch.container.is_none()
            && self.link_mode(launch) != LinkMode::Stable;
        let is_free =
            is_new || (directory.is_empty() && self.path_overlaps.covering_groups.is_empty());
        if can_show && is_free && self.has_directory() && self.path_overlaps.covered_group.is_none()
        {
            directory.create_views_dir().map_err(directory.error_context())?;
        }
        if !launch.kind.has_process() || self.shows_releases(launch) {
            directory
                .check(launch.release, &launch.tree, self.link_mode(launch))
                .map_err(directory.error_context())?;
        }
        Ok(())
    }

    fn check_overlaps(&self) -> Result<(), String> {
        if let Some((other, path)) =
            self.path_overlaps.shared_persist.iter().find(|(it, _)| self.has_run(it))
        {
            return Err(format!(
                "{} is in `persist` of the group {other}, too. Give each group a directory of its own in node.toml. To share the \
                 path on purpose, make it a link in one of them",
                path.display()
            ));
        }
        let mut covering = self.path_overlaps.covering_groups.iter();
        if let Some((other, _)) = covering.find(|(other, it)| self.has_run(other) && it.has_views())
        {
            return Err(format!(
                "{} is among the files of the group {other}. Give each group a directory of its own in node.toml",
                self.config.unit.directory.display()
            ));
        }
        Ok(())
    }

    fn check_kind(&self, launch: &Launch) -> Result<(), String> {
        let (group, config) = (&self.group, &self.config);
        if launch.kind.has_process() {
            return match self.kind.start_method() {
                // The cap lets such a server go without consent to downtime.
                _ if config.has_consumer() => Err(format!(
                    "the release has a process, and a group with an activation command or a check takes only files: {}",
                    suggest(Fix::set_group(group).option("--activate", "none").option("--check", "none"))
                )),
                StartMethod::Shim if !config.unit.persist.is_empty() => {
                    Err("`persist` for a process needs a daemon that systemd has started: systemctl start baton".to_owned())
                }
                _ => Ok(()),
            };
        }
        if let Some(owner) = &config.owner {
            user::id_or_number(owner).map_err(|error| {
                format!("the owner {error}. Create that user on this server, or name the number of a container's user")
            })?;
            if self.link_mode(launch) != LinkMode::Stable {
                return Err(
                    "the group has an owner, which does not go with `writable` in baton.toml"
                        .to_owned(),
                );
            }
        }
        let directory = self.directory();
        let is_persist_missing = config
            .unit
            .persist
            .iter()
            .any(|persisted_path| !directory.has_persisted(persisted_path));
        let remedy = match (&config.unit.origin, &self.path_overlaps.covered_group) {
            (UnitOrigin::Adopted, _) => {
                format!("names a unit. End that first: {}", suggest(Fix::unadopt(group)))
            }
            _ if !self.has_directory() => format!(
                "needs a directory for them: {}. Or let baton set up nginx: {}, or php",
                suggest(Fix::set_group(group).option("--directory", "/srv/NAME")),
                suggest(Fix::create_group(group).option("--kind", "static"))
            ),
            _ if config.second_slot.is_some() => {
                "has a second_port, which files do not need: remove it".to_owned()
            }
            (_, Some(other)) if !directory.shows_files() => {
                format!("has a directory that holds that of {other}: choose another one")
            }
            (UnitOrigin::Generated { user: None }, _)
                if is_persist_missing && self.user().is_some() && config.site.is_none() =>
            {
                format!(
                    "needs the user who writes the paths of `persist`, such as user = \"www-data\". Or let baton set up nginx: \
                     {}, or php",
                    suggest(Fix::create_group(group).option("--kind", "static"))
                )
            }
            _ => return Ok(()),
        };
        Err(format!(
            "the release is only files, and [groups.{group}] in this server's node.toml {remedy}"
        ))
    }

    /// Creates the user of the group's units, with its directories. Does blocking I/O.
    pub(crate) fn provision_user(&self, user: &str) -> Result<Owner, String> {
        let provision = || {
            let is_own = user == user::service_user(self.group.as_str());
            if is_own {
                super::home::ensure_user(&self.group)?;
            }
            let owner = Owner::from_name(user)?;
            if let Some(home) = self.home_of(user) {
                make_private_directory(&home, owner)?;
            }
            if is_own {
                scratch::create(user, owner, self.config.php_unit().is_some())?;
            }
            Ok(owner)
        };
        provision().map_err(|error: std::io::Error| format!("the user {user}: {error}"))
    }

    /// Creates the user, its home, and the missing paths of `persist`. An adopted unit already has
    /// them. Does blocking I/O.
    pub(crate) fn provision(&self, launch: &Launch) -> Result<(), String> {
        let user = self.user();
        let owner = user.as_deref().map(|user| self.provision_user(user)).transpose()?;
        let manifest = self.store.manifest(launch.release).map_err(|it| it.to_string())?;
        persist::create_missing(&self.directory(), &launch.tree, &manifest, owner)?;
        self.isolate_data(launch, HandoverPhase::Upkeep)?;
        self.provision_writable(launch, user.as_deref())?;
        let reader = self.config.owner.clone().or(user);
        reader.map_or(Ok(()), |user| self.chown_private_files(launch, &user))
    }

    /// Gives each database a directory of its own, and returns those that a process has open.
    /// Does blocking I/O.
    pub(crate) fn separate_databases(&self) -> Result<Vec<PathBuf>, String> {
        self.directory().separate_databases(self.user().and_then(|it| Owner::from_name(&it).ok()))
    }

    /// Returns the tree that a unit mounts for a release. The first call for a release blocks.
    pub(crate) fn mountable_tree(&self, launch: &Launch) -> Result<PathBuf, String> {
        if launch.container.is_some() {
            return Ok(launch.tree.clone());
        }
        let mut mount_points = persist::mount_points(&self.directory())?;
        mount_points.extend(
            self.writable_paths(launch).into_iter().map(|path| (path, Placeholder::Directory)),
        );
        self.store
            .mountable_tree(launch.release, &self.group, &mount_points)
            .map_err(|it| it.to_string())
    }

    /// Points a link of the store at the tree that a unit mounts for a release. Does blocking I/O.
    pub(crate) fn link_mountable(&self, link: &str, release: ReleaseId) -> Result<(), String> {
        let tree = self.mountable_tree(&self.load(release)?)?;
        self.store.set_current_in(link, release, &tree).map_err(|it| it.to_string())
    }

    /// Makes the service's user the owner of the release's files that are not world-readable.
    /// Does blocking I/O.
    pub(crate) fn chown_private_files(&self, launch: &Launch, user: &str) -> Result<(), String> {
        match user {
            "" | "root" => Ok(()),
            user => {
                self.store.set_owner(launch.release, &self.group, user).map_err(|it| it.to_string())
            }
        }
    }

    /// Makes the directory of an adopted service show `release` and all later ones, if
    /// `show_release` is set. `adopted_release` is the release that the directory currently holds.
    /// Does blocking I/O.
    pub(crate) fn take_over(
        &self,
        release: ReleaseId,
        adopted_release: Option<ReleaseId>,
    ) -> Result<(), String> {
        let directory = self.directory();
        if !self.config.show_release
            || self.path_overlaps.covered_group.is_some()
            || directory.is_taken_over()
        {
            return Ok(());
        }
        if !directory.can_have_views() {
            let path_text = self.config.unit.directory.display();
            return Err(format!(
                "{path_text} is on another file system than its parent, and cannot show a release: remove show_release from node.toml"
            ));
        }
        // With two slots, the process from before the adoption still needs its files.
        let adopted_launch = adopted_release
            .filter(|_| self.config.second_slot.is_none())
            .and_then(|it| self.load(it).ok());
        let new_launch = self.load(release)?;
        let change = adopted_launch
            .as_ref()
            .map(|adopted| (adopted.tree.as_path(), new_launch.tree.as_path()));
        directory.take_over(change).map_err(directory.error_context())
    }

    /// Returns a closure that shows a release at the group's directory; `None` if that directory
    /// does not show releases. Unless `force` is set, an existing view of the same release is kept,
    /// and the closure only completes what a crash may have interrupted.
    pub(crate) fn show_release_task(
        &self,
        launch: &Launch,
        force: bool,
    ) -> Option<impl FnOnce() -> Result<(), String> + Send + use<>> {
        let (directory, release, tree) =
            (self.directory_for(launch), launch.release, launch.tree.clone());
        let link_mode = self.link_mode(launch);
        self.shows_releases(launch).then_some(move || {
            let result = match force || !directory.is_serving(release) {
                true => directory
                    .publish(release, &tree, link_mode)
                    .map(|()| directory.delete_old_views_later(&tree)),
                false => directory.ensure_links(link_mode),
            };
            result.map_err(directory.error_context())
        })
    }

    /// Prepares a release that will start soon: creates the tree that its unit mounts, and drafts
    /// its view if the group's directory shows releases. Does blocking I/O.
    pub(crate) fn prepare_release(&self, release: ReleaseId) -> Result<(), String> {
        let launch = self.load(release)?;
        if self.kind.start_method() != StartMethod::Shim
            && (launch.kind.has_process() || !launch.spec.tasks.is_empty())
        {
            // This fails for a new path of `persist`, which only the start creates. The start also
            // reports any other error.
            let _ = self.mountable_tree(&launch);
        }
        self.survey_site(&launch)?;
        if !self.shows_releases(&launch) {
            return Ok(());
        }
        self.directory_for(&launch)
            .prepare_draft(release, &launch.tree, self.link_mode(&launch))
            .map_err(self.directory().error_context())
    }

    /// Rejects a release of files that this server's directory cannot take.
    pub(crate) fn check_room(&self, release: ReleaseId) -> Result<(), RoomFailure> {
        let launch = self.load(release)?;
        if launch.kind.has_process() {
            return Ok(());
        }
        self.check_kind(&launch)?;
        let (directory, link_mode) = (self.directory_for(&launch), self.link_mode(&launch));
        if link_mode == LinkMode::Stable {
            directory.check(release, &launch.tree, link_mode).map_err(directory.error_context())?;
        }
        let current_manifest =
            directory.current_release().and_then(|it| self.store.manifest(it).ok());
        directory.check_room((release, &launch.tree), current_manifest.as_deref(), link_mode)
    }

    /// Verifies the files that the group's directory shows, and replaces those that differ. Returns the
    /// first of them. The release in the store must just have been verified. Does blocking I/O.
    pub(crate) fn repair_directory(&self, release: ReleaseId) -> Result<Option<PathBuf>, String> {
        let launch = self.load(release)?;
        let directory = self.directory_for(&launch);
        let find_difference = || {
            std::io::Result::Ok(
                directory.scrub(Some(&launch.tree), &mut |_| {})?.first_still_modified(),
            )
        };
        let repair = || {
            let Some(path) = find_difference()? else { return Ok(None) };
            let link_mode =
                if directory.is_link() { LinkMode::Whole } else { self.link_mode(&launch) };
            directory.publish_again(release, &launch.tree, link_mode)?;
            directory.delete_old_views_later(&launch.tree);
            match find_difference()? {
                Some(path) => Err(std::io::Error::other(format!(
                    "{} differs from the release",
                    path.display()
                ))),
                None => Ok(Some(path)),
            }
        };
        repair().map_err(directory.error_context())
    }

    fn shows_releases(&self, launch: &Launch) -> bool {
        let directory = self.directory();
        let manages_directory = match self.kind.start_method() {
            // A slot without a link runs from the directory itself, which must not change until
            // another slot gets the traffic.
            StartMethod::DropIn => {
                self.config.show_release
                    && directory.is_taken_over()
                    && (self.store.current_link(&self.link_name()).exists()
                        || directory.current_release().is_some())
            }
            StartMethod::Shim | StartMethod::GeneratedUnit => launch.container.is_none(),
        };
        manages_directory && directory.has_views()
    }
}
