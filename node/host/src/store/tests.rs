//! Tests of the store as a whole, and the helpers that its other tests share.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::Path;

use baton_files::error::SourceError;
use baton_mesh::chunker::ChunkParams;
use baton_mesh::signed_header::SignedHeader;
use baton_release::header::SourceKind;
use baton_release::manifest::{EntryKind, ManifestEntry, ManifestError};
use tempfile::TempDir;

use super::*;

/// Returns deterministic pseudo-random bytes.
pub(super) fn noise(len: usize, seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    std::iter::repeat_with(&mut next).flatten().take(len).collect()
}

pub(super) fn temp() -> TempDir {
    tempfile::tempdir().unwrap()
}

pub(super) fn write(dir: &Path, path: &str, bytes: &[u8], mode: u32) {
    let path = dir.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    // Only root can write to a file that is read-only.
    let _ = fs::set_permissions(&path, fs::Permissions::from_mode(0o600));
    fs::write(&path, bytes).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
}

/// Creates a tree with every kind of entry.
fn write_sample_tree(dir: &Path) {
    write(dir, "bin/web", &noise(900_000, 1), 0o755);
    write(dir, "bin/copy", &noise(900_000, 1), 0o640);
    write(dir, "big", &noise(5_000_000, 2), 0o444);
    write(dir, "empty-file", b"", 0o600);
    write(dir, "zeros", &vec![0; 3_000_000], 0o644);
    fs::create_dir_all(dir.join("empty/dir")).unwrap();
    fs::set_permissions(dir.join("empty"), fs::Permissions::from_mode(0o555)).unwrap();
    symlink("bin/web", dir.join("latest")).unwrap();
}

/// Lists every path below `dir`, with its kind, mode and contents.
pub(super) fn listing(dir: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for path in sorted_entries(dir).unwrap() {
        let metadata = path.symlink_metadata().unwrap();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if metadata.is_symlink() {
            lines.push(format!("{name} -> {}", fs::read_link(&path).unwrap().display()));
            continue;
        }
        let mode = metadata.mode() & 0o7777;
        if metadata.is_dir() {
            lines.push(format!("{name}/ {mode:o}"));
            lines.extend(listing(&path).into_iter().map(|line| format!("{name}/{line}")));
            continue;
        }
        let hash = blake3::hash(&fs::read(&path).unwrap());
        lines.push(format!("{name} {mode:o} {} {hash}", metadata.len()));
    }
    lines
}

pub(super) fn request(source: &Path, version: &str, sequence: u64) -> PackRequest {
    PackRequest {
        source: source.to_owned(),
        service: Some("web".parse().unwrap()),
        version: version.parse().unwrap(),
        sequence: Sequence(sequence),
        expires: None,
        origin: None,
        build: None,
        excluded_paths: Vec::new(),
        source_kind: SourceKind::Project,
        known_releases: Vec::new(),
    }
}

pub(super) fn pack(store: &Store, source: &Path, version: &str, sequence: u64) -> PackedRelease {
    store.pack(&request(source, version, sequence), &|_| {}).unwrap()
}

/// Fetches the manifest of a release from one store into another, and prepares it there.
pub(super) fn fetch_manifest(from: &Store, to: &Store, signed: &SignedHeader) -> PreparedRelease {
    let id = signed.id();
    let BeginOutcome::Partial { pieces } = to.begin(signed).unwrap() else { panic!("is staged") };
    for index in (0..pieces.len()).filter(|index| !pieces.contains(*index)) {
        let piece = from.read_manifest_piece(id, index).unwrap();
        to.write_manifest_piece(id, index, &piece).unwrap();
    }
    to.prepare(id).unwrap()
}

pub(super) fn missing(prepared: &PreparedRelease) -> Vec<u32> {
    (0..prepared.present.len()).filter(|index| !prepared.present.contains(*index)).collect()
}

pub(super) fn fetch(from: &Store, to: &Store, id: ReleaseId, chunks: &[u32]) {
    for &index in chunks {
        to.write_chunk(id, index, &from.read_chunk(id, index).unwrap()).unwrap();
    }
}

pub(super) fn transfer(from: &Store, to: &Store, signed: &SignedHeader) -> PreparedRelease {
    let prepared = fetch_manifest(from, to, signed);
    fetch(from, to, signed.id(), &missing(&prepared));
    to.seal(signed.id()).unwrap();
    prepared
}

