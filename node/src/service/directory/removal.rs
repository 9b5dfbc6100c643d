//! Directory of a removed group. It gets back the files that it had without baton.

use std::fs;
use std::io;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::adopted::BEFORE;
use super::anchor::Anchor;
use super::{CURRENT, Directory, NEW, OWN, clear, entries, numbered};

impl Directory {
    /// Removes all links and views, and moves back the files that made way for them. Of several files for one place, the oldest
    /// gets it, and the others stay beside the directory. After an error, the same call goes on.
    pub(crate) fn vacate(&self) -> io::Result<()> {
        if !self.has_views() {
            return Ok(());
        }
        let views = Anchor::own(&self.views)?;
        if self.path.symlink_metadata().is_err() || self.leads_to_view(&views.join(OWN)) {
            self.restore(&views)?;
        }
        self.give_back()?;
        entries::unlink(self)?;
        let number = |name: &str| name.strip_prefix(BEFORE)?.parse::<u64>().ok();
        let names = fs::read_dir(views.path())?.flatten();
        let mut numbers: Vec<_> = names.filter_map(|it| number(it.file_name().to_str()?)).collect();
        numbers.sort_unstable();
        for aside in numbers.iter().map(|number| views.join(format!("{BEFORE}{number}"))) {
            move_back(&Anchor::open(&aside)?, &entries::top(self)?)?;
            let _ = fs::remove_dir(aside); // only if it is empty
        }
        views.sync()?;
        [CURRENT, NEW].iter().try_for_each(|name| clear(&views.join(name)))?;
        numbered(&views)?.iter().try_for_each(|(_, view)| fs::remove_dir_all(view))?;
        if fs::remove_dir(&self.views).is_err() {
            let (path, beside) = (self.path.display(), self.views.display());
            tracing::warn!(%path, kept_in = %beside, "some files cannot return to their places");
        }
        Ok(())
    }
}

/// Moves each entry of `aside` to `here`, and replaces nothing there.
fn move_back(aside: &Anchor, here: &Anchor) -> io::Result<()> {
    let names = fs::read_dir(aside.path())?.map(|entry| entry.map(|it| it.file_name()));
    for name in names.collect::<io::Result<Vec<_>>>()? {
        let (file, place) = (aside.join(&name), here.join(&name));
        match renameat_with(CWD, &file, CWD, &place, RenameFlags::NOREPLACE) {
            // The parent of a path of `persist` is on both sides. An entry that is on another file system stays there.
            Err(Errno::EXIST | Errno::XDEV) => {
                if let (Ok(aside), Ok(here)) = (Anchor::open(&file), Anchor::open(&place)) {
                    move_back(&aside, &here)?;
                    let _ = fs::remove_dir(&file);
                }
            }
            moved => moved?,
        }
    }
    Ok(())
}
