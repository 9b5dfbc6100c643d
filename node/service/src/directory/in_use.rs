//! Finds the processes that still use a view (a copy of a release), also those in containers.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use baton_base::id::ReleaseId;
use baton_host::{mounts, processes};

use super::GroupDirectory;
use super::locked::View;
use super::user_data::is_same_file;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UseKind {
    Mount,
    WorkingDirectory,
    /// A file that is open, or mapped into memory.
    File,
}

pub(super) struct ViewUse {
    pub view: View,
    /// Path within the view.
    path: PathBuf,
    kind: UseKind,
    process: u32,
}

impl GroupDirectory {
    /// Returns all uses of these kinds by other processes.
    pub(super) fn view_uses(&self, kinds: &[UseKind]) -> Vec<ViewUse> {
        let (mut uses, mut seen_namespaces) = (Vec::new(), BTreeSet::new());
        for process in processes::all().into_iter().filter(|id| *id != std::process::id()) {
            let proc_dir = Path::new("/proc").join(process.to_string());
            let inode = |path: &Path| path.metadata().ok().map(|it| it.ino());
            // A container has other paths, so only the name of the view and the inode identify it.
            let mut add = |kind, seen_path: &Path, inode: &dyn Fn() -> Option<u64>| {
                let mut names = seen_path.iter();
                let view = names.find_map(|name| View::parse(name.to_str()?))?;
                let path = PathBuf::from_iter(names);
                let entry = self.views.join(view.name()).join(&path).symlink_metadata().ok()?;
                (inode()? == entry.ino()).then(|| uses.push(ViewUse { view, path, kind, process }))
            };
            let mut add_link =
                |kind, link: &Path| add(kind, &fs::read_link(link).ok()?, &|| inode(link));
            add_link(UseKind::WorkingDirectory, &proc_dir.join("cwd"));
            if kinds.contains(&UseKind::File) {
                for descriptor in fs::read_dir(proc_dir.join("fd")).into_iter().flatten().flatten()
                {
                    add_link(UseKind::File, &descriptor.path());
                }
                let maps = fs::read(proc_dir.join("maps")).unwrap_or_default();
                for line in String::from_utf8_lossy(&maps).lines() {
                    if let [.., inode, path] = Vec::from_iter(line.splitn(6, ' '))[..] {
                        add(UseKind::File, path.trim_start().as_ref(), &|| inode.parse().ok());
                    }
                }
            }
            if seen_namespaces.insert(fs::read_link(proc_dir.join("ns/mnt")).ok()) {
                for mount in mounts::for_process(process).unwrap_or_default() {
                    let point = PathBuf::from_iter(mount.point.iter().skip(1));
                    add(UseKind::Mount, &mount.source, &|| {
                        inode(&proc_dir.join("root").join(&point))
                    });
                }
            }
        }
        uses.retain(|it| kinds.contains(&it.kind));
        uses
    }

    /// Fails if a container has mounted a part of the `previous` release that the switch has replaced:
    /// a mount stays on the files that it found. A shell may lie in such a part, so a working
    /// directory only adds a note.
    pub(crate) fn check_left_behind(&self, previous: ReleaseId) -> io::Result<()> {
        let directory = self.with_layout_on_disk();
        if !directory.is_stable() || directory.current_release() == Some(previous) {
            return Ok(());
        }
        let (root, current) = (self.path.display(), directory.views.join(super::CURRENT));
        for holder in
            [directory.clone(), directory.with_outer_views()].iter().filter(|it| it.views.exists())
        {
            for ViewUse { view, path, kind, process } in
                holder.view_uses(&[UseKind::Mount, UseKind::WorkingDirectory])
            {
                let old_entry = holder.views.join(view.name()).join(&path);
                if view.release != previous || is_same_file(&old_entry, &current.join(&path)) {
                    continue;
                }
                let name = processes::name(process).unwrap_or_default();
                let path = PathBuf::from_iter(self.path.iter().chain(&path));
                let path = path.display();
                if kind == UseKind::Mount {
                    return Err(io::Error::other(format!(
                        "the process {process} ({name}) has mounted {path} of the previous release, and does not see the new one. \
                         Start its container again with a mount of {root} itself, or let --activate restart it"
                    )));
                }
                self.notes.add(format!(
                    "the process {process} ({name}) works in {path} of the previous release. Start it again, best in {root} itself"
                ));
            }
        }
        Ok(())
    }
}