/// Returns the path of a release in the staging directory of a store.
fn staging(data: &TempDir, id: ReleaseId) -> PathBuf {
    data.path().join("staging").join(id.to_string())
}

fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let mode = path.metadata().unwrap().permissions();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(bytes, offset).unwrap();
    fs::set_permissions(path, mode).unwrap();
}

#[test]
fn transferred_tree_matches_its_source() {
    let (source, a, b) = (temp(), temp(), temp());
    write_sample_tree(source.path());
    let (from, to) = (Store::open(a.path()).unwrap(), Store::open(b.path()).unwrap());
    let packed = pack(&from, source.path(), "1", 1);
    assert_eq!(listing(&from.tree(packed.id).unwrap()), listing(source.path()));
    let prepared = transfer(&from, &to, &packed.signed);
    assert_eq!((prepared.reused_bytes, prepared.resumed_bytes), (0, 0));
    assert_eq!(listing(&to.tree(packed.id).unwrap()), listing(source.path()));
    assert_eq!(to.begin(&packed.signed).unwrap(), BeginOutcome::Staged);
    // The same holds after a restart.
    drop(to);
    let to = Store::open(b.path()).unwrap();
    assert_eq!(to.list(), from.list());
    assert_eq!(to.read_chunk(packed.id, 3).unwrap(), from.read_chunk(packed.id, 3).unwrap());
    assert!(to.partial_releases().unwrap().is_empty());
    assert_eq!(to.manifest(packed.id).unwrap(), packed.manifest);
}

#[test]
fn zeros_are_stored_as_holes() {
    let (source, a) = (temp(), temp());
    write(source.path(), "zeros", &vec![0; 8_000_000], 0o644);
    let store = Store::open(a.path()).unwrap();
    let packed = pack(&store, source.path(), "1", 1);
    let blocks = store.tree(packed.id).unwrap().join("zeros").metadata().unwrap().blocks();
    assert!(blocks * 512 < 100_000, "{blocks} blocks");
}

/// Asserts that every chunk of a release can be served.
fn assert_servable(store: &Store, release: ReleaseId) {
    let chunks = store.manifest(release).unwrap().unique_chunks().len();
    for index in 0..u32::try_from(chunks).unwrap() {
        store.read_chunk(release, index).unwrap();
    }
}

#[test]
fn packed_release_is_served_without_its_source() {
    let (source, a) = (temp(), temp());
    write_sample_tree(source.path());
    let store = Store::open(a.path()).unwrap();
    let packed = pack(&store, source.path(), "1", 1);
    fs::remove_dir_all(source.path().join("bin")).unwrap();
    assert_servable(&store, packed.id);
}

#[test]
fn only_changed_chunks_are_transferred() {
    let (source, a, b) = (temp(), temp(), temp());
    write_sample_tree(source.path());
    let (from, to) = (Store::open(a.path()).unwrap(), Store::open(b.path()).unwrap());
    let first = pack(&from, source.path(), "1", 1);
    transfer(&from, &to, &first.signed);
    let mut big = noise(5_000_000, 2);
    big.splice(2_000_000..2_000_000, *b"a few bytes more");
    write(source.path(), "moved/big", &big, 0o644);
    fs::remove_file(source.path().join("big")).unwrap();
    let second = pack(&from, source.path(), "2", 2);
    let prepared = fetch_manifest(&from, &to, &second.signed);
    let missing_chunks = missing(&prepared);
    assert!((1..=3).contains(&missing_chunks.len()), "{missing_chunks:?}");
    let distinct: u64 = second.manifest.unique_chunks().iter().map(|c| u64::from(c.len)).sum();
    assert!((1..600_000).contains(&(distinct - prepared.reused_bytes)));
    fetch(&from, &to, second.id, &missing_chunks);
    to.seal(second.id).unwrap();
    assert_eq!(listing(&to.tree(second.id).unwrap()), listing(source.path()));
}

