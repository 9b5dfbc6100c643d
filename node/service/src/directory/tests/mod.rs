//! Tests of switching between views in a temporary directory, and of what happens to user files.

pub(super) mod faults;
mod sequences;
mod stable;

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};

use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
use baton_release::manifest::{EntryKind, Manifest, ManifestEntry};
use tempfile::TempDir;

use super::switch::VIEWS_KEPT;
use super::*;

struct Server {
    root: TempDir,
    directory: GroupDirectory,
}

impl Server {
    /// Creates a server whose directory has an old site, with uploads.
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let directory = GroupDirectory::new(&root.path().join("shop"), &["public/uploads".into()]);
        let server = Self { root, directory };
        server.write("shop/index", "v0");
        server.write("shop/public/uploads/cat", "cat");
        server
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.root.path().join(path)).ok()
    }

    fn mtime(&self, path: &str) -> i64 {
        self.root.path().join(path).metadata().unwrap().mtime()
    }

    fn publish(&self, number: u8, linking: LinkMode) {
        let (version, release) = (format!("v{number}"), ReleaseId([number; 32]));
        let tree = self.root.path().join(&version);
        if !tree.exists() {
            for file in ["index", "public/app.css", &format!("only-{version}"), "baton.toml"] {
                self.write(&format!("{version}/{file}"), &version);
            }
            self.write(&format!("{version}/logo"), "logo");
        }
        self.directory.publish(release, &tree, linking).unwrap();
        self.directory.delete_old_views(&tree);
        assert_eq!(self.directory.current_release(), Some(release));
        for file in ["shop/index", "shop/public/app.css"] {
            assert_eq!(self.read(file).as_ref(), Some(&version), "{file} by {linking:?}");
        }
        assert_eq!(self.read("shop/public/uploads/cat").unwrap(), "cat");
        assert_eq!(self.read("shop/baton.toml"), None);
    }
}

#[test]
fn only_changed_files_get_a_newer_mtime_even_in_a_rollback() {
    for linking in [LinkMode::Whole, LinkMode::Entries] {
        let server = Server::new();
        let own = server.mtime("shop/index");
        server.publish(1, linking);
        let (logo, mut last) = (server.mtime("shop/logo"), server.mtime("shop/index"));
        assert!(last > own);
        for number in [2, 1, 3, 2, 1, 2] {
            server.publish(number, linking);
            assert!(
                server.mtime("shop/index")
                    > std::mem::replace(&mut last, server.mtime("shop/index"))
            );
            assert_eq!(server.mtime("shop/logo"), logo);
        }
        assert!(server.root.path().join("shop/only-v1").symlink_metadata().is_err());
        assert_eq!(server.directory.lock().unwrap().list_views().unwrap().len(), VIEWS_KEPT);
    }
}

#[test]
fn old_view_deletion_yields_to_other_work_and_resumes() {
    let mut server = Server::new();
    // Without a manifest, the release's size is unknown, and a switch frees space first.
    let manifest = Manifest::new(ChunkParams::SMALL, None, Vec::new()).unwrap();
    server.directory = server.directory.with_manifest(Some(Arc::new(manifest)));
    (1..=4).for_each(|number| server.publish(number, LinkMode::Whole));
    let (directory, tree) = (&server.directory, server.root.path().join("v4"));
    directory.publish(ReleaseId([5; 32]), &tree, LinkMode::Whole).unwrap();
    let oldest = directory.views.join(directory.lock().unwrap().list_views().unwrap()[0].name());
    let pause = || std::thread::sleep(std::time::Duration::from_millis(300));
    directory.draft.with_priority(|| {
        directory.delete_old_views_later(&tree);
        pause();
        assert!(oldest.exists());
    });
    assert!(std::iter::repeat_with(pause).take(200).any(|()| !oldest.exists()));
    assert_eq!(directory.notes.take().iter().find(|it| it.contains("earlier copy")), None);
}

