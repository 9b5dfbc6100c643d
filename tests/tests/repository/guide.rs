//! Checks that a test runs each command in the guide, and that the command prints what the page
//! shows.
//!
//! `./check` runs the tests in parts (the subjects in `tests/subjects`). `tests/guide-owners` says
//! which part must run which command.

use std::collections::BTreeSet;

use baton_tests::guide::{GuideStep, OUTPUT_PREFIX, all_steps};

use crate::files;
use crate::subjects::{read_file, subjects};

struct DocumentedCommand {
    location: String,
    /// Line with the host, such as `web1$ baton status`.
    line: String,
    /// Output that the page shows below the command.
    output: Vec<String>,
    /// Part of `./check` that must run the command.
    part: Option<String>,
}

fn command_in(line: &str) -> Option<&str> {
    let (host, command) = line.split_once("$ ")?;
    (!host.is_empty() && host.chars().all(|it| it.is_ascii_alphanumeric() || it == '-'))
        .then_some(command)
}

fn commands() -> Vec<DocumentedCommand> {
    let (owners, mut found) = (read_file("tests/guide-owners"), Vec::new());
    let rules =
        owners.lines().filter(|it| !it.starts_with('#')).filter_map(|it| it.split_once(' '));
    for (path, page) in files(".md").into_iter().chain(files(".txt")) {
        let Some(name) = path
            .strip_prefix("docs/")
            .filter(|relative| relative.starts_with("guide/") || relative.starts_with("reference/"))
            .or(path.strip_prefix("tests/").filter(|name| name.starts_with("steps/")))
            .or((path == "README.md").then_some(&path))
        else {
            continue;
        };
        let lines = Vec::from_iter(page.lines().map(str::trim));
        for (index, line) in lines.iter().enumerate() {
            let Some(command) = command_in(line) else { continue };
            let subject = format!("{name} {command}");
            let own = rules.clone().filter(|(_, start)| subject.starts_with(start.trim()));
            let output = lines[index + 1..].iter().take_while(|next_line| {
                !next_line.starts_with("```") && command_in(next_line).is_none()
            });
            found.push(DocumentedCommand {
                location: format!("{path}:{}", index + 1),
                line: (*line).to_owned(),
                output: output.map(|it| (*it).to_owned()).collect(),
                part: own.max_by_key(|(_, it)| it.trim().len()).map(|(part, _)| part.to_owned()),
            });
        }
    }
    found
}

/// Removes from a line what differs from run to run: numbers, ids and column widths. Server counts
/// such as "2 of 3" are kept.
fn normalize(line: &str) -> String {
    let mut words = Vec::from_iter(line.split(' ').map(str::to_owned));
    for at in (2..words.len()).filter(|_| !line.contains("request")) {
        let is_few = |word: &str| {
            word.trim_matches(['(', ')', ',', ':']).parse().is_ok_and(|it: u8| it <= 20)
        };
        if words[at - 1] == "of" && is_few(&words[at - 2]) && is_few(&words[at]) {
            for word in [at - 2, at] {
                let letter = |character: char| {
                    character.to_digit(10).map_or(character, |digit| char::from(b'G' + digit as u8))
                };
                words[word] = words[word].chars().map(letter).collect();
            }
        }
    }
    let line = words.join(" ");
    let mut kept = String::new();
    for piece in line.split_inclusive(|it: char| !it.is_ascii_alphanumeric()) {
        let word = piece.trim_end_matches(|it: char| !it.is_ascii_alphanumeric());
        let is_id = word.len() >= 7 && word.chars().all(|it| it.is_ascii_hexdigit());
        kept += &if is_id { piece.replacen(word, "0", 1) } else { piece.to_owned() };
    }
    let mut characters = Vec::from_iter(
        kept.chars().map(|character| if character.is_ascii_digit() { '0' } else { character }),
    );
    characters.dedup_by(|next, last| next == last && ['0', ' '].contains(last));
    String::from_iter(characters).replace("0.0", "0").trim().to_owned()
}