#[test]
fn corrupt_chunks_of_an_older_release_are_not_reused() {
    let (source, a, b) = (temp(), temp(), temp());
    write(source.path(), "f", &noise(2_000_000, 5), 0o644);
    let (from, to) = (Store::open(a.path()).unwrap(), Store::open(b.path()).unwrap());
    let first = pack(&from, source.path(), "1", 1);
    transfer(&from, &to, &first.signed);
    overwrite(&to.tree(first.id).unwrap().join("f"), 0, b"rot");
    write(source.path(), "g", b"new", 0o644);
    let second = pack(&from, source.path(), "2", 2);
    let prepared = fetch_manifest(&from, &to, &second.signed);
    assert_eq!(missing(&prepared).len(), 2);
    fetch(&from, &to, second.id, &missing(&prepared));
    to.seal(second.id).unwrap();
    assert_servable(&to, second.id);
}

#[test]
fn resume_after_a_crash_keeps_exactly_the_intact_chunks() {
    let (source, a, b) = (temp(), temp(), temp());
    write(source.path(), "f", &noise(3_000_000, 6), 0o644);
    write(source.path(), "g", &noise(1_000_000, 7), 0o644);
    let from = Store::open(a.path()).unwrap();
    let packed = pack(&from, source.path(), "1", 1);
    let to = Store::open(b.path()).unwrap();
    let all = missing(&fetch_manifest(&from, &to, &packed.signed));
    let (some, rest) = all.split_at(all.len() / 2);
    fetch(&from, &to, packed.id, some);
    drop(to);
    // A power cut may leave a block of garbage in a chunk, and a file that lost its end.
    let tree = staging(&b, packed.id).join("tree");
    overwrite(&tree.join("f"), 100, b"garbage");
    write(&tree, "g", &noise(10, 7), 0o600);
    let to = Store::open(b.path()).unwrap();
    assert_eq!(to.partial_releases().unwrap(), [packed.id]);
    let prepared = fetch_manifest(&from, &to, &packed.signed);
    let expected: Vec<u32> = [some[0]].into_iter().chain(rest.iter().copied()).collect();
    assert_eq!(missing(&prepared), expected);
    assert!(prepared.resumed_bytes > 0 && prepared.reused_bytes == 0);
    let refused = to.seal(packed.id).unwrap_err();
    assert!(
        matches!(refused, StoreError::NotStaged { missing, .. } if missing as usize == expected.len())
    );
    fetch(&from, &to, packed.id, &expected);
    to.seal(packed.id).unwrap();
    assert_eq!(listing(&to.tree(packed.id).unwrap()), listing(source.path()));
}

// The release's modes and symlinks are already in place, and forbid access to files that must be
// opened again.
#[test]
fn interrupted_seal_can_be_repeated() {
    let (source, a, b) = (temp(), temp(), temp());
    write_sample_tree(source.path());
    let from = Store::open(a.path()).unwrap();
    let packed = pack(&from, source.path(), "1", 1);
    transfer(&from, &Store::open(b.path()).unwrap(), &packed.signed);
    let staged = b.path().join("releases/web").join(packed.id.to_string());
    fs::rename(staged, staging(&b, packed.id)).unwrap();
    let to = Store::open(b.path()).unwrap();
    assert!(!to.is_staged(packed.id));
    let prepared = fetch_manifest(&from, &to, &packed.signed);
    assert!(prepared.present.is_full());
    to.seal(packed.id).unwrap();
    assert_eq!(listing(&to.tree(packed.id).unwrap()), listing(source.path()));
}

#[test]
fn bytes_that_fail_their_hash_are_not_written() {
    let (source, a, b) = (temp(), temp(), temp());
    write_sample_tree(source.path());
    let (from, to) = (Store::open(a.path()).unwrap(), Store::open(b.path()).unwrap());
    let packed = pack(&from, source.path(), "1", 1);
    let id = packed.id;
    to.begin(&packed.signed).unwrap();
    let wrong = to.write_manifest_piece(id, 0, b"wrong").unwrap_err();
    assert!(matches!(wrong, StoreError::ChunkHashMismatch { index: 0, .. }));
    assert!(matches!(to.prepare(id), Err(StoreError::NoManifest(_))));
    fetch_manifest(&from, &to, &packed.signed);
    let mut bytes = from.read_chunk(id, 0).unwrap();
    bytes[0] ^= 1;
    assert!(matches!(to.write_chunk(id, 0, &bytes), Err(StoreError::ChunkHashMismatch { .. })));
    assert!(matches!(to.read_chunk(id, 0), Err(StoreError::NoChunk { .. })));
    assert!(matches!(to.write_chunk(id, u32::MAX, &bytes), Err(StoreError::NoChunk { .. })));
}

