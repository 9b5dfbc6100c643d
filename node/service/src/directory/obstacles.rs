//! Reasons to refuse a switch. They are looked for before a release starts, too.

use std::io;
use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;

use super::anchor::Anchor;
use super::anchor::Changes as _;
use super::site::Site;
use super::{Directory, Linking, NEW, step};

impl Directory {
    /// Refuses a release that the directory could not show, or that would hide a mount.
    pub(crate) fn check(
        &self,
        release: ReleaseId,
        tree: &Path,
        linking: Linking,
    ) -> io::Result<()> {
        if self.shows(release) {
            return Ok(());
        }
        let site = self.site()?;
        site.restore()?;
        site.check_switch(tree, linking)
    }
}

impl Site<'_> {
    pub(super) fn check_switch(&self, tree: &Path, linking: Linking) -> io::Result<()> {
        if let Some(view) = self.current() {
            // `open` would refuse a mount at the view itself, with less to say.
            let view = Anchor::open(&self.views.join(view.name()))?;
            self.refuse_mount(view.mount_points()?.first())?;
        }
        if self.directory.is_link() {
            return Ok(());
        }
        let own = self.own()?;
        let (mounts, path) = (own.mount_points()?, self.directory.path.display());
        let is_apart = !own.is_on_mount_of(&self.views)?;
        if linking == Linking::Entries {
            let moving = self.in_the_way(&own, Path::new(""), tree)?;
            self.refuse_mount(
                mounts.iter().find(|it| moving.iter().any(|top| it.starts_with(top))),
            )?;
            return match moving.first().filter(|_| is_apart) {
                Some(file) => Err(io::Error::other(format!(
                    "the release has {}, too, and the one here cannot be kept beside {path}, which is a file system of its own. Move it away, or name a directory below the mount point in node.toml",
                    file.display()
                ))),
                None => Ok(()),
            };
        }
        if is_apart && !self.place().is_symlink() {
            return Err(io::Error::other(
                "is a mount point, and cannot become a link. Name a directory below it in node.toml",
            ));
        }
        let is_kept = |it: &Path| self.directory.persist.iter().any(|kept| it.starts_with(kept));
        self.refuse_mount(mounts.iter().find(|it| !is_kept(it) && **it != Path::new("")))?;
        self.check_exchange()
    }

    fn refuse_mount(&self, mount: Option<&PathBuf>) -> io::Result<()> {
        let Some(mount) = mount else { return Ok(()) };
        Err(io::Error::other(format!(
            "the switch would hide what is mounted at {}. Unmount it, add that path to `persist` in node.toml, and mount it again after the next deployment",
            self.directory.path.join(mount).display()
        )))
    }

    /// Refuses a file system on which the directory cannot become a link in one step.
    fn check_exchange(&self) -> io::Result<()> {
        self.views.clear(NEW)?;
        let new = self.views.make_below(Path::new(NEW))?;
        ["a", "b"].iter().try_for_each(|name| step::write(&new.join(name), b""))?;
        let tried = step::exchange(&new.join("a"), &new.join("b"));
        self.views.clear(NEW)?;
        tried.map_err(|error| {
            io::Error::other(format!(
                "its file system cannot exchange two names in one step ({error}), as is the case with NFS. Name a directory on a local disk in node.toml"
            ))
        })
    }

    /// Returns the entries of `here` in whose places the links to `tree` would come.
    fn in_the_way(&self, here: &Anchor, parent: &Path, tree: &Path) -> io::Result<Vec<PathBuf>> {
        let (directory, mut found) = (self.directory, Vec::new());
        for name in here.names()? {
            let (place, path) = (here.join(&name), parent.join(&name));
            if directory.leads_to_view(&place) || directory.persist.contains(&path) {
                continue;
            }
            if directory.is_parent_of_kept(&path) || directory.holds_link_to_view(&place) {
                if let Ok(inner) = Anchor::open(&place) {
                    found.extend(self.in_the_way(&inner, &path, tree)?);
                }
            } else if tree.join(&path).symlink_metadata().is_ok()
                && path != Path::new(baton_files::runnable::SERVICE_FILE)
            {
                found.push(path);
            }
        }
        Ok(found)
    }
}
