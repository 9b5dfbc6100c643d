use std::fs;

use baton_spec::service::parse;

use super::demands::{before_build, of_build, of_release};
use super::lacks::{Lacks, installed, package_of};
use baton_api::needs::Need;

const READY: &str = "[ready]\ntcp = 80\n";

#[tokio::test]
async fn one_message_has_the_programs_and_libraries_that_a_server_lacks() {
    let tree = tempfile::tempdir().unwrap();
    let mut program = fs::read("/bin/sh").unwrap();
    let at = program.windows(9).position(|it| it == b"libc.so.6").unwrap();
    program[at..at + 9].copy_from_slice(b"libq.so.7");
    fs::write(tree.path().join("server"), program).unwrap();
    fs::write(tree.path().join("mail"), "#!/usr/bin/env no-such-shell\n").unwrap();
    let text = format!(
        "[run]\ncommand = ['./server']\n[[task]]\nname = 'a'\ncommand = ['no-such-tool']\n[[worker]]\nname = 'b'\ncommand = ['mail']\n{READY}"
    );
    let lacks =
        Lacks::here("it", &of_release(&parse(&text).unwrap().spec.unwrap(), tree.path())).await;
    let certain = lacks.certain.unwrap();
    assert!(
        certain.starts_with("it needs no-such-tool, libq.so.7.")
            && certain.ends_with(" libq7 no-such-tool"),
        "{certain}"
    );
    assert!(lacks.doubts.concat().starts_with("it may need no-such-shell"), "{:?}", lacks.doubts);
}

#[test]
fn before_a_build_only_what_it_cannot_make_is_asked_for() {
    let text = format!(
        "[runtime]\nnode = '22'\n[build]\ncommand = ['sh', '-c', 'composer install && npm ci && cargo build']\n[run]\ncommand = ['node']\n\
         [[task]]\nname = 'a'\ncommand = ['php']\n[[task]]\nname = 'b'\ncommand = ['built']\n{READY}"
    );
    let file = parse(&text).unwrap();
    assert_eq!(before_build(&file).programs, [("php".to_owned(), Need::Certain)].into());
    let of_build = of_build(&file, file.build.as_ref().unwrap()).programs;
    assert_eq!(
        of_build,
        [("composer".to_owned(), Need::Certain), ("cargo".to_owned(), Need::Likely)].into()
    );
}

#[test]
fn a_package_counts_by_its_own_name_or_one_that_it_provides() {
    let list = "Package: libssl3t64\nStatus: install ok installed\nProvides: libssl3 (= 3), x\n\nPackage: gone\nStatus: deinstall ok config-files\n";
    assert_eq!(installed(list), ["libssl3t64", "libssl3", "x"].into());
    assert_eq!(["libpq.so.5", "libsqlite3.so.0"].map(package_of), ["libpq5", "libsqlite3-0"]);
}