#[test]
fn corrupt_chunk_is_not_served() {
    let (source, a) = (temp(), temp());
    write(source.path(), "f", &noise(1_000_000, 8), 0o444);
    let store = Store::open(a.path()).unwrap();
    let packed = pack(&store, source.path(), "1", 1);
    assert_servable(&store, packed.id);
    overwrite(&store.tree(packed.id).unwrap().join("f"), 5, b"rot");
    assert!(matches!(store.read_chunk(packed.id, 0), Err(StoreError::Corrupted { offset: 0, .. })));
}

#[test]
fn partial_release_serves_the_chunks_it_has() {
    let (source, a, b) = (temp(), temp(), temp());
    write(source.path(), "f", &noise(1_000_000, 9), 0o644);
    let (from, to) = (Store::open(a.path()).unwrap(), Store::open(b.path()).unwrap());
    let packed = pack(&from, source.path(), "1", 1);
    fetch_manifest(&from, &to, &packed.signed);
    fetch(&from, &to, packed.id, &[1]);
    assert_eq!(to.read_chunk(packed.id, 1).unwrap(), from.read_chunk(packed.id, 1).unwrap());
    assert!(matches!(to.read_chunk(packed.id, 0), Err(StoreError::NoChunk { .. })));
    let piece = from.read_manifest_piece(packed.id, 0).unwrap();
    assert_eq!(to.read_manifest_piece(packed.id, 0).unwrap(), piece);
}

#[test]
fn invalid_source_is_rejected_and_leaves_nothing() {
    let data = temp();
    let store = Store::open(data.path()).unwrap();
    let refused = |make: &dyn Fn(&Path)| {
        let source = temp();
        write(source.path(), "f", b"x", 0o644);
        make(source.path());
        let error = store.pack(&request(source.path(), "1", 1), &|_| {}).unwrap_err();
        match error {
            StoreError::Source { cause, .. } => cause,
            other => panic!("{other}"),
        }
    };
    let outside = refused(&|dir| symlink("../../etc/passwd", dir.join("l")).unwrap());
    assert!(matches!(outside, SourceError::Tree(ManifestError::LinkOutside { .. })));
    let absolute = refused(&|dir| symlink("/etc/passwd", dir.join("l")).unwrap());
    assert!(matches!(absolute, SourceError::Tree(ManifestError::LinkTarget { .. })));
    let socket = refused(&|dir| drop(UnixListener::bind(dir.join("s")).unwrap()));
    assert!(matches!(socket, SourceError::SpecialFile("socket")));
    let empty = refused(&|dir| fs::remove_file(dir.join("f")).unwrap());
    assert!(matches!(empty, SourceError::Empty));
    let spec = refused(&|dir| write(dir, "baton.toml", b"servce = 'x'", 0o644));
    assert!(matches!(&spec, SourceError::Spec(error) if error.to_string().contains("\"service\"")));
    let file = store.pack(&request(&data.path().join("store.lock"), "1", 1), &|_| {});
    assert!(matches!(file, Err(StoreError::Source { cause: SourceError::NotADirectory, .. })));
    let own = store.pack(&request(data.path(), "1", 1), &|_| {});
    assert!(matches!(own, Err(StoreError::Source { cause: SourceError::ContainsStore, .. })));
    assert!(store.pack(&request(Path::new("/nowhere"), "1", 1), &|_| {}).is_err());
    assert!(store.list().is_empty());
    assert_eq!(fs::read_dir(data.path().join("staging")).unwrap().count(), 0);
}

#[test]
fn version_cannot_be_reused_for_other_content() {
    let (source, a) = (temp(), temp());
    write(source.path(), "baton.toml", b"service = 'api'", 0o644);
    write(source.path(), "su", b"x", 0o755);
    let store = Store::open(a.path()).unwrap();
    let request = |version, sequence| PackRequest {
        service: None,
        ..request(source.path(), version, sequence)
    };
    let first = store.pack(&request("1", 1), &|_| {}).unwrap();
    assert_eq!(first.header.service.as_str(), "api");
    let again = store.pack(&request("1", 2), &|_| {}).unwrap();
    assert_eq!((again.was_staged, again.id), (true, first.id));
    write(source.path(), "su", b"y", 0o755);
    let taken = store.pack(&request("1", 2), &|_| {}).unwrap_err();
    assert!(matches!(taken, StoreError::Source { cause: SourceError::VersionTaken { .. }, .. }));
    assert_eq!(store.list().len(), 1);
}