#[test]
fn manifest_hashes_match_file_hashes_and_edits_are_still_archived() {
    let mut server = Server::new();
    let chunks = vec![ChunkRef::from_bytes(b"logo")];
    let kind = EntryKind::File { mode: 0o644, size: 4, chunks };
    let entries = vec![ManifestEntry { path: "logo".parse().unwrap(), kind }];
    let manifest = Manifest::new(ChunkParams::SMALL, None, entries).unwrap();
    server.directory = server.directory.with_manifest(Some(Arc::new(manifest)));
    let inode = || server.root.path().join("shop/logo").metadata().unwrap().ino();
    server.publish(1, LinkMode::Whole);
    let first = inode();
    (2..=6).for_each(|number| server.publish(number, LinkMode::Whole));
    assert_eq!((inode(), server.read("shop.baton-data/edited-2/logo")), (first, None));
    assert_eq!(server.directory.lock().unwrap().list_views().unwrap().len(), VIEWS_KEPT);

    server.write("shop/logo", "LOGO");
    server.publish(7, LinkMode::Whole);
    assert_eq!(server.read("shop/logo").unwrap(), "logo");
    assert_eq!(server.read("shop.baton-data/edited-7/logo").unwrap(), "LOGO");
}

#[test]
fn parallel_copy_is_complete_and_shares_only_unedited_files() {
    let mut server = Server::new();
    let paths = (0..copy::PARALLEL_ENTRIES_MIN)
        .map(|index| format!("d{}/e{}/f{index}", index % 7, index % 3));
    let paths = Vec::from_iter(paths);
    let mut entries = std::collections::BTreeMap::new();
    for path in &paths {
        let (size, chunks) = (path.len() as u64, vec![ChunkRef::from_bytes(path.as_bytes())]);
        entries.insert(&path[..], EntryKind::File { mode: 0o644, size, chunks });
        entries.extend([&path[..2], &path[..5]].map(|it| (it, EntryKind::Dir { mode: 0o755 })));
        for version in ["v1", "v2"] {
            server.write(&format!("{version}/{path}"), path);
        }
    }
    let entries =
        entries.into_iter().map(|(path, kind)| ManifestEntry { path: path.parse().unwrap(), kind });
    let manifest = Manifest::new(ChunkParams::SMALL, None, entries.collect()).unwrap();
    server.directory = server.directory.with_manifest(Some(Arc::new(manifest)));
    let show = |number: u8| {
        let tree = server.root.path().join(format!("v{number}"));
        server.directory.publish(ReleaseId([number; 32]), &tree, LinkMode::Whole).unwrap();
        assert!(server.directory.delete_old_views(&tree));
    };
    show(1);
    server.write("shop/d0/e0/f0", "D0/E0/F0");
    show(2);
    for path in &paths {
        assert_eq!(server.read(&format!("shop/{path}")).as_ref(), Some(path));
        let links = server.root.path().join("shop").join(path).metadata().unwrap().nlink();
        assert_eq!(links, if path == "d0/e0/f0" { 1 } else { 2 }, "{path}");
    }
    assert_eq!(server.read("shop.baton-data/edited-2/d0/e0/f0").unwrap(), "D0/E0/F0");

    // From the fifth view on, the oldest one is recycled. Only settled files are cached.
    let long_ago = std::time::SystemTime::UNIX_EPOCH;
    let open = |path: &str| fs::File::open(server.root.path().join(path)).unwrap();
    paths.iter().for_each(|path| open(&format!("shop/{path}")).set_modified(long_ago).unwrap());
    [1, 2, 1].into_iter().for_each(show);
    let recycled = open(".shop.baton/spare/d1");
    server.write("shop/d1/e1/f1", "D1/E1/F1");
    server.write("shop/d1/e1/added", "added");
    show(2);
    assert_eq!(open("shop/d1").metadata().unwrap().ino(), recycled.metadata().unwrap().ino());
    assert!(paths.iter().all(|path| server.read(&format!("shop/{path}")).as_ref() == Some(path)));
    assert_eq!(server.read("shop/d1/e1/added"), None);
    assert_eq!(server.read("shop.baton-data/edited-6/d1/e1/f1").unwrap(), "D1/E1/F1");
    assert_eq!(server.read("shop.baton-data/edited-6/d1/e1/added").unwrap(), "added");
}

