//! Ordinary mistakes in a first deployment. Each must end the command with its cause in the last lines.

use std::time::Instant;

use baton_tests::lab::laptop::LAPTOP;

use crate::documents::start;
use crate::groups::run_on_laptop;

const PRELUDE: &str = r#"
const fs = require("fs"), port = process.argv[2];
const serve = (handle, at = port) => require("http").createServer((request, answer) => {
  try { answer.end(handle(request.url, answer)); } catch (error) { console.error(error); answer.writeHead(500).end(); }
}).listen(at);
const query = () => { throw new Error('relation "users" does not exist'); };
"#;

const CRASH: &str = "does not stay up";
const DEADLINE: &str = "within ready.deadline";
const SHORT: &str = "deadline = '8s'";

/// The service, further keys of `[ready]`, how the command ends, and the cause.
const MISTAKES: [(&str, &str, &str, &str); 10] = [
    ("if (!process.env.KEY) throw new Error('KEY is not set')", "", CRASH, "KEY is not set"),
    ("require('express')", "", CRASH, "Cannot find module 'express'"),
    ("serve(() => {", "", CRASH, "SyntaxError"),
    ("fs.writeFileSync('shop.db', ''); serve(() => 'ok')", "", CRASH, "a release is read-only"),
    ("serve(() => 'ok', 80)", "", CRASH, "permission denied"),
    ("serve(query)", "", "fails its health check", "relation \"users\" does not exist"),
    (
        "serve(path => path == '/up' ? 'ok' : query())",
        "",
        "its front page fails",
        "relation \"users\"",
    ),
    ("serve(() => 'ok', 3000)", SHORT, DEADLINE, "listens at port 3000 instead"),
    ("serve((_, answer) => void answer.writeHead(404))", SHORT, DEADLINE, "status 404"),
    ("setInterval(() => {}, 1000)", SHORT, DEADLINE, "connection refused"),
];

#[test]
fn each_ordinary_mistake_ends_with_its_cause() {
    let Some(lab) = start(&["web1"]) else { return };
    let laptop = &lab[LAPTOP];
    run_on_laptop(
        &lab,
        "baton group create web --port 8000 && baton group set web --min-healthy 1s",
        0,
    );
    let deploy = |service: &str, ready: &str, options: &str, code: i32| {
        laptop.put_in_project("shop.js", &format!("{PRELUDE}{service}"));
        laptop.put_in_project(
            "baton.toml",
            &format!("service = 'shop'\n[run]\ncommand = ['node', 'shop.js', '${{port}}']\n[ready]\nhttp = 'http://127.0.0.1:${{port}}/up'\n{ready}"),
        );
        run_on_laptop(&lab, &format!("baton deploy -g web {options}"), code)
    };
    assert!(deploy("", "", "", 2).contains("web has no server"));
    assert!(run_on_laptop(&lab, "baton plan -g web", 2).contains("web has no server"));
    run_on_laptop(&lab, "baton server add web1 -g web --yes", 0);

    for (service, ready, symptom, cause) in MISTAKES {
        let started = Instant::now();
        let output = deploy(service, ready, "", 4);
        let lines = Vec::from_iter(output.lines().filter(|it| !it.contains("does not serve yet")));
        let ending = lines[lines.len().saturating_sub(5)..].join("\n");
        println!("{service}, after {:.0?}:\n{output}\n", started.elapsed());
        assert!(ending.contains(symptom) && ending.matches(cause).count() == 1, "{output}");
    }

    // An explicit deadline outlasts the errors, even if it equals the default.
    let slow = "const start = Date.now(); serve(() => Date.now() < start + 15000 ? query() : 'ok')";
    deploy(slow, "deadline = '60s'", "", 0);
}

#[test]
fn advice_for_a_read_only_path_works() {
    let Some(lab) = start(&["web1"]) else { return };
    lab[LAPTOP].put_in_project(
        "shop.js",
        &format!("{PRELUDE}fs.writeFileSync('.data/a', ''); serve(() => 'ok')"),
    );
    run_on_laptop(&lab, "baton group create web --servers web1 --port 8000", 0);
    run_on_laptop(&lab, "baton group set web --min-healthy 1s && baton deploy --version v1", 4);
    run_on_laptop(&lab, "baton group set web --persist .data && baton deploy --version v1", 0);
}

#[test]
fn failing_front_page_keeps_running_and_can_be_meant() {
    let Some(lab) = start(&["web1"]) else { return };
    lab[LAPTOP].put_in_project(
        "shop.js",
        &format!("{PRELUDE}serve(path => path == '/up' ? 'ok' : query())"),
    );
    run_on_laptop(
        &lab,
        "sed -i 's,${port}/,&up,' baton.toml && baton group create web --servers web1 --port 8000",
        0,
    );
    run_on_laptop(&lab, "baton group set web --min-healthy 1s && baton deploy --version v1", 4);
    assert_eq!(lab["web1"].output("curl -s localhost:8000/up"), "ok");
    assert!(!lab["web1"].shell("baton status").stdout.contains("All is well"));
    let output = run_on_laptop(&lab, "baton deploy --version v1 --no-error-guard", 0);
    assert!(output.contains("/ answers 500"), "{output}");
}