#[test]
fn version_known_to_the_mesh_keeps_its_content_and_id() {
    let (source, a, b) = (temp(), temp(), temp());
    write(source.path(), "f", b"x", 0o644);
    let known = vec![pack(&Store::open(a.path()).unwrap(), source.path(), "1", 1).signed];
    // In another store, or in the same one later, the release itself is not here any more.
    let store = Store::open(b.path()).unwrap();
    write(source.path(), "f", b"other", 0o644);
    let request = |version| PackRequest {
        known_releases: known.clone(),
        ..request(source.path(), version, 2)
    };
    let refused = store.pack(&request("1"), &|_| {}).unwrap_err();
    assert!(refused.to_string().contains("other contents"), "{refused}");
    assert!(store.list().is_empty());
    assert!(store.pack(&request("2"), &|_| {}).is_ok());
    write(source.path(), "f", b"x", 0o644);
    let again = store.pack(&request("1"), &|_| {}).unwrap();
    assert_eq!((again.id, again.was_staged), (known[0].id(), false));
}

#[test]
fn current_link_accepts_only_staged_releases_and_pins_them() {
    let (source, a) = (temp(), temp());
    let store = Store::open(a.path()).unwrap();
    assert_eq!(store.current("web").unwrap(), None);
    let ids: Vec<_> = (1..=3u8)
        .map(|n| {
            write(source.path(), "f", &[n], 0o644);
            pack(&store, source.path(), &n.to_string(), n.into()).id
        })
        .collect();
    store.set_current("web", ids[0]).unwrap();
    let nowhere = ReleaseId([9; 32]);
    assert!(matches!(store.set_current("web", nowhere), Err(StoreError::Unknown(_))));
    assert_eq!(store.current("web").unwrap(), Some(ids[0]));
    assert_eq!(fs::read(a.path().join("current/web/f")).unwrap(), [1]);
    store.set_current("web", ids[1]).unwrap();
    assert_eq!(fs::read(a.path().join("current/web/f")).unwrap(), [2]);
    store.retain(&ids.iter().copied().collect()).unwrap();
    let gone: BTreeSet<_> = store.retain(&[ids[2]].into()).unwrap().into_iter().collect();
    assert_eq!(gone, [ids[0]].into());
    assert!(store.read_chunk(ids[0], 0).is_err());
    drop(store);
    let store = Store::open(a.path()).unwrap();
    let left: BTreeSet<_> = store.list().into_iter().map(|staged| staged.id).collect();
    assert_eq!(left, [ids[1], ids[2]].into());
}

#[test]
fn unwanted_partial_release_is_removed_and_can_be_restarted() {
    let (source, a, b) = (temp(), temp(), temp());
    write_sample_tree(source.path());
    let (from, to) = (Store::open(a.path()).unwrap(), Store::open(b.path()).unwrap());
    let packed = pack(&from, source.path(), "1", 1);
    fetch_manifest(&from, &to, &packed.signed);
    fetch(&from, &to, packed.id, &[0, 1]);
    let half = staging(&b, packed.id);
    assert!(to.retain(&[packed.id].into()).unwrap().is_empty() && half.exists());
    assert_eq!(to.retain(&BTreeSet::new()).unwrap(), [packed.id]);
    assert!(!half.exists());
    // Incomplete releases from earlier runs are removed too.
    fetch_manifest(&from, &to, &packed.signed);
    drop(to);
    let to = Store::open(b.path()).unwrap();
    assert_eq!(to.retain(&BTreeSet::new()).unwrap(), [packed.id]);
    assert!(!half.exists());
    assert_eq!(transfer(&from, &to, &packed.signed).resumed_bytes, 0);
}

