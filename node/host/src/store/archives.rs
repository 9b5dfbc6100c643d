//! Notices an update of an archive that is compressed as a whole. One changed byte changes all that follows it,
//! so neither chunks nor patches save anything.

use std::collections::BTreeSet;

use baton_base::id::ReleaseId;
use baton_release::manifest::ManifestEntry;

use super::Store;

const SUFFIXES: [&str; 2] = [".tar.gz", ".tgz"];

/// A smaller update is not worth a hint.
const NEW_BYTES_MIN: u64 = 1024 * 1024;

impl Store {
    /// Returns the path of a `tar.gz` in a release that shares almost nothing with one in the release before.
    pub fn recompressed_archive(&self, release: ReleaseId) -> Option<String> {
        let is_archive =
            |entry: &&ManifestEntry| SUFFIXES.iter().any(|it| entry.path.as_str().ends_with(it));
        let manifest = self.manifest(release).ok()?;
        manifest.entries().iter().find(is_archive)?;
        let service = self.service_of(release)?;
        let previous =
            self.list().into_iter().rfind(|it| it.service == service && it.id != release)?;
        let previous = self.manifest(previous.id).ok()?;
        let old_chunks = BTreeSet::from_iter(
            previous.entries().iter().filter(is_archive).flat_map(|it| it.kind.chunks()),
        );
        let is_recompressed = |entry: &&ManifestEntry| {
            let chunks = entry.kind.chunks();
            let new_chunks =
                Vec::from_iter(chunks.iter().filter(|chunk| !old_chunks.contains(chunk)));
            new_chunks.iter().map(|chunk| u64::from(chunk.len)).sum::<u64>() >= NEW_BYTES_MIN
                && 2 * new_chunks.len() > chunks.len()
        };
        let archive = manifest.entries().iter().filter(is_archive).find(is_recompressed);
        archive.filter(|_| !old_chunks.is_empty()).map(|entry| entry.path.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{noise, pack, temp, write};
    use super::*;

    #[test]
    fn only_a_large_update_of_an_archive_is_named() {
        let (data, source) = (temp(), temp());
        let store = Store::open(data.path()).unwrap();
        let update = |sequence: u64, name: &str, bytes: &[u8]| {
            write(source.path(), name, bytes, 0o644);
            store.recompressed_archive(
                pack(&store, source.path(), &sequence.to_string(), sequence).id,
            )
        };
        assert_eq!(update(1, "app.tar.gz", &noise(2 << 20, 1)), None);
        assert_eq!(update(2, "app.tar.gz", &[b"edit", &noise(2 << 20, 1)[..]].concat()), None);
        assert_eq!(update(3, "model", &noise(2 << 20, 3)), None);
        assert_eq!(update(4, "app.tar.gz", &noise(2 << 20, 5)).unwrap(), "app.tar.gz");
    }
}
