//! Property test: random sequences of deployments, user writes and injected faults never lose a
//! byte that a user wrote.

use std::collections::BTreeSet;
use std::io::Write as _;

use proptest::prelude::*;

use super::faults::{self, Fault};
use super::*;

/// Paths that users write. The releases have the first four.
const PATHS: [&str; 9] = [
    "index",
    "logo",
    "public/app.css",
    "docs/manual",
    "public/uploads/cat",
    "docs/mine",
    "cache/a/b",
    ".env",
    "db.sqlite3",
];

/// Paths that are added to and removed from `persist`.
const PERSIST_PATHS: [&str; 5] = ["public/uploads", ".env", "db.sqlite3", "docs", "cache/a"];

const LINK_MODES: [LinkMode; 3] = [LinkMode::Whole, LinkMode::Entries, LinkMode::Stable];

#[derive(Clone, Debug)]
enum Step {
    /// Deployment of a release, or a rollback to it.
    Deploy(u8, Option<Fault>),
    /// Changes to another kind of release.
    ChangeKind(LinkMode),
    Persist(&'static str),
    /// Start of the daemon.
    Restart(Option<Fault>),
    Append(&'static str),
    /// Like `sed -i`: a new file replaces the old file or symlink.
    Replace(&'static str),
    Move(&'static str, &'static str),
    Chmod(&'static str, u32),
    PrepareDraft(u8, Option<Fault>),
    Unadopt(Option<Fault>),
    RemoveGroup(Option<Fault>),
}

fn step() -> impl Strategy<Value = Step> {
    let path = || prop::sample::select(&PATHS[..]);
    let fault = || {
        prop::option::of(prop_oneof![
            (0..70_u32).prop_map(Fault::DiskFull),
            (0..70_u32).prop_map(Fault::Kill)
        ])
    };
    prop_oneof![
        12 => (1..4_u8, fault()).prop_map(|(release, fault)| Step::Deploy(release, fault)),
        8 => (1..4_u8, fault()).prop_map(|(release, fault)| Step::PrepareDraft(release, fault)),
        2 => prop::sample::select(&LINK_MODES[..]).prop_map(Step::ChangeKind),
        2 => prop::sample::select(&PERSIST_PATHS[..]).prop_map(Step::Persist),
        1 => fault().prop_map(Step::Restart),
        4 => path().prop_map(Step::Append),
        4 => path().prop_map(Step::Replace),
        2 => (path(), path()).prop_map(|(from, to)| Step::Move(from, to)),
        1 => (prop::sample::select(&["", "index", "public"][..]), prop::sample::select(&[0o700, 0o750][..]))
            .prop_map(|(path, mode)| Step::Chmod(path, mode)),
        1 => fault().prop_map(Step::Unadopt),
        1 => fault().prop_map(Step::RemoveGroup),
    ]
}

struct Scenario {
    root: TempDir,
    directory: GroupDirectory,
    linking: LinkMode,
    /// Lines that users wrote. Each is unique.
    written: Vec<String>,
}

impl Scenario {
    /// Starts with a live site that has a file at each path.
    fn new(linking: LinkMode) -> Self {
        let root = tempfile::tempdir().unwrap();
        let persist = PERSIST_PATHS.map(PathBuf::from);
        let directory = GroupDirectory::new(&root.path().join("www/shop"), &persist[..3]);
        let mut run = Self { root, directory, linking, written: Vec::new() };
        (1..4).for_each(|number| run.repair_store(number));
        PATHS.iter().for_each(|path| run.apply(&Step::Append(path)));
        run
    }

    /// Writes a release's files, and replaces those that were edited through a stable view.
    fn repair_store(&self, number: u8) {
        for path in &PATHS[..4] {
            let text = if *path == "logo" { "logo\n".to_owned() } else { format!("v{number}\n") };
            let file = self.tree(number).join(path);
            if fs::read_to_string(&file).ok().as_ref() != Some(&text) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                let _ = fs::remove_file(&file);
                fs::write(file, text).unwrap();
            }
        }
    }

    fn tree(&self, number: u8) -> PathBuf {
        self.root.path().join(format!("store/{}/tree", ReleaseId([number; 32])))
    }

    /// Performs the same steps as the daemon.
    fn deploy(&self, number: u8) -> Result<(), String> {
        let (directory, release, tree) =
            (&self.directory, ReleaseId([number; 32]), self.tree(number));
        self.repair_store(number);
        directory.check(release, &tree, self.linking).map_err(directory.error_context())?;
        if self.linking == LinkMode::Entries {
            let undo = directory.with_layout_for(LinkMode::Entries).and_then(|it| it.undo_link());
            undo.map_err(directory.error_context())?;
        }
        persist::create_missing(
            &directory.with_layout_on_disk(),
            &tree,
            &Manifest::new(ChunkParams::SMALL, None, Vec::new()).unwrap(),
            None,
        )?;
        directory.publish(release, &tree, self.linking).map_err(directory.error_context())?;
        let directory = directory.with_layout_on_disk();
        directory.delete_old_views(&tree);
        directory.separate_databases(None).map(drop)
    }

    fn apply(&mut self, step: &Step) {
        let (directory, line) = (&self.directory, format!("written {}\n", self.written.len()));
        let at = |path: &str| directory.path.join(path);
        let make_parent = |path: &str| fs::create_dir_all(at(path).parent().unwrap());
        let has_written = match *step {
            Step::Append(path) => make_parent(path)
                .and_then(|()| fs::File::options().create(true).append(true).open(at(path)))
                .and_then(|mut file| file.write_all(line.as_bytes()))
                .is_ok(),
            Step::Replace(path) => {
                let new = at(path).with_extension("sed");
                let text = fs::read_to_string(at(path)).unwrap_or_default() + &line;
                fs::write(&new, text).and_then(|()| fs::rename(&new, at(path))).is_ok()
            }
            _ => false,
        };
        match *step {
            Step::Deploy(number, fault) => {
                let (done, was_triggered) = faults::with_fault(fault, || self.deploy(number));
                if !was_triggered {
                    done.unwrap();
                    assert_eq!(fs::read_to_string(at("index")).unwrap(), format!("v{number}\n"));
                }
            }
            Step::PrepareDraft(number, fault) if directory.has_views() => {
                self.repair_store(number);
                let (before, tree) = (fs::read(at("index")).ok(), self.tree(number));
                let _ = faults::with_fault(fault, || {
                    directory.clone().with_manifest(empty_manifest()).prepare_draft(
                        ReleaseId([number; 32]),
                        &tree,
                        self.linking,
                    )
                });
                assert_eq!(fs::read(at("index")).ok(), before);
            }
            Step::Restart(fault)
                if directory.current_release().is_some()
                    && directory.is_link() == (self.linking == LinkMode::Whole) =>
            {
                let _ = faults::with_fault(fault, || directory.ensure_links(self.linking));
            }
            Step::Unadopt(fault) if directory.shows_files() => {
                let _ = faults::with_fault(fault, || {
                    directory.make_plain().and_then(|()| directory.delete_views(&self.tree(1)))
                });
            }
            Step::RemoveGroup(fault) => {
                drop(faults::with_fault(fault, || directory.restore_original(Some(&self.tree(1)))))
            }
            Step::Move(from, to)
                if at(to).symlink_metadata().is_err()
                    && !at(from).is_symlink()
                    && !database::is_database(to.as_ref()) =>
            {
                let _ = fs::rename(at(from), at(to));
            }
            Step::Chmod(path, mode) => {
                drop(fs::set_permissions(at(path), fs::Permissions::from_mode(mode)))
            }
            Step::ChangeKind(linking) => self.linking = linking,
            Step::Persist(path) => {
                match directory.persist.iter().position(|it| it == Path::new(path)) {
                    Some(index) => drop(self.directory.persist.remove(index)),
                    None => self.directory.persist.push(path.into()),
                }
            }
            _ => {}
        }
        self.directory = self.directory.with_layout_on_disk();
        self.written.extend(has_written.then(|| line.trim().to_owned()));
    }

    /// Asserts that every line that a user wrote is in some file below `paths`.
    #[track_caller]
    fn assert_all_in(&self, paths: &[&Path]) {
        let (mut pending, mut found) =
            (Vec::from_iter(paths.iter().map(|it| it.to_path_buf())), BTreeSet::new());
        while let Some(path) = pending.pop() {
            match path.symlink_metadata() {
                Ok(it) if it.is_dir() => {
                    pending.extend(fs::read_dir(path).unwrap().map(|it| it.unwrap().path()))
                }
                Ok(it) if it.is_file() => {
                    found.extend(fs::read_to_string(path).unwrap().lines().map(str::to_owned))
                }
                _ => {}
            }
        }
        let lost = Vec::from_iter(self.written.iter().filter(|it| !found.contains(*it)));
        assert!(lost.is_empty(), "lost: {lost:?}");
    }

    /// Deploys until all earlier views are deleted, and asserts that all data is in the directories
    /// that a backup covers.
    fn finish(mut self) {
        for number in [1, 2, 3, 1, 2] {
            self.apply(&Step::Deploy(number, None));
        }
        let view_count = if self.linking == LinkMode::Stable { 1 } else { VIEWS_KEPT };
        assert_eq!(self.directory.lock().unwrap().list_views().unwrap().len(), view_count);
        self.assert_all_in(&[&self.directory.path, &self.directory.user_data]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, max_shrink_iters: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_byte_that_a_user_has_written_is_lost(linking in prop::sample::select(&LINK_MODES[..]), steps in prop::collection::vec(step(), 1..25)) {
        let mut run = Scenario::new(linking);
        for step in &steps {
            run.apply(step);
            run.assert_all_in(&[&run.root.path().join("www")]);
        }
        run.finish();
    }
}

/// The first deployment moves the uploads into the user data directory, and the database into its
/// own directory.
#[test]
fn data_stays_available_whichever_step_of_its_move_fails() {
    for fault in [Fault::DiskFull, Fault::Kill] {
        for steps in 0.. {
            let run = Scenario::new(LinkMode::Whole);
            let served = || {
                ["public/uploads/cat", ".env", "db.sqlite3"]
                    .map(|path| fs::read_to_string(run.directory.path.join(path)).ok())
            };
            let before = served();
            let (_, was_triggered) = faults::with_fault(Some(fault(steps)), || run.deploy(1));
            assert_eq!(served(), before, "{:?}", fault(steps));
            run.deploy(1).unwrap();
            assert_eq!(served(), before, "{:?}", fault(steps));
            assert!(run.directory.user_data.join("files/db.sqlite3.d/db.sqlite3").is_file());
            run.assert_all_in(&[&run.directory.user_data]);
            if !was_triggered {
                assert!(steps > 20, "the move has only {steps} steps");
                break;
            }
        }
    }
}

#[test]
fn rollback_works_on_a_full_disk() {
    let mut run = Scenario::new(LinkMode::Whole);
    [1, 2].iter().for_each(|number| run.apply(&Step::Deploy(*number, None)));
    let index = run.directory.path.join("index");
    let before = index.metadata().unwrap().mtime();
    faults::with_fault(Some(Fault::DiskFull(0)), || {
        run.directory.publish(ReleaseId([1; 32]), &run.tree(1), LinkMode::Whole)
    })
    .0
    .unwrap();
    assert_eq!(fs::read_to_string(&index).unwrap(), "v1\n");
    assert!(index.metadata().unwrap().mtime() > before);
}