/// Returns a manifest that always passes the disk space check for a draft.
fn empty_manifest() -> Option<Arc<Manifest>> {
    Some(Arc::new(Manifest::new(ChunkParams::SMALL, None, Vec::new()).unwrap()))
}

#[test]
fn switch_resumes_its_draft_and_applies_later_changes() {
    for linking in [LinkMode::Whole, LinkMode::Entries] {
        let mut server = Server::new();
        server.directory = server.directory.with_manifest(empty_manifest());
        server.publish(1, linking);
        for file in ["index", "public/app.css", "withdrawn", "was-a-file"] {
            server.write(&format!("v2/{file}"), "v2");
        }
        server.write("v2/logo", "logo");
        let at = |path: &str| server.root.path().join(path);
        server.directory.prepare_draft(ReleaseId([2; 32]), &at("v2"), linking).unwrap();
        assert_eq!(server.read("shop/index").unwrap(), "v1");
        // While it is open, no other file can get its inode.
        let drafted = fs::File::open(at(".shop.baton/new/index")).unwrap();

        std::thread::sleep(std::time::Duration::from_millis(20));
        let time = at("shop/logo").metadata().unwrap().modified().unwrap();
        server.write("shop/logo", "LOGO");
        fs::File::open(at("shop/logo")).unwrap().set_modified(time).unwrap();
        ["v2/withdrawn", "v2/was-a-file"].iter().for_each(|it| fs::remove_file(at(it)).unwrap());
        server.write("v2/was-a-file/added", "added");
        server.publish(2, linking);

        assert_eq!(at("shop/index").metadata().unwrap().ino(), drafted.metadata().unwrap().ino());
        assert_eq!(server.read("shop/logo").unwrap(), "logo");
        assert_eq!(server.read("shop.baton-data/edited-2/logo").unwrap(), "LOGO");
        assert_eq!(server.read("shop/was-a-file/added").unwrap(), "added");
        assert_eq!(server.read("shop/withdrawn"), None);
    }
}

#[test]
fn draft_yields_to_a_thread_waiting_for_the_lock() {
    let mut server = Server::new();
    server.directory = server.directory.with_manifest(empty_manifest());
    [2, 1].into_iter().for_each(|number| server.publish(number, LinkMode::Whole));
    let (directory, tree) = (&server.directory, server.root.path().join("v2"));
    directory
        .draft
        .with_priority(|| directory.prepare_draft(ReleaseId([2; 32]), &tree, LinkMode::Whole))
        .unwrap();
    assert_eq!(server.root.path().join(".shop.baton/new").read_dir().unwrap().count(), 0);
    server.publish(2, LinkMode::Whole);
}

#[test]
fn changing_the_link_mode_loses_no_file() {
    let server = Server::new();
    server.publish(1, LinkMode::Whole);
    server.write("shop/public/uploads/dog", "dog");
    server.directory.undo_link().unwrap();
    server.publish(2, LinkMode::Entries);
    assert_eq!(server.read("shop.baton-data/before-1/index").unwrap(), "v0");
    server.publish(3, LinkMode::Whole);
    assert_eq!(server.read("shop/public/uploads/dog").unwrap(), "dog");
}

#[test]
fn the_mode_of_the_directory_limits_who_reads_the_release() {
    let server = Server::new();
    let shop = server.root.path().join("shop");
    fs::set_permissions(&shop, fs::Permissions::from_mode(0o770)).unwrap();
    server.publish(1, LinkMode::Whole);
    server.publish(2, LinkMode::Whole);
    assert_eq!(shop.metadata().unwrap().mode() & 0o777, 0o750);
}

