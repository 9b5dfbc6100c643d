//! What a first build gets in place of the service's variables and data, and what `baton deploy` says of
//! the database.

use baton_tests::lab::laptop::LAPTOP;

use crate::documents::start;
use crate::groups::run_on_laptop;
use crate::laptop::assert_contains_all;

/// A build that needs two variables, a directory for its data, and a file that git ignores.
const RELEASE: &str = r#"
service = "shop"
exclude = ["/settings.json"]
include = ["settings.json"]
[build]
command = ["sh", "build.sh"]
placeholders = ["AUTH_SECRET", "DATABASE_URL=file:/tmp/"]
[run]
command = ["node", "-r", "./settings.json", "shop.js", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

#[test]
fn build_gets_placeholders_and_the_group_is_compared_with_its_database() {
    let Some(lab) = start(&["web1", "web2"]) else { return };
    let build = "set -eu; test -d uploads; test -f settings.json; : $AUTH_SECRET $DATABASE_URL\n";
    lab[LAPTOP].put_in_project("baton.toml", RELEASE);
    lab[LAPTOP].put_in_project(".gitignore", "settings.json\n");
    lab[LAPTOP].put_in_project("settings.json", "{}");
    lab[LAPTOP].put_in_project("build.sh", &format!("{build}echo $AUTH_SECRET >bundle.js"));
    run_on_laptop(
        &lab,
        "baton group create web --servers web1,web2 --port 8000 --persist uploads --separate-files --yes",
        0,
    );
    run_on_laptop(
        &lab,
        "baton group set web --min-healthy 1s && printf file:hush.db | baton env set DATABASE_URL -g web",
        0,
    );

    let output = run_on_laptop(&lab, "baton deploy", 2);
    assert_contains_all(&output, &["the placeholder for AUTH_SECRET into bundle.js"]);
    assert!(!output.contains("hush"), "{output}");

    lab[LAPTOP].put_in_project("build.sh", build);
    let output = run_on_laptop(&lab, "baton deploy", 2);
    assert_contains_all(&output, &["DATABASE_URL names a SQLite file, and it is not in persist"]);
    assert!(!output.contains("hush"), "{output}");
    lab[LAPTOP].put_in_project("baton.toml", &format!("migrations = false{RELEASE}"));
    let output = run_on_laptop(
        &lab,
        "printf postgres://db/hush | baton env set DATABASE_URL -g web && baton deploy",
        0,
    );
    assert!(!output.contains("SQLite") && !output.contains("no task"), "{output}");
}
