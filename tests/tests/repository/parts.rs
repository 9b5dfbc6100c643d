//! The parts of `./check`: each test is in exactly one, and each command of the guide has one that runs it.

use std::collections::BTreeSet;

use crate::files;

/// Profiles that are no parts.
const TIERS: [&str; 4] = ["default", "quick", "check", "full"];

const PROGRAMS: [&str; 4] = ["tests/tests/", "tests/broken/tests/", "node/tests/", "netsim/tests/"];

fn text(path: &str) -> String {
    std::fs::read_to_string(format!("{}/{path}", crate::ROOT)).unwrap()
}

/// Returns each part with the lines of its filter.
fn parts() -> Vec<(String, Vec<String>)> {
    let part = |section: &str| {
        let (name, rest) = section.split_once("]\n")?;
        let lines = rest
            .split("\"\"\"")
            .nth(1)?
            .lines()
            .map(|it| it.trim_start_matches([' ', '+']).to_owned());
        (!TIERS.contains(&name))
            .then(|| (name.to_owned(), lines.filter(|it| !it.is_empty()).collect()))
    };
    text(".config/nextest.toml").split("\n[profile.").skip(1).filter_map(part).collect()
}

fn matches(line: &str, (program, test): &(String, String)) -> bool {
    if line == "kind(lib) + kind(bin)" {
        return false;
    }
    let (binary, rest) =
        line.strip_prefix("binary(").and_then(|it| it.split_once(')')).expect(line);
    let beginnings =
        || rest.strip_prefix(" & test(/^(").and_then(|it| it.strip_suffix(")/)")).expect(line);
    binary == program && (rest.is_empty() || beginnings().split('|').any(|it| test.starts_with(it)))
}

/// Returns the program and the name of each test that is no unit test.
fn tests() -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (path, source) in files(".rs") {
        let Some(path) = PROGRAMS.iter().find_map(|it| path.strip_prefix(it)) else { continue };
        let mut modules =
            path.trim_end_matches(".rs").split('/').filter(|it| !["mod", "main"].contains(it));
        let program = modules.next().unwrap();
        let module: String = modules.map(|it| format!("{it}::")).collect();
        for rest in source.replace("\n#[tokio::test", "\n#[test").split("\n#[test").skip(1) {
            let name = rest.split_once("fn ").unwrap().1.split('(').next().unwrap();
            found.push((program.to_owned(), format!("{module}{name}")));
        }
    }
    found
}

#[test]
fn each_test_is_in_exactly_one_part() {
    let (parts, tests) = (parts(), tests());
    assert!(tests.len() > 200, "{tests:?}");
    for test in &tests {
        let own = parts.iter().filter(|(_, lines)| lines.iter().any(|line| matches(line, test)));
        let own = Vec::from_iter(own.map(|(name, _)| name));
        assert_eq!(own.len(), 1, "{test:?} is in the parts {own:?}: see .config/nextest.toml");
    }
    let with_units = parts.iter().flat_map(|(_, lines)| lines).filter(|it| it.starts_with("kind("));
    assert_eq!(with_units.count(), 1);
}

#[test]
fn the_script_and_the_manual_name_each_part() {
    let (script, manual) = (text("check"), text("docs/testing.md"));
    for (name, _) in parts() {
        assert!(
            script.contains(&format!("\n{name} ")) && manual.contains(&format!("\n| `{name}` |")),
            "{name}"
        );
    }
}

/// Returns each command of the guide: its place, its line, and the part that must run it.
fn commands() -> Vec<(String, String, Option<String>)> {
    let (owners, mut found) = (text("tests/guide-owners"), Vec::new());
    let is_host = |word: &str| {
        !word.is_empty() && word.chars().all(|it| it.is_ascii_alphanumeric() || it == '-')
    };
    for (path, page) in files(".md") {
        let Some(name) = path.strip_prefix("docs/guide/") else { continue };
        for (index, line) in page.lines().map(str::trim).enumerate() {
            let Some((_, command)) = line.split_once("$ ").filter(|(host, _)| is_host(host)) else {
                continue;
            };
            let subject = format!("{name} {command}");
            let rules = owners
                .lines()
                .filter(|it| !it.starts_with('#'))
                .filter_map(|it| it.split_once(' '));
            let rule = rules
                .filter(|(_, start)| subject.starts_with(start.trim()))
                .max_by_key(|(_, it)| it.trim().len());
            found.push((
                format!("{path}:{}", index + 1),
                line.to_owned(),
                rule.map(|(part, _)| part.to_owned()),
            ));
        }
    }
    found
}

#[test]
fn each_command_of_the_guide_belongs_to_a_part() {
    let parts = BTreeSet::from_iter(parts().into_iter().map(|(name, _)| name));
    for (place, line, part) in commands() {
        assert!(
            part.is_some_and(|it| parts.contains(&it)),
            "{place}: {line}: name its part in tests/guide-owners"
        );
    }
}

#[test]
#[ignore = "./check runs it after the other tests of a part"]
fn a_test_has_run_each_command_of_the_guide() {
    let variable = |name| std::env::var(name).expect("./check names the part and its record");
    let (part, followed) =
        (variable("BATON_PART"), std::fs::read_to_string(variable("BATON_FOLLOWED")).unwrap());
    let own = commands().into_iter().filter(|(.., owner)| owner.as_ref() == Some(&part));
    let missed = own.filter(|(_, line, _)| !followed.lines().any(|it| it == line));
    let faults = Vec::from_iter(missed.map(|(place, line, _)| format!("{place}: {line}")));
    let advice = "see \"Commands of the guide\" in docs/testing.md";
    assert!(
        faults.is_empty(),
        "no test of {part} runs these commands; {advice}:\n{}",
        faults.join("\n")
    );
}