#[test]
fn the_link_of_another_tool_is_taken_over_and_its_files_stay() {
    let server = Server::new();
    fs::rename(server.root.path().join("shop"), server.root.path().join("release-7")).unwrap();
    symlink("release-7", server.root.path().join("shop")).unwrap();
    server.publish(1, LinkMode::Whole);
    assert_eq!(server.read("release-7/index").unwrap(), "v0");
}

#[test]
fn switch_repairs_deleted_link_and_crash_but_rejects_replaced_link() {
    let server = Server::new();
    let (shop, views) = (server.root.path().join("shop"), &server.directory.views);
    server.write(".shop.baton/new/half", "");
    fs::set_permissions(views, fs::Permissions::from_mode(0o755)).unwrap();
    symlink(views.join(CURRENT), views.join(LOCAL_FILES)).unwrap();
    server.publish(1, LinkMode::Whole);
    fs::remove_file(&shop).unwrap();
    server.publish(1, LinkMode::Whole);
    fs::remove_file(&shop).unwrap();
    server.write("shop/index", "by hand");
    let tree = server.root.path().join("v1");
    let error = server.directory.publish(ReleaseId([1; 32]), &tree, LinkMode::Whole).unwrap_err();
    assert!(error.to_string().contains("move one of the two away"), "{error}");
}

#[test]
fn symlink_at_the_views_directory_is_not_followed() {
    let server = Server::new();
    server.write("elsewhere/new/precious", "");
    symlink("elsewhere", &server.directory.views).unwrap();
    let tree = server.root.path().join("shop");
    assert!(server.directory.publish(ReleaseId([1; 32]), &tree, LinkMode::Whole).is_err());
    assert!(server.read("elsewhere/new/precious").is_some());
}

#[test]
fn path_removed_from_persist_stays_while_its_release_is_current() {
    let server = Server::new();
    server.publish(1, LinkMode::Entries);
    for persist in [vec![], vec!["public/uploads/new".into()]] {
        GroupDirectory::new(&server.directory.path, &persist)
            .ensure_links(LinkMode::Entries)
            .unwrap();
        assert_eq!(server.read("shop/public/uploads/cat").unwrap(), "cat");
    }
}

#[test]
fn new_persist_path_hides_no_file_of_the_current_release() {
    let mut server = Server::new();
    server.write("v1/docs/manual", "manual");
    server.write("v1/index", "v1");
    let (release, tree) = (ReleaseId([1; 32]), server.root.path().join("v1"));
    let empty = Manifest::new(ChunkParams::SMALL, None, Vec::new()).unwrap();
    for linking in [LinkMode::Entries, LinkMode::Whole] {
        server.directory.publish(release, &tree, linking).unwrap();
        server.directory.persist.push(format!("docs/{linking:?}").into());
        persist::create_missing(&server.directory, &tree, &empty, None).unwrap();
        assert_eq!(server.read("shop/docs/manual").unwrap(), "manual");
    }
    // Without the symlink, the local files are still found, and no second directory is created.
    fs::remove_file(&server.directory.path).unwrap();
    persist::create_missing(&server.directory, &tree, &empty, None).unwrap();
    server.directory.publish(release, &tree, LinkMode::Whole).unwrap();
    assert_eq!(server.read("shop/public/uploads/cat").unwrap(), "cat");
}

