//! Directory of an adopted service. It holds the service's own files until the first deployment, and again after `baton unadopt`.

use std::fs::{self, DirBuilder, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::anchor::Anchor;
use super::{CURRENT, Directory, NEW, clear, entries, numbered};
use crate::store::SERVICE_FILE;

/// File among the views that exists from the first deployment until `baton unadopt` begins. Without it, the daemon makes no link.
const ADOPTED: &str = "adopted";

/// Beginning of the names of directories with files that were in the place of a link.
pub(super) const BEFORE: &str = "before-";

impl Directory {
    /// Returns whether the daemon shows the releases of an adopted service here.
    pub(crate) fn is_taken_over(&self) -> bool {
        self.views.join(ADOPTED).exists()
    }

    /// Returns whether files can move between the directory and its views. A rename cannot leave a file system.
    pub(crate) fn can_have_views(&self) -> bool {
        let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
        self.path.parent().and_then(device) == device(&self.path)
    }

    /// Lets the daemon show releases here. `change` has the files of the release that the directory holds, and those of the first
    /// one to show. What only the former has moves aside, or a web server would go on serving a page that the release has deleted.
    pub(crate) fn take_over(&self, change: Option<(&Path, &Path)>) -> io::Result<()> {
        let views = Anchor::own(&self.views)?;
        if let Some(trees) = change {
            let number = numbered(&views)?.last().map_or(1, |(number, _)| number + 1);
            let aside = views.join(format!("{BEFORE}{number}"));
            self.move_dropped(&entries::top(self)?, Path::new(""), trees, &aside)?;
        }
        fs::write(views.join(ADOPTED), "")?;
        views.sync()
    }

    fn move_dropped(
        &self,
        here: &Anchor,
        parent: &Path,
        trees @ (old, new): (&Path, &Path),
        aside: &Path,
    ) -> io::Result<()> {
        let has = |tree: &Path, path: &Path| tree.join(path).symlink_metadata().is_ok();
        for entry in fs::read_dir(here.path())? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            if path == Path::new(SERVICE_FILE) || self.persist.contains(&path) {
                continue;
            }
            if self.persist.iter().any(|kept| kept.starts_with(&path)) {
                if entry.file_type()?.is_dir() {
                    self.move_dropped(&Anchor::open(&entry.path())?, &path, trees, aside)?;
                }
            } else if has(old, &path) && !has(new, &path) {
                DirBuilder::new().recursive(true).mode(0o700).create(aside.join(parent))?;
                entries::move_aside(&entry.path(), &aside.join(&path))?;
            }
        }
        Ok(())
    }

    /// Puts plain files in the place of each link, and removes the views. No reader finds a file missing meanwhile.
    ///
    /// `renew` gets the files from before the first view, and the owner for new ones. It must make them equal to the release. So a
    /// file that no release has changed comes back with its owner, mode and time. Any other file that has moved aside ends in `rest`.
    /// After an error, the same call goes on.
    pub(crate) fn dissolve(
        &self,
        renew: impl FnOnce(&Path, &Metadata) -> io::Result<()>,
        rest: impl FnOnce() -> io::Result<PathBuf>,
    ) -> io::Result<()> {
        let views = Anchor::own(&self.views)?;
        clear(&views.join(ADOPTED))?;
        let number = |name: &str| name.strip_prefix(BEFORE)?.parse::<u64>().ok();
        let names = fs::read_dir(views.path())?.flatten();
        let first = names.filter_map(|it| number(it.file_name().to_str()?)).min().unwrap_or(1);
        let plain = views.join(format!("{BEFORE}{first}"));
        DirBuilder::new().recursive(true).mode(0o700).create(&plain)?;
        renew(&plain, &self.path.metadata()?)?;
        views.sync()?;
        self.exchange_links(&entries::top(self)?, &Anchor::open(&plain)?)?;
        let _ = fs::remove_dir(&plain); // only if it is empty
        views.sync()?;
        [CURRENT, NEW].iter().try_for_each(|name| clear(&views.join(name)))?;
        numbered(&views)?.iter().try_for_each(|(_, view)| fs::remove_dir_all(view))?;
        if fs::remove_dir(&self.views).is_err() {
            fs::rename(&self.views, rest()?.join(".baton"))?;
        }
        Ok(())
    }

    /// Exchanges each link in `here` with the entry of its name in `plain`.
    fn exchange_links(&self, here: &Anchor, plain: &Anchor) -> io::Result<()> {
        let names = fs::read_dir(here.path())?.map(|entry| entry.map(|it| it.file_name()));
        for name in names.collect::<io::Result<Vec<_>>>()? {
            let (place, file) = (here.join(&name), plain.join(&name));
            if !self.leads_to_view(&place) {
                // Such a directory is the parent of a path of `persist`.
                if let (Ok(here), Ok(plain)) = (Anchor::open(&place), Anchor::open(&file)) {
                    self.exchange_links(&here, &plain)?;
                    let _ = fs::remove_dir(&file);
                }
            } else if file.symlink_metadata().is_ok() {
                renameat_with(CWD, &file, CWD, &place, RenameFlags::EXCHANGE)?;
                fs::remove_file(&file)?;
            } else {
                fs::remove_file(&place)?;
            }
        }
        Ok(())
    }
}
