//! Tests for parsing and linting env files, and for the `sed` scripts that strip `export`.

use std::process::Command;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::systemd::unit_file;

fn values(text: &str) -> Vec<(&str, String)> {
    parse_entries(text).into_iter().filter_map(|it| Some((it.name, it.value?.text))).collect()
}

fn sed(arguments: [&str; 2], bytes: &[u8]) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    let output =
        Command::new("/bin/sed").env_clear().args(arguments).arg(file.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn problems(bytes: &[u8], consumer: EnvFileConsumer) -> Vec<(VariablesSeverity, String)> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    let source = EnvFile { path: file.path(), title: "shop.env", consumer, strips_exports: false };
    source.problems().into_iter().map(|it| (it.gravity, it.text)).collect()
}

#[test]
fn misread_lines_are_reported_without_their_values() {
    for (line, consumer, gravity, message) in [
        (
            &b"export KEY=s3cret"[..],
            EnvFileConsumer::Systemd,
            VariablesSeverity::Unclear,
            "begins with `export`",
        ),
        (b"KEY=s3\\cret", EnvFileConsumer::Systemd, VariablesSeverity::Unclear, "has a backslash"),
        (
            b"KEY=s3cret # note",
            EnvFileConsumer::Systemd,
            VariablesSeverity::Unclear,
            "has a comment",
        ),
        (
            b"KEY=\"s3cret\" # note",
            EnvFileConsumer::Systemd,
            VariablesSeverity::Unclear,
            "has a comment",
        ),
        (
            b"KEY=s3cret\\",
            EnvFileConsumer::Systemd,
            VariablesSeverity::Unclear,
            "ends with a backslash",
        ),
        (
            b"KEY='s3cret",
            EnvFileConsumer::Systemd,
            VariablesSeverity::Unclear,
            "has a quote that never ends",
        ),
        (
            b"KEY=\"s3cret\nB=\"2\"",
            EnvFileConsumer::Systemd,
            VariablesSeverity::Unclear,
            "has text after",
        ),
        (b"KEY=\"s3\\ncret\"", EnvFileConsumer::Systemd, VariablesSeverity::Unclear, "has \\n"),
        (
            b"KEY=\"${A}/s3cret\"",
            EnvFileConsumer::Systemd,
            VariablesSeverity::Unclear,
            "refers to a variable",
        ),
        (
            b"KEY=s3cr\xe9t",
            EnvFileConsumer::Systemd,
            VariablesSeverity::Fatal,
            "is not in UTF-8, so",
        ),
        (
            b"KEY=s3cr\xe9t",
            EnvFileConsumer::Docker,
            VariablesSeverity::Fatal,
            "is not in UTF-8, so",
        ),
        (b"KEY = s3cret", EnvFileConsumer::Docker, VariablesSeverity::Fatal, "has a space"),
        (b"KEY=\"s3cret\"", EnvFileConsumer::Docker, VariablesSeverity::Unclear, "is in quotes"),
        (b"KEY=s3cret ", EnvFileConsumer::Podman, VariablesSeverity::Unclear, "has spaces"),
    ] {
        let found = problems(&[b"# Gr\xf6\xdfe\r\n\n", line, b"\nLAST=1\n"].concat(), consumer);
        let [(of, text)] = &found[..] else { panic!("{message}: {found:?}") };
        assert!(text.starts_with(&format!("shop.env, line 3 (KEY) {message}")), "{text}");
        assert!(*of == gravity && !text.contains("s3"), "{found:?}");
    }
    let dropped = problems(b"spring.profiles.active=prod\n", EnvFileConsumer::Systemd);
    assert!(
        matches!(&dropped[..], [(VariablesSeverity::Lost, text)] if text.contains("(spring.profiles.active) is dropped"))
    );
}

#[test]
fn ordinary_lines_have_no_problem() {
    let text = "# a\n\nA=1\r\n B = two words \nC=\"x # y\"\nD='p\\s$s'\nE=\nF=#fff\nG=\"a\nexport H=b\"\nI=it's\nJ=\"\\$K\"\n";
    assert_eq!(problems(text.as_bytes(), EnvFileConsumer::Systemd), []);
    assert_eq!(problems(b"a.b-c=p\\s$s\r\n# \xe4\nB=\n", EnvFileConsumer::Docker), []);
}

#[test]
fn unquoted_key_is_never_shown_and_problems_are_capped() {
    let key = format!("KEY=-----BEGIN-----\n9s3cretBase64==\n{}", "s3cret\n".repeat(100));
    for consumer in [EnvFileConsumer::Systemd, EnvFileConsumer::Docker] {
        let found = problems(key.as_bytes(), consumer);
        assert!(
            found.len() == LISTED_MAX + 1 && !format!("{found:?}").contains("s3cret"),
            "{found:?}"
        );
    }
}

#[test]
fn an_engine_gets_the_lines_without_their_prefixes() {
    let saved = b"\xef\xbb\xbfexport A=1\n # Gr\xf6\xdfe\n\texport  B=\"export x\"\nexported=3\n";
    assert_eq!(sed(SED_FOR_ENGINES, saved), "A=1\nB=\"export x\"\nexported=3\n");
}

proptest! {
    #[test]
    fn each_spelling_gives_the_same_variables(
        variables in vec(("[A-Z_][A-Z0-9_]{0,5}", "([a-zä #$\\\\\"'=\n]|\nexport B=){0,8}", 0..3_usize), 1..5),
        mark in select(vec!["", "\u{feff}"]),
        before in select(vec!["", "export ", " export\t "]),
        equals in select(vec!["=", " = "]),
        end in select(vec!["\n", "\r\n", " \n\n", "\n# it's=\"odd\n"]),
    ) {
        let mut text = mark.to_owned();
        for (name, value, style) in &variables {
            let printed = unit_file::render_env_file([("A", value.as_str())].into_iter());
            let written = match style {
                0 if !value.contains('\'') => format!("'{value}'"),
                1 if !value.contains('\n') => value.chars().flat_map(|it| ['\\', it]).collect(),
                _ => printed["A=".len()..].trim_end().to_owned(),
            };
            text += &format!("{before}{name}{equals}{written}{end}");
        }
        let expected = Vec::from_iter(variables.iter().map(|(name, value, _)| (name.as_str(), value.clone())));
        prop_assert_eq!(&values(&text), &expected);
        let stripped = sed(SED_FOR_SYSTEMD, text.as_bytes());
        prop_assert_eq!(&values(&stripped), &expected, "{:?}", &stripped);
        prop_assert!(parse_entries(&stripped).iter().all(|it| !it.has_prefix), "{:?}", &stripped);
    }
}