#[test]
fn removing_a_group_restores_the_original_files() {
    for linking in [LinkMode::Whole, LinkMode::Entries] {
        let server = Server::new();
        server.write("shop/public/app.css", "v0");
        server.publish(1, linking);
        server.publish(2, linking);
        for _ in 0..2 {
            server.directory.restore_original(None).unwrap();
            assert_eq!(server.read("shop/index").unwrap(), "v0");
            assert_eq!(server.read("shop/public/app.css").unwrap(), "v0");
            assert_eq!(server.read("shop/public/uploads/cat").unwrap(), "cat");
            assert_eq!(fs::read_dir(server.root.path().join("shop")).unwrap().count(), 2);
            assert!(!server.directory.has_views(), "{linking:?}");
        }
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

#[test]
fn user_data_directory_outlives_the_views() {
    let server = Server::new();
    server.write("shared/font", "font");
    symlink("../../../shared", server.root.path().join("shop/public/uploads/shared")).unwrap();
    symlink("../shared", server.root.path().join("shop/fonts")).unwrap();
    let mut server = server;
    server.directory.persist.push("fonts".into());
    server.publish(1, LinkMode::Whole);
    let notes = server.directory.notes.take().join("\n");
    assert!(
        notes.contains("before-1: index") && notes.contains("Let your backups follow"),
        "{notes}"
    );
    assert_eq!(server.directory.data_paths(), [server.root.path().join("shop.baton-data")]);
    assert_eq!(server.read("shop.baton-data/files/public/uploads/cat").unwrap(), "cat");
    assert_eq!(server.read(".shop.baton/own/public/uploads/cat").unwrap(), "cat");
    assert_eq!(server.read("shop.baton-data/files/index"), None);
    fs::remove_dir_all(&server.directory.views).unwrap();
    server.publish(1, LinkMode::Whole);
    assert_eq!(server.read("shop/fonts/font").unwrap(), "font");

    // A new server has the user data directory from a backup, and an empty group directory.
    fs::remove_dir_all(&server.directory.views).unwrap();
    fs::remove_file(&server.directory.path).unwrap();
    fs::create_dir(&server.directory.path).unwrap();
    server.publish(2, LinkMode::Whole);
}

#[test]
fn edits_in_a_view_are_archived_and_reported_once() {
    for linking in [LinkMode::Whole, LinkMode::Entries] {
        let server = Server::new();
        server.write("shop/logo", "logo");
        server.publish(1, linking);
        server.publish(2, linking);
        server.write("shop/logo", "new logo");
        server.write("shop/public/app.css", "red");
        server.directory.notes.take();
        server.publish(3, linking);
        let notes = server.directory.notes.take();
        assert!(notes.iter().all(|it| it.contains("edited-3")), "{notes:?}");
        assert!(notes.iter().any(|it| it.ends_with("logo, public/app.css")), "{notes:?}");
        (4..9).for_each(|number| server.publish(number, linking));
        assert_eq!(server.directory.notes.take(), [""; 0]);
        assert_eq!(server.read("shop/logo").unwrap(), "logo");
        assert_eq!(server.read("shop.baton-data/edited-3/logo").unwrap(), "new logo");
        assert_eq!(server.read("shop.baton-data/before-1/logo").unwrap(), "logo");
    }
}

#[test]
fn file_that_replaced_a_persist_link_stays_in_service() {
    let mut server = Server::new();
    server.write("shop/.env", "first");
    server.directory.persist.push(".env".into());
    server.publish(1, LinkMode::Whole);
    fs::remove_file(server.directory.path.join(".env")).unwrap();
    server.write("shop/.env", "second");
    server.publish(2, LinkMode::Whole);
    assert_eq!(server.read("shop/.env").unwrap(), "second");
    assert_eq!(server.read("shop.baton-data/edited-2/.env").unwrap(), "first");
}

#[test]
fn a_new_mode_of_the_directory_outlives_each_switch_and_protects_the_data() {
    let server = Server::new();
    server.publish(1, LinkMode::Whole);
    fs::set_permissions(&server.directory.path, fs::Permissions::from_mode(0o2770)).unwrap();
    server.publish(2, LinkMode::Whole);
    server.publish(1, LinkMode::Whole);
    for path in ["shop", "shop.baton-data/files"] {
        assert_eq!(server.root.path().join(path).metadata().unwrap().mode() & 0o7777, 0o2770);
    }
}

#[test]
fn the_link_of_another_user_leads_only_to_what_that_user_owns() {
    if !is_root() {
        return; // nobody else can make a link for another user
    }
    let server = Server::new();
    let (shop, other) = (&server.directory.path, server.root.path().join("other"));
    fs::rename(shop, &other).unwrap();
    symlink("other", shop).unwrap();
    lchown(shop, Some(1234), None).unwrap();
    server.write("v1/index", "v1");
    let (tree, empty) = (
        server.root.path().join("v1"),
        Manifest::new(ChunkParams::SMALL, None, Vec::new()).unwrap(),
    );
    let error = persist::create_missing(&server.directory, &tree, &empty, None).unwrap_err();
    assert!(error.contains("shop is a link of another user"), "{error}");
    for linking in [LinkMode::Entries, LinkMode::Whole] {
        assert!(server.directory.publish(ReleaseId([1; 32]), &tree, linking).is_err());
    }
    assert_eq!(server.read("other/index").unwrap(), "v0");
    lchown(&other, Some(1234), None).unwrap();
    server.directory.publish(ReleaseId([1; 32]), &tree, LinkMode::Entries).unwrap();
    assert_eq!(server.read("shop/index").unwrap(), "v1");
}

#[test]
fn a_database_moves_with_its_journal_once_no_process_has_it_open() {
    let mut server = Server::new();
    server.directory.persist.push("db.sqlite3".into());
    server.write("shop/db.sqlite3", "pages");
    server.write("shop/db.sqlite3-wal", "last writes");
    let open = fs::File::open(server.directory.path.join("db.sqlite3")).unwrap();
    assert_eq!(server.directory.separate_databases(None).unwrap(), [Path::new("db.sqlite3")]);
    drop(open);
    // A child process forked by another test keeps the file open until it calls exec.
    assert!((0..1000).any(|_| server.directory.separate_databases(None).unwrap().is_empty()));
    server.publish(1, LinkMode::Whole);
    let real = server.directory.path.join("db.sqlite3").canonicalize().unwrap();
    assert_eq!(real, server.root.path().join("shop.baton-data/files/db.sqlite3.d/db.sqlite3"));
    assert_eq!(fs::read_to_string(real.with_extension("sqlite3-wal")).unwrap(), "last writes");
}

#[test]
fn switch_skips_unchanged_files_until_scrub_finds_corruption() {
    let server = Server::new();
    server.publish(1, LinkMode::Whole);
    let logo = server.root.path().join("shop/logo");
    let edit = |text| {
        std::thread::sleep(std::time::Duration::from_millis(20));
        fs::write(&logo, text).unwrap();
        fs::File::open(&logo).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    };
    // Disk corruption leaves the file's metadata as it was when the file was hashed.
    edit("rot!");
    let cache = server.directory.lock().unwrap().hashes.cache;
    cache.read((&logo.metadata().unwrap()).into(), || Ok(blake3::hash(b"logo"))).unwrap();
    (2..=7).for_each(|number| server.publish(number, LinkMode::Whole));
    assert_eq!(server.read("shop/logo").unwrap(), "rot!", "the file was read");
    let differences = server.directory.scrub(None, &mut |_| {}).unwrap();
    assert_eq!(differences.first_still_modified(), Some(logo.clone()));
    server.publish(8, LinkMode::Whole);
    assert_eq!(differences.first_still_modified(), None);
    assert_eq!(server.read("shop/logo").unwrap(), "logo");

    edit("logo");
    assert_eq!(server.directory.scrub(None, &mut |_| {}).unwrap().first_still_modified(), None);
    edit("mine");
    server.publish(9, LinkMode::Whole);
    assert_eq!(server.read("shop/logo").unwrap(), "logo");
    assert_eq!(server.read("shop.baton-data/edited-9/logo").unwrap(), "mine");

    // A view is read-only, so only root could delete the file without this.
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(&server.directory.path, open).unwrap();
    fs::remove_file(&logo).unwrap();
    assert_eq!(
        server.directory.scrub(None, &mut |_| {}).unwrap().first_still_modified(),
        Some(logo.clone())
    );
}
