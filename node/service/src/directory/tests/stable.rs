//! Tests of the directory of plain releases.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use rustix::fs::inotify;

use super::faults::{self, Fault};
use super::*;

type Files = BTreeMap<String, String>;

/// A store with the releases 1 to 3, beside the directory `model`.
struct Disk {
    root: PathBuf,
}

impl Disk {
    fn new(root: &Path) -> Self {
        let disk = Self { root: root.to_owned() };
        for number in 1..=3 {
            write_files(&disk.tree(number), number);
        }
        disk
    }

    fn tree(&self, number: u8) -> PathBuf {
        self.root.join(format!("v{number}"))
    }

    fn directory(&self) -> GroupDirectory {
        GroupDirectory::new(&self.root.join("model"), &[])
    }

    fn deploy(&self, number: u8, link_mode: LinkMode) -> io::Result<()> {
        self.directory().publish(ReleaseId([number; 32]), &self.tree(number), link_mode)?;
        self.directory().delete_old_views(&self.tree(number));
        Ok(())
    }

    /// Returns all that a program can read in the directory.
    fn shown(&self) -> Files {
        let paths = (0..=3).flat_map(|number| files(number).into_keys());
        let read = |path: String| {
            Some((path.clone(), fs::read_to_string(self.root.join("model").join(path)).ok()?))
        };
        paths.filter_map(read).collect()
    }

    fn names(&self, path: &str) -> String {
        let names = DirHandle::open(&self.root.join(path)).unwrap().names().unwrap();
        names.join(" ".as_ref()).into_string().unwrap()
    }
}

fn files(number: u8) -> Files {
    let paths = ["weights".to_owned(), "onnx/model".to_owned(), format!("only-{number}")];
    paths.map(|path| (path, format!("v{number}"))).into()
}

fn write_files(directory: &Path, number: u8) {
    fs::create_dir_all(directory.join("onnx")).unwrap();
    files(number).iter().for_each(|(path, text)| fs::write(directory.join(path), text).unwrap());
}

/// What the directory holds before the deployment of release 2.
#[derive(Clone, Copy, Debug)]
enum Start {
    OwnFiles,
    /// A link, as baton 0.7 has made it.
    Link,
    Stable,
}

const STARTS: [Start; 3] = [Start::OwnFiles, Start::Link, Start::Stable];

impl Start {
    fn prepare(self, root: &Path) -> Disk {
        let disk = Disk::new(root);
        match self {
            Self::OwnFiles => write_files(&root.join("model"), 1),
            Self::Link => disk.deploy(1, LinkMode::Whole).unwrap(),
            Self::Stable => disk.deploy(1, LinkMode::Stable).unwrap(),
        }
        disk
    }

    /// Asserts that an interrupted deployment has left a whole release, and that the next one ends it.
    fn assert_recovers(self, disk: &Disk, fault: Fault) {
        assert!(
            [files(1), files(2)].contains(&disk.shown()),
            "{self:?} {fault:?}: {:?}",
            disk.shown()
        );
        disk.deploy(2, LinkMode::Stable).unwrap();
        assert_eq!((disk.shown(), &*disk.names("model")), (files(2), ".baton only-2 onnx weights"));
        if matches!(self, Self::OwnFiles) {
            assert_eq!(disk.names("model.baton-data/before-1"), "only-1 onnx weights", "{fault:?}");
        }
    }
}

#[test]
fn directory_shows_one_whole_release_whichever_step_fails() {
    for (start, fault) in
        STARTS.into_iter().flat_map(|it| [Fault::Kill, Fault::DiskFull].map(|fault| (it, fault)))
    {
        for steps in 0.. {
            let root = tempfile::tempdir().unwrap();
            let disk = start.prepare(root.path());
            let (_, was_triggered) =
                faults::with_fault(Some(fault(steps)), || disk.deploy(2, LinkMode::Stable));
            start.assert_recovers(&disk, fault(steps));
            if !was_triggered {
                assert!(steps > 20, "the deployment has only {steps} steps");
                break;
            }
        }
    }
}

