//! Scrubs the current view (the copy of the release in service) for corrupt files. Each view
//! hard-links the previous view's unchanged files without reading them, so a corrupt file would
//! otherwise stay forever.

use std::fs;
use std::io;
use std::path::Path;

use baton_base::id::ChunkHash;
use baton_host::modified_files::{ExpectedContent, ModifiedFiles};

use super::locked::View;
use super::record::{EntryContent, ViewRecord};
use super::user_data::is_same_file;
use super::{CURRENT, DirHandle, GroupDirectory, stable};

impl GroupDirectory {
    /// Hashes the served files again, and returns the ones that differ from the record. The next
    /// switch replaces them. Skips those that it shares with `verified_tree`. Calls `pace` with the size
    /// of each read. Takes no lock, so it never delays a switch.
    pub(crate) fn scrub(
        &self,
        verified_tree: Option<&Path>,
        pace: &mut dyn FnMut(u64),
    ) -> io::Result<ModifiedFiles> {
        let current_link = self.views.join(CURRENT);
        let name = fs::read_link(&current_link).unwrap_or_default();
        let mut differences = ModifiedFiles::behind_link(self.path.clone(), current_link, &name);
        let Some(view) = name.to_str().and_then(View::parse) else { return Ok(differences) };
        let views = DirHandle::open_checked(&self.views)?;
        let (tree, cache) = (views.open_subdir(&name)?, self.draft.hash_cache(&views));
        if let Some(links) = self.replaced_links(&tree)? {
            return Ok(links);
        }
        let mounts = tree.mount_points()?;
        let mut verify = |path: &Path, content: &EntryContent| {
            let parent = tree.open_subdir(path.parent()?).ok()?;
            let name = path.file_name()?;
            if verified_tree.is_some_and(|it| is_same_file(&it.join(path), &parent.join(name))) {
                return Some(());
            }
            let file = parent.open_file(name).ok()?;
            let metadata = file.metadata().ok().filter(|metadata| metadata.is_file())?;
            cache
                .read((&metadata).into(), || content.verify(&file, metadata.len(), pace))
                .ok()
                .map(drop)
        };
        for (path, content) in view.record(&views).iter().flat_map(ViewRecord::release_entries) {
            // A file hidden by a mount is never served.
            if mounts.iter().any(|mount| path.starts_with(mount)) {
                continue;
            }
            let is_intact = match &content {
                EntryContent::Link(target) => {
                    fs::read_link(tree.join(path)).is_ok_and(|it| it == Path::new(target))
                }
                _ => verify(path, &content).is_some(),
            };
            match content {
                _ if is_intact => {}
                EntryContent::File(hash) => {
                    differences.add(path, ExpectedContent::Hash(ChunkHash(hash.into())))
                }
                EntryContent::Chunks(chunks) => {
                    differences.add(path, ExpectedContent::Chunks(chunks))
                }
                EntryContent::Link(target) => {
                    differences.add(path, ExpectedContent::Link(target.into()))
                }
                EntryContent::Other => {}
            }
        }
        Ok(differences)
    }

    /// Returns the links of a stable directory that no longer lead to the view, as after `mv` or `rsync`.
    fn replaced_links(&self, view: &DirHandle) -> io::Result<Option<ModifiedFiles>> {
        let mut links = ModifiedFiles::in_tree(self.path.clone());
        for name in if self.is_stable() { view.names()? } else { Vec::new() } {
            let path = Path::new(&name);
            let is_local = self.is_local_entry(path) || self.is_parent_of_persisted(path);
            if !is_local && !self.is_view_link(&self.path.join(path)) {
                links.add(path, ExpectedContent::Link(stable::link_target(path)));
            }
        }
        Ok(links.first_still_modified().map(|_| links))
    }
}
