//! Cuts the power after every single write of the store, and checks what is left.

use std::collections::BTreeSet;
use std::ops::Range;

use baton_base::id::{GroupName, ReleaseId};
use tempfile::TempDir;

use super::*;
use crate::store::tests::{listing, noise, pack, temp, transfer, write};
use crate::store::{PackedRelease, Store, disk};

/// A guarantee that must hold after a power cut.
struct Guarantee {
    /// The guarantee applies if the number of changes before the cut is in this range.
    during: Range<usize>,
    state: GuaranteedState,
}

enum GuaranteedState {
    Staged(ReleaseId),
    Current(ReleaseId),
}

fn group() -> GroupName {
    "web".parse().unwrap()
}

/// Creates a tree with every kind of entry. It is small, because the power is cut at each of its
/// writes.
fn write_sample_tree(dir: &Path, seed: u64) {
    write(dir, "bin/web", &noise(200_000, seed), 0o755);
    write(dir, "bin/copy", &noise(200_000, seed), 0o640);
    write(dir, "same", &noise(100_000, 7), 0o444);
    write(dir, "zeros", &[0; 100_000], 0o644);
    write(dir, "empty-file", b"", 0o600);
    fs::create_dir_all(dir.join("empty/dir")).unwrap();
    fs::set_permissions(dir.join("empty"), Permissions::from_mode(0o555)).unwrap();
    let _ = symlink("bin/web", dir.join("latest"));
}

/// Returns a temporary directory, in memory if possible. The test is equally valid there, and
/// faster.
fn fast_temp_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| temp())
}

/// Checks the store that a power cut has left: it lists only complete releases as staged, meets the
/// guarantees, and can receive the rest.
fn check(left: &Path, from: &Store, releases: &[&PackedRelease], expected: &[&GuaranteedState]) {
    let store = Store::open(left).unwrap();
    for staged in store.list() {
        let whole = listing(&from.tree(staged.id).unwrap());
        assert_eq!(listing(&store.tree(staged.id).unwrap()), whole, "{} is staged", staged.version);
    }
    let current = store.current(group().as_str()).unwrap();
    assert!(current.is_none_or(|release| store.is_staged(release)), "`current` points at nothing");
    for expected in expected {
        match expected {
            GuaranteedState::Staged(release) => assert!(store.is_staged(*release), "was staged"),
            GuaranteedState::Current(release) => assert_eq!(current, Some(*release)),
        }
    }
    for release in releases.iter().filter(|release| !store.is_staged(release.id)) {
        transfer(from, &store, &release.signed);
        let whole = listing(&from.tree(release.id).unwrap());
        assert_eq!(listing(&store.tree(release.id).unwrap()), whole);
    }
}

fn check_every_cut(
    root: &Path,
    from: &Store,
    releases: &[&PackedRelease],
    guarantees: &[Guarantee],
) {
    let mut disk = SimulatedDisk::new(root);
    let changes = recorded(root);
    for (after, change) in (1..).zip(changes) {
        let what = format!("{:.120}", format!("{change:?}"));
        disk.apply(change);
        let holds = guarantees.iter().filter(|guarantee| guarantee.during.contains(&after));
        let holds: Vec<_> = holds.map(|guarantee| &guarantee.state).collect();
        for loss in [
            LossModel::Nothing,
            LossModel::Everything,
            LossModel::Bytes,
            LossModel::Random(after as u64),
        ] {
            println!("cut after change {after}, {what}; lost: {loss:?}");
            let left = fast_temp_dir();
            disk.cut_power(left.path(), loss);
            check(left.path(), from, releases, &holds);
        }
    }
}