impl Store {
    /// Retires all releases but those in `keep`, and empties the trash.
    pub(super) fn retain(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, StoreError> {
        let removed = self.retire(keep);
        self.purge().and(removed)
    }
}

#[test]
fn packed_release_is_retained_until_it_has_appeared_in_keep() {
    let (source, a) = (temp(), temp());
    let store = Store::open(a.path()).unwrap();
    write(source.path(), "f", b"x", 0o644);
    let packed = pack(&store, source.path(), "1", 1).id;
    assert_eq!(store.retain(&BTreeSet::new()).unwrap(), [], "said before anybody heard of it");
    assert!(store.is_staged(packed));
    assert_eq!(store.retain(&[packed].into()).unwrap(), []);
    assert_eq!(store.retain(&BTreeSet::new()).unwrap(), [packed]);
}

#[test]
fn store_cannot_be_opened_twice() {
    let data = temp();
    let _store = Store::open(data.path()).unwrap();
    assert!(matches!(Store::open(data.path()), Err(StoreError::InUse(_))));
}

#[test]
fn signatures_are_kept() {
    use baton_mesh::signed_header::ReleaseSignature;
    use baton_mesh::trust::credential::SignedCredential;
    use baton_mesh::trust::key::Signature;
    let (source, a) = (temp(), temp());
    write(source.path(), "f", b"x", 0o644);
    let store = Store::open(a.path()).unwrap();
    let packed = pack(&store, source.path(), "1", 1);
    let [by_root, by_publisher] = [1, 2].map(|byte| Signature(vec![byte; 64]));
    let credential = SignedCredential { bytes: vec![3; 70], by_root };
    let signatures = vec![ReleaseSignature { credential, by_publisher }];
    let signed = store.set_signatures(packed.id, signatures.clone()).unwrap();
    assert_eq!((signed.id(), signed.signatures.clone()), (packed.id, signatures));
    drop(store);
    assert_eq!(Store::open(a.path()).unwrap().header(packed.id).unwrap(), signed);
}

#[test]
fn only_the_owner_can_write_to_a_release() {
    let (source, data) = (temp(), temp());
    write(source.path(), "bin/web", b"x", 0o777);
    fs::set_permissions(source.path().join("bin"), fs::Permissions::from_mode(0o777)).unwrap();
    let store = Store::open(data.path()).unwrap();
    let packed = pack(&store, source.path(), "v1", 1);
    let mode =
        |release, path| store.tree(release).unwrap().join(path).metadata().unwrap().mode() & 0o777;
    for path in ["", "bin", "bin/web"] {
        assert_eq!(mode(packed.id, path), 0o755, "{path}");
    }

    // A manifest from another node may still have such modes.
    let web = EntryKind::File { mode: 0o777, size: 0, chunks: Vec::new() };
    let entries = vec![ManifestEntry { path: "web".parse().unwrap(), kind: web }];
    let manifest = Manifest::new(ChunkParams::SMALL, None, entries).unwrap();
    let (received, dir) = (ReleaseId([7; 32]), data.path().join("staging/received"));
    write(&dir, "tree/web", b"", 0o600);
    store.stage(&dir, received, &packed.header, &Arc::new(manifest), &[]).unwrap();
    assert_eq!(mode(received, "web"), 0o755);
}

fn inode(store: &Store, release: ReleaseId, path: &str) -> u64 {
    store.tree(release).unwrap().join(path).metadata().unwrap().ino()
}

#[test]
fn unchanged_files_are_not_written_again_even_while_they_run() {
    let (source, a, b) = (temp(), temp(), temp());
    write_sample_tree(source.path());
    write(source.path(), "sleep", &fs::read("/bin/sleep").unwrap(), 0o755);
    let (from, to) = (Store::open(a.path()).unwrap(), Store::open(b.path()).unwrap());
    let first = pack(&from, source.path(), "1", 1);
    transfer(&from, &to, &first.signed);
    // Another test's child may hold the file open for a moment, between its fork and its exec.
    let start = |_| {
        std::process::Command::new(to.tree(first.id).unwrap().join("sleep")).arg("20").spawn().ok()
    };
    let mut running = (0..1_000).find_map(start).unwrap();
    write(source.path(), "bin/web", &noise(900_000, 3), 0o755);
    let second = pack(&from, source.path(), "2", 2);
    transfer(&from, &to, &second.signed);
    running.kill().unwrap();
    running.wait().unwrap();
    let is_shared = |path| inode(&to, first.id, path) == inode(&to, second.id, path);
    assert_eq!(["big", "sleep", "bin/web", "bin/copy"].map(is_shared), [true, true, false, false]);
    assert_eq!(listing(&to.tree(second.id).unwrap()), listing(source.path()));
}

#[test]
fn an_interrupted_attempt_never_writes_into_the_previous_release() {
    let (source, a, b) = (temp(), temp(), temp());
    write(source.path(), "f", &noise(500_000, 1), 0o644);
    let (from, to) = (Store::open(a.path()).unwrap(), Store::open(b.path()).unwrap());
    let [first, second] =
        [1, 2].map(|number| pack(&from, source.path(), &number.to_string(), number));
    transfer(&from, &to, &first.signed);
    fetch_manifest(&from, &to, &second.signed);
    let old = to.tree(first.id).unwrap().join("f");
    drop(to);
    overwrite(&old, 0, b"edited");
    let to = Store::open(b.path()).unwrap();
    transfer(&from, &to, &second.signed);
    assert!(to.check(second.id).unwrap().is_empty());
    assert!(fs::read(old).unwrap().starts_with(b"edited"));
}

#[test]
fn chunks_of_another_service_are_reused() {
    let (source, a, b) = (temp(), temp(), temp());
    let (from, to) = (Store::open(a.path()).unwrap(), Store::open(b.path()).unwrap());
    for number in 1..=6 {
        write(source.path(), "part", &noise(2_000_000, number), 0o644);
        let service = Some("other".parse().unwrap());
        let request =
            PackRequest { service, ..request(source.path(), &number.to_string(), number) };
        transfer(&from, &to, &from.pack(&request, &|_| {}).unwrap().signed);
    }
    write(source.path(), "part", &[noise(2_000_000, 1), noise(2_000_000, 6)].concat(), 0o644);
    let joined = pack(&from, source.path(), "1", 1);
    assert!(transfer(&from, &to, &joined.signed).reused_bytes > 3_500_000);
    assert_eq!(listing(&to.tree(joined.id).unwrap()), listing(source.path()));
}

#[test]
fn every_kind_of_damage_is_found_and_repaired_in_place() {
    let (source, a, b) = (temp(), temp(), temp());
    write_sample_tree(source.path());
    let (from, to) = (Store::open(a.path()).unwrap(), Store::open(b.path()).unwrap());
    let packed = pack(&from, source.path(), "1", 1);
    transfer(&from, &to, &packed.signed);
    let (tree, untouched) = (to.tree(packed.id).unwrap(), inode(&to, packed.id, "zeros"));
    assert!(to.check(packed.id).unwrap().is_empty());
    overwrite(&tree.join("big"), 3_000_000, b"rot");
    fs::remove_dir_all(tree.join("bin")).unwrap();
    fs::remove_file(tree.join("latest")).unwrap();
    fs::create_dir(tree.join("latest")).unwrap();
    write(&tree, "empty-file", b"by hand", 0o600);
    let damaged = ["big", "bin", "bin/copy", "bin/web", "empty-file", "latest"];
    assert_eq!(to.check(packed.id).unwrap(), damaged.map(|path| tree.join(path)));
    assert!(transfer(&from, &to, &packed.signed).reused_bytes > 4_700_000);
    assert_eq!(listing(&tree), listing(source.path()));
    assert_eq!(inode(&to, packed.id, "zeros"), untouched);
    assert_eq!(fs::read(tree.join("../damaged/5/empty-file")).unwrap(), b"by hand");

    fs::rename(tree.join("bin"), tree.join("elsewhere")).unwrap();
    symlink("elsewhere", tree.join("bin")).unwrap();
    assert_eq!(to.check(packed.id).unwrap().len(), 3);
    transfer(&from, &to, &packed.signed);
    assert!(to.check(packed.id).unwrap().is_empty());

    overwrite(&from.tree(packed.id).unwrap().join("big"), 0, b"rot that no check has found yet");
    assert!(pack(&from, source.path(), "1", 1).was_staged);
    assert_servable(&from, packed.id);

    overwrite(&tree.join("../manifest"), 10, b"rot");
    assert_eq!(to.check(packed.id).unwrap().len(), 1);
    transfer(&from, &to, &packed.signed);
    assert!(to.check(packed.id).unwrap().is_empty() && to.partial_releases().unwrap().is_empty());
}
