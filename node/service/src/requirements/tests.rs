//! Tests for detecting the requirements of a release and checking them against this server.

use std::fs;

use baton_spec::service::parse;

use super::detection::{before_build, for_build, for_release};
use super::missing::{RequirementsReport, installed_packages, package_of};
use baton_api::requirements::Necessity;

const READY: &str = "[ready]\ntcp = 80\n";

#[tokio::test]
async fn missing_executables_and_libraries_share_one_message() {
    let tree = tempfile::tempdir().unwrap();
    let mut program = fs::read("/bin/sh").unwrap();
    let at = program.windows(9).position(|it| it == b"libc.so.6").unwrap();
    program[at..at + 9].copy_from_slice(b"libq.so.7");
    fs::write(tree.path().join("server"), program).unwrap();
    fs::write(tree.path().join("mail"), "#!/usr/bin/env no-such-shell\n").unwrap();
    let text = format!(
        "[run]\ncommand = ['./server']\n[[task]]\nname = 'a'\ncommand = ['no-such-tool']\n[[worker]]\nname = 'b'\ncommand = ['mail']\n{READY}"
    );
    let missing = RequirementsReport::check(
        "it",
        &for_release(&parse(&text).unwrap().spec.unwrap(), tree.path()),
    )
    .await;
    let certain = missing.missing_message.unwrap();
    assert!(
        certain.starts_with("it needs no-such-tool, libq.so.7.")
            && certain.ends_with(" libq7 no-such-tool"),
        "{certain}"
    );
    assert!(
        missing.warnings.concat().starts_with("it may need no-such-shell"),
        "{:?}",
        missing.warnings
    );
}

#[test]
fn requirements_before_build_omit_what_the_build_can_produce() {
    let text = format!(
        "[runtime]\nnode = '22'\n[build]\ncommand = ['sh', '-c', 'composer install && npm ci && cargo build']\n[run]\ncommand = ['node']\n\
         [[task]]\nname = 'a'\ncommand = ['php']\n[[task]]\nname = 'b'\ncommand = ['built']\n{READY}"
    );
    let file = parse(&text).unwrap();
    assert_eq!(before_build(&file).programs, [("php".to_owned(), Necessity::Certain)].into());
    let of_build = for_build(&file, file.build.as_ref().unwrap()).programs;
    assert_eq!(
        of_build,
        [("composer".to_owned(), Necessity::Certain), ("cargo".to_owned(), Necessity::Likely)]
            .into()
    );
}

#[test]
fn package_matches_by_name_or_by_provides() {
    let list = "Package: libssl3t64\nStatus: install ok installed\nProvides: libssl3 (= 3), x\n\nPackage: gone\nStatus: deinstall ok config-files\n";
    assert_eq!(installed_packages(list), ["libssl3t64", "libssl3", "x"].into());
    assert_eq!(["libpq.so.5", "libsqlite3.so.0"].map(package_of), ["libpq5", "libsqlite3-0"]);
}
