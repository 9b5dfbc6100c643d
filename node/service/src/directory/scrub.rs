//! Search for corruption in the view in service. Each view links the unchanged files of the last
//! one without reading them, so a corrupt file would otherwise stay for good.

use std::fs;
use std::io::{self, Read as _};
use std::path::Path;

use baton_host::hash_cache::Scrubbed;

use super::record::{open_plain, walk};
use super::{Anchor, CURRENT, Directory};

/// Size of one read.
const READ_BYTES: u64 = 256 * 1024;

impl Directory {
    /// Hashes the files in service again, so that the next switch replaces a corrupt one. Tells
    /// `pace` the size of each read. This takes no lock, and so holds up no switch.
    pub(crate) fn scrub(&self, pace: &mut dyn FnMut(u64)) -> io::Result<()> {
        if self.shown().is_none() {
            return Ok(());
        }
        let views = Anchor::reach(&self.views)?;
        let (view, cache) =
            (views.below(&fs::read_link(views.join(CURRENT))?)?, self.draft.hash_cache(&views));
        walk(&view, Path::new(""), &mut |place, path, found| {
            if !found.is_file() {
                return Ok(());
            }
            let file = open_plain(place)?;
            let read = || {
                let (mut hasher, size) = (blake3::Hasher::new(), file.metadata()?.len());
                for offset in (0..size.max(1)).step_by(READ_BYTES as usize) {
                    pace(READ_BYTES.min(size - offset));
                    hasher.update_reader((&file).take(READ_BYTES))?;
                }
                Ok(hasher.finalize())
            };
            if cache.scrub(&file, read) == Scrubbed::Corrupt {
                let path = self.path.join(path);
                tracing::warn!(path = %path.display(), "the disk has corrupted a file, which the next deployment replaces");
            }
            Ok(())
        })
    }
}
