//! A subject is a named set of tests that `./check` can run, as defined in `tests/subjects`. Each
//! test must belong to exactly one, and the release workflow must wait for all of their CI shards.

use std::collections::BTreeSet;

use crate::files;

const TEST_DIRS: [&str; 4] =
    ["tests/tests/", "tests/broken/tests/", "node/tests/", "netsim/tests/"];

pub fn read_file(path: &str) -> String {
    std::fs::read_to_string(format!("{}/{path}", crate::ROOT)).unwrap()
}

/// Line of `tests/subjects`.
pub struct TestSubject {
    pub name: String,
    shard: u8,
    /// Pairs of a test binary and a prefix of test names.
    tests: Vec<(String, String)>,
}

pub fn subjects() -> Vec<TestSubject> {
    let subject = |line: &str| {
        let mut words = line.split_whitespace();
        let (name, shard) =
            (words.next().unwrap().to_owned(), words.next().unwrap().parse().unwrap());
        let tests = words.flat_map(|word| {
            let (binary, prefixes) = word.split_once('/').expect(word);
            prefixes.split('|').map(|prefix| (binary.to_owned(), prefix.to_owned()))
        });
        TestSubject { name, shard, tests: tests.collect() }
    };
    read_file("tests/subjects")
        .lines()
        .filter(|line| line.starts_with(char::is_alphabetic))
        .map(subject)
        .collect()
}

/// Returns the test binary and the name of each integration test.
fn tests() -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (path, source) in files(".rs") {
        let Some(path) = TEST_DIRS.iter().find_map(|it| path.strip_prefix(it)) else { continue };
        let mut modules =
            path.trim_end_matches(".rs").split('/').filter(|it| !["mod", "main"].contains(it));
        let binary = modules.next().unwrap();
        let module: String = modules.map(|it| format!("{it}::")).collect();
        for rest in source.replace("\n#[tokio::test", "\n#[test").split("\n#[test").skip(1) {
            let name = rest.split_once("fn ").unwrap().1.split('(').next().unwrap();
            found.push((binary.to_owned(), format!("{module}{name}")));
        }
    }
    found
}

#[test]
fn each_test_has_exactly_one_subject() {
    let (subjects, mut tests) = (subjects(), tests());
    assert!(tests.len() > 200, "{tests:?}");
    tests.push(("unit".to_owned(), String::new()));
    for (binary, test) in &tests {
        let has_it = |subject: &&TestSubject| {
            subject.tests.iter().any(|(named, prefix)| named == binary && test.starts_with(prefix))
        };
        let matching = Vec::from_iter(subjects.iter().filter(has_it).map(|subject| &subject.name));
        assert_eq!(
            matching.len(),
            1,
            "{binary}/{test} has the subjects {matching:?}: see tests/subjects"
        );
    }
}

#[test]
fn the_manual_names_each_subject_with_its_shard() {
    let manual = read_file("docs/testing.md");
    for TestSubject { name, shard, .. } in subjects() {
        assert!(manual.contains(&format!("\n| `{name}` | {shard} |")), "{name}");
    }
}

#[test]
fn a_release_waits_for_each_shard() {
    let shards =
        Vec::from_iter(BTreeSet::from_iter(subjects().iter().map(|subject| subject.shard)));
    let workflow = read_file(".github/workflows/release.yml");
    assert!(
        workflow.contains(&format!("shard: {shards:?}\n"))
            && workflow.contains("needs: [test, test-macos, shards]")
    );
}
