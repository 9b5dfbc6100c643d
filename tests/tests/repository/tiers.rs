//! `.config/nextest.toml` chooses tests by their names, so a test that is renamed could leave its tier unnoticed.

use crate::files;

const SETTINGS: &str = include_str!("../../../.config/nextest.toml");

const PROGRAMS: [&str; 5] = [
    "protocol/src/coordinator/errors/tests/",
    "tests/tests/",
    "tests/broken/tests/",
    "node/tests/",
    "netsim/tests/",
];

#[test]
fn each_test_that_the_settings_name_exists() {
    let mut sources = files(".rs");
    sources.retain(|(path, _)| PROGRAMS.iter().any(|directory| path.starts_with(directory)));
    let exists = |name: &&str| {
        let (function, module) = (name.to_owned(), name.trim_end_matches("::"));
        let ends = [format!("/{module}.rs"), format!("/{module}/mod.rs")];
        sources.iter().any(|(path, text)| match name.ends_with("::") {
            true => ends.iter().any(|end| path.ends_with(end)),
            false => text.lines().any(|line| line.starts_with("fn ") && line.contains(function)),
        })
    };
    let matchers = SETTINGS.split("test(").skip(1).filter_map(|rest| rest.split(')').next());
    let names: Vec<_> = matchers.filter(|it| !it.starts_with('/')).collect();
    assert!(!names.is_empty());
    assert_eq!(names.into_iter().filter(|name| !exists(name)).collect::<Vec<_>>(), [""; 0]);
}
