//! Search for corruption in the view in service. Each view links the unchanged files of the last
//! one without reading them, so a corrupt file would otherwise stay for good.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use baton_host::differences::Differences;

use super::record::{Content, key, open_plain, walk};
use super::site::View;
use super::{Anchor, CURRENT, Directory};

/// Size of one read.
const READ_BYTES: u64 = 256 * 1024;

impl Directory {
    /// Hashes the files in service again, and returns those that differ from their record. The next switch
    /// replaces them. Tells `pace` the size of each read. This takes no lock, and so holds up no switch.
    pub(crate) fn scrub(&self, pace: &mut dyn FnMut(u64)) -> io::Result<Differences> {
        let mut differences = Differences::below(self.path.clone(), self.views.join(CURRENT));
        let name = fs::read_link(self.views.join(CURRENT)).unwrap_or_default();
        let Some(view) = name.to_str().and_then(View::named) else { return Ok(differences) };
        let views = Anchor::reach(&self.views)?;
        let (record, cache) = (view.record(&views), self.draft.hash_cache(&views));
        walk(&views.below(&name)?, Path::new(""), &mut |place, path, found| {
            if !found.is_file() {
                return Ok(());
            }
            let hash = cache.read(found.into(), || read(place, found.len(), pace));
            let recorded = record.as_ref().and_then(|record| record.made.get(&key(&path)));
            // A switch during this pass may have replaced the file.
            let is_served =
                || self.path.join(&path).metadata().is_ok_and(|it| it.ino() == found.ino());
            if recorded.is_some()
                && hash.ok().map(Content::File).as_ref() != recorded
                && is_served()
            {
                differences.add(&path);
            }
            Ok(())
        })?;
        let is_missing = |path: &&String| {
            views
                .join(&name)
                .join(path)
                .symlink_metadata()
                .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        let made = record.iter().flat_map(|record| record.made.keys());
        let missing = Vec::from_iter(made.filter(is_missing));
        if fs::read_link(views.join(CURRENT))? == name {
            missing.iter().for_each(|path| differences.add(path.as_ref()));
        }
        Ok(differences)
    }
}

fn read(place: &Path, size: u64, pace: &mut dyn FnMut(u64)) -> io::Result<blake3::Hash> {
    let (file, mut hasher) = (open_plain(place)?, blake3::Hasher::new());
    for offset in (0..size.max(1)).step_by(READ_BYTES as usize) {
        pace(READ_BYTES.min(size - offset));
        hasher.update_reader((&file).take(READ_BYTES))?;
    }
    Ok(hasher.finalize())
}