/// Returns whether a printed line matches a line on a page, where `…` stands for any text.
fn matches_output(shown: &str, printed: &str) -> bool {
    let (shown, printed) = (normalize(shown), normalize(printed));
    let pieces = Vec::from_iter(shown.split('…').map(str::trim));
    let [first, between @ .., last] = &pieces[..] else { return shown == printed };
    let rest = printed.strip_prefix(first).and_then(|it| it.strip_suffix(last));
    rest.and_then(|rest| between.iter().try_fold(rest, |rest, it| Some(rest.split_once(it)?.1)))
        .is_some()
}

/// Returns an error message unless the record has a run of the command with the documented output.
fn find_mismatch(shown: &DocumentedCommand, record: &[&str]) -> Option<String> {
    let runs = record.iter().enumerate().filter(|(_, it)| **it == shown.line);
    let missing = runs.map(|(index, _)| {
        let printed = Vec::from_iter(
            record[index + 1..].iter().map_while(|it| it.strip_prefix(OUTPUT_PREFIX)),
        );
        let is_missing = |line: &&String| {
            !["", "…"].contains(&line.as_str())
                && !printed.iter().any(|it| matches_output(line, it))
        };
        (Vec::from_iter(shown.output.iter().filter(is_missing)), printed)
    });
    match missing.min_by_key(|(lines, _)| lines.len()) {
        None => Some("no test runs it".to_owned()),
        Some((lines, _)) if lines.is_empty() => None,
        Some((lines, printed)) => {
            Some(format!("the page shows {lines:#?}, and the command has printed {printed:#?}"))
        }
    }
}

#[test]
fn shown_output_may_differ_only_in_numbers_ids_spacing_and_omissions() {
    assert!(matches_output("web1  runs 1f2e3d4c  since 2.5s", "web1 runs abcdef01 since 12s"));
    assert!(matches_output("done: … on v1 …", "done: 2 of 2 on v1 after 3 s"));
    assert!(
        !matches_output("done: 2 of 2 on v1", "done: 1 of 2 on v1")
            && !matches_output("web2 (1 of 5)", "web2 (1 of 3)")
    );
    assert!(matches_output("failed requests: 0 of 12", "failed requests: 1 of 19"));
    assert!(!matches_output("done: 2 of 2", "done: 2 of 2 on v1"));
    assert!(!matches_output("… baton group remove …", "next: baton server remove web2"));
}

#[test]
fn each_command_of_the_guide_belongs_to_a_part() {
    let parts = BTreeSet::from_iter(subjects().into_iter().map(|subject| subject.name));
    for DocumentedCommand { location: place, line, part, .. } in commands() {
        assert!(
            part.is_some_and(|it| parts.contains(&it)),
            "{place}: {line}: name its subject in tests/guide-owners"
        );
    }
}

#[test]
fn each_file_in_the_reference_appears_in_the_test_steps() {
    let steps = files(".txt").into_iter().filter(|(path, _)| path.starts_with("tests/steps/"));
    let steps = String::from_iter(steps.map(|(_, text)| text));
    for (path, page) in files(".md").iter().filter(|(path, _)| path.starts_with("docs/reference/"))
    {
        for step in all_steps(page) {
            if let GuideStep::Write { text, .. } = step {
                assert!(steps.contains(text), "{path}: tests/steps lacks this block:\n{text}");
            }
        }
    }
}

#[test]
#[ignore = "./check runs it after the other tests of a part"]
fn a_test_has_run_each_command_of_the_guide() {
    let variable = |name| std::env::var(name).expect("./check names the part and its record");
    let (chosen, record) =
        (variable("BATON_SUBJECTS"), std::fs::read_to_string(variable("BATON_FOLLOWED")).unwrap());
    let record = Vec::from_iter(record.lines());
    let own = commands().into_iter().filter(|documented| {
        chosen.split(' ').any(|name| documented.part.as_deref() == Some(name))
    });
    let faults = Vec::from_iter(own.filter_map(|documented| {
        Some(format!(
            "{}: {}: {}",
            documented.location,
            documented.line,
            find_mismatch(&documented, &record)?
        ))
    }));
    assert!(
        faults.is_empty(),
        "see \"Commands of the guide\" in docs/testing.md:\n{}",
        faults.join("\n")
    );
}
