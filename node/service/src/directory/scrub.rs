//! Scrubs the current view (the copy of the release in service) for corrupt files. Each view
//! hard-links the previous view's unchanged files without reading them, so a corrupt file would
//! otherwise stay forever.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use baton_base::id::ChunkHash;
use baton_host::modified_files::{ExpectedContent, ModifiedFiles};

use super::locked::View;
use super::record::EntryContent;
use super::{CURRENT, DirHandle, GroupDirectory};

/// Size of one read.
const READ_BYTES: u64 = 256 * 1024;

impl GroupDirectory {
    /// Hashes the served files again, and returns the ones that differ from the record. The next
    /// switch replaces them. Calls `pace` with the size of each read. Takes no lock, so it never
    /// delays a switch.
    pub(crate) fn scrub(&self, pace: &mut dyn FnMut(u64)) -> io::Result<ModifiedFiles> {
        let current_link = self.views.join(CURRENT);
        let name = fs::read_link(&current_link).unwrap_or_default();
        let mut differences = ModifiedFiles::behind_link(self.path.clone(), current_link, &name);
        let Some(view) = name.to_str().and_then(View::parse) else { return Ok(differences) };
        let views = DirHandle::open_checked(&self.views)?;
        let (tree, cache) = (views.open_subdir(&name)?, self.draft.hash_cache(&views));
        let mounts = tree.mount_points()?;
        let mut hash = |path: &Path| {
            let parent = tree.open_subdir(path.parent()?).ok()?;
            let file = parent.open_file(path.file_name()?).ok()?;
            let metadata = file.metadata().ok().filter(|metadata| metadata.is_file())?;
            cache.read((&metadata).into(), || read(&file, metadata.len(), pace)).ok()
        };
        for (path, content) in
            view.record(&views).into_iter().flat_map(|record| record.release_entries)
        {
            let path = Path::new(&path);
            // A file hidden by a mount is never served.
            if mounts.iter().any(|mount| path.starts_with(mount)) {
                continue;
            }
            match content {
                EntryContent::File(expected) if hash(path) != Some(expected) => {
                    differences.add(path, ExpectedContent::Hash(ChunkHash(expected.into())));
                }
                EntryContent::Link(expected)
                    if fs::read_link(tree.join(path)).ok() != Some((&expected).into()) =>
                {
                    differences.add(path, ExpectedContent::Link(expected.into()));
                }
                EntryContent::File(_) | EntryContent::Link(_) | EntryContent::Other => {}
            }
        }
        Ok(differences)
    }
}

fn read(file: &File, size: u64, pace: &mut dyn FnMut(u64)) -> io::Result<blake3::Hash> {
    let mut hasher = blake3::Hasher::new();
    for offset in (0..size.max(1)).step_by(READ_BYTES as usize) {
        pace(READ_BYTES.min(size - offset));
        hasher.update_reader(file.take(READ_BYTES))?;
    }
    Ok(hasher.finalize())
}
