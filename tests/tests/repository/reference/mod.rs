//! Generates pages of `docs/reference/` from the code, and checks that the committed pages are up
//! to date. `BATON_WRITE_REFERENCE=1 ./check quick reference::` rewrites them.

mod commands;
mod keys;
mod limits;

use std::process::Command;

use baton_node::monitor::metrics;
use baton_tests::binaries::{baton, run};

use crate::ROOT;

const NOTE: &str = "<!-- Made from the code by tests/tests/repository/reference/. Do not edit. -->";

fn assert_current(name: &str, text: &str) {
    let path = format!("{ROOT}/docs/reference/{name}");
    if std::env::var_os("BATON_WRITE_REFERENCE").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    let is_current = std::fs::read_to_string(&path).is_ok_and(|existing| existing == text);
    assert!(is_current, "{name} is out of date: BATON_WRITE_REFERENCE=1 ./check quick reference::");
}

fn assert_page_current(name: &str, title: &str, text: &str) {
    assert_current(name, &format!("{NOTE}\n# {title}\n\n{}\n", text.trim_end()));
}

fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows =
        [head.map(str::to_owned), [(); N].map(|()| "---".to_owned())].into_iter().chain(rows);
    rows.map(|row| format!("| {} |\n", row.map(|cell| cell.replace('|', "\\|")).join(" | ")))
        .collect()
}

fn source(path: &str) -> String {
    std::fs::read_to_string(format!("{ROOT}/{path}")).unwrap()
}

#[test]
fn the_first_help_fits_on_one_screen_and_lists_commands_that_exist() {
    let help = run(Command::new(baton()).arg("--help")).assert_code(0).stdout;
    assert!(help.lines().count() < 24 && help.lines().all(|it| it.len() <= 80), "{help}");
    assert!(help.contains("\n  deploy ") && help.contains("baton help --all"), "{help}");
    for name in help.lines().filter_map(|it| it.strip_prefix("  ")?.split(' ').next()) {
        run(Command::new(baton()).args([name, "--help"])).assert_code(0);
    }
}

#[test]
fn the_page_of_exit_codes_is_current() {
    let code = source("node/api/src/exit.rs");
    let variants = code.split_once("pub enum Exit {").unwrap().1.split_once("\n}").unwrap().0;
    let rows = variants.split("/// ").skip(1).map(|variant| {
        let (meaning, definition) = variant.split_once('\n').unwrap();
        [definition.split(['=', ',']).nth(1).unwrap().trim().to_owned(), meaning.to_owned()]
    });
    let own = "`baton run` ends with the code of its command, and so does `baton guard` if its command fails. `baton demo --help` has the codes of the demo.";
    assert_page_current(
        "exit-codes.md",
        "Exit codes",
        &format!("{}\n{own}", table(["code", "meaning"], rows)),
    );
}

#[test]
fn the_page_of_metrics_is_current() {
    let rows = metrics::describe().unwrap().into_iter().map(|metric| {
        [
            format!("`baton_{}`", metric.name),
            metric.kind.to_owned(),
            metric.labels.join(", "),
            metric.help,
        ]
    });
    let head = "Each daemon serves these at `/metrics`: see [monitoring](monitoring.md). All have the label `mesh`. A value that a server does not know is left out.";
    assert_page_current(
        "metrics.md",
        "Metrics",
        &format!("{head}\n\n{}", table(["name", "type", "labels", "meaning"], rows)),
    );
}