#[test]
fn power_cut_while_receiving_never_stages_an_incomplete_release() {
    let (source, a, b) = (temp(), temp(), temp());
    let from = Store::open(a.path()).unwrap();
    write_sample_tree(source.path(), 1);
    let first = pack(&from, source.path(), "1", 1);
    write_sample_tree(source.path(), 2);
    let second = pack(&from, source.path(), "2", 2);

    let root = b.path().canonicalize().unwrap();
    start_recording(&root);
    let so_far = || recorded(&root).len();
    let to = Store::open(&root).unwrap();
    transfer(&from, &to, &first.signed);
    let first_staged = so_far();
    to.set_current(group().as_str(), first.id).unwrap();
    let first_current = so_far();
    transfer(&from, &to, &second.signed);
    let second_staged = so_far();
    to.set_current(group().as_str(), second.id).unwrap();
    let switched = so_far();
    to.retain(&BTreeSet::from([second.id])).unwrap();
    let end = so_far() + 1;

    let guarantee = |during, what| Guarantee { during, state: what };
    let guarantees = [
        guarantee(first_staged..switched + 1, GuaranteedState::Staged(first.id)),
        guarantee(first_current..second_staged + 1, GuaranteedState::Current(first.id)),
        guarantee(second_staged..end, GuaranteedState::Staged(second.id)),
        guarantee(switched..end, GuaranteedState::Current(second.id)),
    ];
    check_every_cut(&root, &from, &[&first, &second], &guarantees);
}

#[test]
fn power_cut_while_packing_never_stages_an_incomplete_release() {
    let (source, a, b) = (temp(), temp(), temp());
    let from = Store::open(a.path()).unwrap();
    write_sample_tree(source.path(), 1);
    let release = pack(&from, source.path(), "1", 1);
    let root = b.path().canonicalize().unwrap();
    start_recording(&root);
    let store = Store::open(&root).unwrap();
    pack(&store, source.path(), "1", 1);
    let staged = recorded(&root).len();
    let guarantees =
        [Guarantee { during: staged..staged + 1, state: GuaranteedState::Staged(release.id) }];
    check_every_cut(&root, &from, &[&release], &guarantees);
}

/// The tests above rely on every change to the disk being recorded.
#[test]
fn every_disk_change_of_a_transfer_is_recorded() {
    let (source, a, b) = (temp(), temp(), temp());
    let from = Store::open(a.path()).unwrap();
    write_sample_tree(source.path(), 1);
    let packed = pack(&from, source.path(), "1", 1);
    let root = b.path().canonicalize().unwrap();
    start_recording(&root);
    let to = Store::open(&root).unwrap();
    transfer(&from, &to, &packed.signed);
    to.set_current(group().as_str(), packed.id).unwrap();
    let mut disk = SimulatedDisk::new(&root);
    recorded(&root).into_iter().for_each(|change| disk.apply(change));
    let replayed = fast_temp_dir();
    disk.cut_power(replayed.path(), LossModel::Nothing);
    fs::remove_file(root.join("store.lock")).unwrap();
    assert_eq!(listing(replayed.path()), listing(&root));
}

#[test]
fn a_power_cut_during_a_repair_leaves_the_release_in_place() {
    let (source, a, b) = (temp(), temp(), temp());
    let from = Store::open(a.path()).unwrap();
    write_sample_tree(source.path(), 1);
    let release = pack(&from, source.path(), "1", 1);
    let root = b.path().canonicalize().unwrap();
    start_recording(&root);
    let to = Store::open(&root).unwrap();
    transfer(&from, &to, &release.signed);
    let web = to.tree(release.id).unwrap().join("bin/web");
    disk::write_at(&disk::open_to_fill(&web).unwrap(), &web, 5, b"rot").unwrap();
    disk::sync_file_system(&root).unwrap();
    let before = recorded(&root).len();
    assert_eq!(to.check(release.id).unwrap(), [web]);
    transfer(&from, &to, &release.signed);

    let (mut disk, changes) = (SimulatedDisk::new(&root), recorded(&root));
    for (after, change) in (1..).zip(changes.clone()) {
        disk.apply(change);
        for loss in [LossModel::Everything, LossModel::Random(after as u64)]
            .into_iter()
            .filter(|_| after > before)
        {
            let left = fast_temp_dir();
            disk.cut_power(left.path(), loss);
            let store = Store::open(left.path()).unwrap();
            let (damaged, web) =
                (store.check(release.id).unwrap(), store.tree(release.id).unwrap().join("bin/web"));
            let is_old = after < changes.len() && web.exists() && damaged == [web];
            assert!(damaged.is_empty() || is_old, "after change {after}: {damaged:?}");
        }
    }
}