/// An image with ext4, mounted until it is dropped.
struct Mounted(PathBuf);

impl Mounted {
    fn new(image: &Path) -> Self {
        let point = image.with_file_name("disk");
        fs::create_dir_all(&point).unwrap();
        assert!(
            Command::new("mount").arg("-oloop").args([image, &point]).status().unwrap().success()
        );
        Self(point)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

/// A copy of a mounted image has what a disk has after a power cut. The worst moment for one is after a
/// commit of the journal, which has the new names, but not the data of unsynced files.
#[test]
fn directory_shows_one_whole_release_after_a_power_cut_at_each_step() {
    if !is_root() || !Path::new("/dev/loop-control").exists() {
        return; // nobody else can mount an image
    }
    faults::HAS_OWN_DISK.set(true);
    let images = tempfile::tempdir().unwrap();
    let [prepared, running, cut] =
        ["prepared", "running", "cut"].map(|name| images.path().join(name));
    for start in STARTS {
        fs::File::create(&prepared).unwrap().set_len(4 << 20).unwrap();
        assert!(
            Command::new("mkfs.ext4")
                .args(["-q", "-b1024"])
                .arg(&prepared)
                .status()
                .unwrap()
                .success()
        );
        let mounted = Mounted::new(&prepared);
        start.prepare(&mounted.0);
        DirHandle::open(&mounted.0).unwrap().sync().unwrap();
        drop(mounted);
        for steps in 0.. {
            let _ = [&running, &cut].map(fs::remove_file);
            fs::copy(&prepared, &running).unwrap();
            let mounted = Mounted::new(&running);
            let disk = Disk { root: mounted.0.clone() };
            let (_, was_triggered) =
                faults::with_fault(Some(Fault::Kill(steps)), || disk.deploy(2, LinkMode::Stable));
            fs::File::create(disk.root.join("commit")).unwrap().sync_all().unwrap();
            fs::copy(&running, &cut).unwrap();
            drop(mounted);
            let mounted = Mounted::new(&cut);
            start.assert_recovers(&Disk { root: mounted.0.clone() }, Fault::Kill(steps));
            if !was_triggered {
                break;
            }
        }
    }
}

#[test]
fn link_becomes_a_directory_without_a_copy_or_a_lost_edit() {
    let root = tempfile::tempdir().unwrap();
    let disk = Start::Link.prepare(root.path());
    fs::write(root.path().join("model/notes"), "mine").unwrap();
    disk.deploy(2, LinkMode::Stable).unwrap();
    assert_eq!(disk.names(""), "model model.baton-data v1 v2 v3");
    assert_eq!(disk.names("model.baton-data"), "edited-2");
    assert_eq!(disk.names("model.baton-data/edited-2"), "notes");
}

#[test]
fn view_shares_its_files_with_the_store_and_frees_them_with_the_next_release() {
    let root = tempfile::tempdir().unwrap();
    let disk = Start::Stable.prepare(root.path());
    disk.deploy(2, LinkMode::Stable).unwrap();
    let links =
        [1, 2].map(|number| disk.tree(number).join("onnx/model").metadata().unwrap().nlink());
    assert_eq!(links, [1, 2]);
}

#[test]
fn watchers_of_the_directory_and_of_a_file_get_an_event() {
    let root = tempfile::tempdir().unwrap();
    let disk = Start::Stable.prepare(root.path());
    let watcher =
        inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC).unwrap();
    let watch = |path, flags| inotify::add_watch(&watcher, root.path().join(path), flags).unwrap();
    let directory = watch("model", inotify::WatchFlags::MOVED_TO);
    let file = watch("model/weights", inotify::WatchFlags::ATTRIB);
    disk.directory().publish(ReleaseId([2; 32]), &disk.tree(2), LinkMode::Stable).unwrap();
    let (mut buffer, mut events) = ([std::mem::MaybeUninit::uninit(); 4096], Vec::new());
    let mut reader = inotify::Reader::new(&watcher, &mut buffer);
    while let Ok(event) = reader.next() {
        events.push((event.wd(), event.file_name().map(ToOwned::to_owned)));
    }
    assert!(
        events.contains(&(directory, Some(c"weights".into()))) && events.contains(&(file, None)),
        "{events:?}"
    );
}

#[test]
fn view_stays_while_a_process_works_in_it() {
    let root = tempfile::tempdir().unwrap();
    let disk = Start::Stable.prepare(root.path());
    let mut reader = Command::new("cat")
        .current_dir(root.path().join("model/onnx"))
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    [2, 3].into_iter().for_each(|number| disk.deploy(number, LinkMode::Stable).unwrap());
    assert_eq!(fs::read_to_string(format!("/proc/{}/cwd/model", reader.id())).unwrap(), "v1");
    assert!(!disk.directory().delete_old_views(&disk.tree(3)));
    drop(reader.stdin.take());
    reader.wait().unwrap();
    assert!(disk.directory().delete_old_views(&disk.tree(3)));
    assert_eq!(disk.directory().lock().unwrap().list_views().unwrap().len(), 1);
}

#[test]
fn scrub_finds_a_file_that_has_replaced_a_link() {
    let root = tempfile::tempdir().unwrap();
    let disk = Start::Stable.prepare(root.path());
    let weights = root.path().join("model/weights");
    fs::remove_file(&weights).unwrap();
    fs::write(&weights, "mine").unwrap();
    let difference = || disk.directory().scrub(None, &mut |_| {}).unwrap().first_still_modified();
    assert_eq!(difference(), Some(weights));
    disk.directory().publish_again(ReleaseId([1; 32]), &disk.tree(1), LinkMode::Stable).unwrap();
    assert_eq!((difference(), disk.shown()), (None, files(1)));
    assert_eq!(
        fs::read_to_string(root.path().join("model.baton-data/edited-2/weights")).unwrap(),
        "mine"
    );
}

#[test]
fn directory_is_given_back_with_the_release_or_with_its_own_files() {
    for is_removed in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let disk = Start::OwnFiles.prepare(root.path());
        disk.deploy(2, LinkMode::Stable).unwrap();
        let directory = disk.directory();
        match is_removed {
            true => directory.restore_original(None).unwrap(),
            false => {
                directory.make_plain().and_then(|()| directory.delete_views(&disk.tree(2))).unwrap()
            }
        }
        let number = if is_removed { 1 } else { 2 };
        assert_eq!(
            (disk.shown(), disk.names("model")),
            (files(number), format!("only-{number} onnx weights"))
        );
    }
}

#[test]
fn copy_keeps_the_holes_of_a_file() {
    let root = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| root.path().join(name));
    let file = fs::File::create(&from).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"data", 1 << 20).unwrap();
    file.set_len(4 << 20).unwrap();
    fs_step::copy(&from, &to).unwrap();
    assert!(fs::read(&from).unwrap() == fs::read(&to).unwrap());
    assert_eq!(to.metadata().unwrap().blocks(), from.metadata().unwrap().blocks());
}

#[test]
fn directory_recovers_from_deleted_links_and_from_a_copy_that_followed_them() {
    let root = tempfile::tempdir().unwrap();
    let disk = Start::Stable.prepare(root.path());
    let shell = |script| {
        let status = Command::new("sh").args(["-ec", script]).current_dir(root.path()).status();
        assert!(status.unwrap().success());
    };
    shell("rm model/*");
    disk.directory().restore_deleted_links().unwrap();
    assert_eq!(disk.shown(), files(1));
    shell("cp -rL model copy; mv model original; mv copy model");
    disk.deploy(2, LinkMode::Stable).unwrap();
    assert_eq!(disk.shown(), files(2));
}
