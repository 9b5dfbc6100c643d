//! `.config/nextest.toml` assigns tests to tiers by name. These checks keep a renamed test from
//! silently dropping out of its tier.

use crate::files;

const NEXTEST_CONFIG: &str = include_str!("../../../.config/nextest.toml");

const TEST_DIRS: [&str; 5] = [
    "protocol/guard/src/requests/tests/",
    "tests/tests/",
    "tests/broken/tests/",
    "node/tests/",
    "netsim/tests/",
];

#[test]
fn each_test_that_the_settings_name_exists() {
    let mut sources = files(".rs");
    sources.retain(|(path, _)| TEST_DIRS.iter().any(|directory| path.starts_with(directory)));
    let exists = |name: &&str| {
        let (function, module) = (name.to_owned(), name.trim_end_matches("::").replace("::", "/"));
        let ends = [format!("/{module}.rs"), format!("/{module}/mod.rs")];
        sources.iter().any(|(path, text)| match name.ends_with("::") {
            true => ends.iter().any(|end| path.ends_with(end)),
            false => text.lines().any(|line| line.starts_with("fn ") && line.contains(function)),
        })
    };
    let matchers = NEXTEST_CONFIG.split("test(").skip(1).filter_map(|rest| rest.split(')').next());
    let names: Vec<_> = matchers.filter(|it| !it.starts_with('/')).collect();
    assert!(!names.is_empty());
    assert_eq!(names.into_iter().filter(|name| !exists(name)).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn each_readme_promise_has_a_test_in_the_check_profile() {
    let section = |page: &'static str, title: &str| {
        page.split_once(&format!("\n## {title}\n")).unwrap().1.split("\n## ").next().unwrap()
    };
    let table = section(include_str!("../../../docs/testing.md"), "The promises of the README");
    let rows = Vec::from_iter(
        table.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | `")),
    );
    for title in ["How it works", "What it deploys"] {
        for bullet in section(include_str!("../../../README.md"), title)
            .lines()
            .filter_map(|line| line.strip_prefix("- "))
        {
            assert!(
                rows.iter()
                    .any(|(promise, _)| bullet.trim_start_matches(['*', '[']).starts_with(promise)),
                "docs/testing.md names no test for: {bullet}"
            );
        }
    }
    let tier = NEXTEST_CONFIG.split_once("[profile.check]").unwrap().1.split("\n[").next().unwrap();
    for test in rows.iter().flat_map(|(_, tests)| tests.split('`').step_by(2)) {
        assert!(tier.contains(&format!("test({test}")), "./check does not run {test}");
    }
}
