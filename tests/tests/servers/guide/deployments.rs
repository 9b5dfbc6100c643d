//! The guide's pages on daily work with a running service.

use baton_tests::lab::laptop::LAPTOP;

use super::{PageReader, commit, distinct_responses, start_shop, wait_for_deployment};
use crate::groups::run_on_laptop;
use crate::laptop::assert_contains_all;

#[test]
fn releases_and_variables_roll_out_and_roll_back() {
    let Some(lab) = start_shop(&[]) else { return };
    let mut reader = PageReader::new(&lab, "deploy");
    commit(&lab, "v2");
    reader.run_through("deploy");
    assert_eq!(distinct_responses(&lab, "shop.example"), "v2");
    reader.run_through("rollback");
    commit(&lab, "bad");
    reader.advance_to("deploy").run_wrapped(&lab, "{} 2>&1").assert_code(3);
    assert_eq!(distinct_responses(&lab, "shop.example"), "v1");

    let mut reader = PageReader::new(&lab, "env");
    reader.advance_to("env set").run_with_input(&lab, "sk_live_1").assert_code(0);
    reader.run_through("env unset");
    assert_eq!(
        distinct_responses(&lab, "shop.example/STRIPE_KEY shop.example/GREETING"),
        "sk_live_1v1"
    );
    reader.run_through("env undo");
    assert_eq!(distinct_responses(&lab, "shop.example/GREETING"), "hello");
}

#[test]
fn tasks_monitoring_and_troubleshooting_pages_work() {
    let Some(lab) = start_shop(&[]) else { return };
    let scripts = [
        ("migrate.js", "console.log('migrated')"),
        ("mail.js", "console.log('sending'); setTimeout(() => {}, 600000)"),
        ("report.js", "console.log('sent 3 reports')"),
    ];
    scripts.into_iter().for_each(|(path, text)| lab[LAPTOP].put_in_project(path, text));
    assert_contains_all(
        &PageReader::new(&lab, "tasks").run_through("baton run"),
        &["sent 3 reports"],
    );
    assert_contains_all(
        &run_on_laptop(&lab, "baton logs --since 10m", 0),
        &["migrated", "sending"],
    );

    let (mut reader, web1) = (PageReader::new(&lab, "monitoring"), &lab["web1"]);
    reader
        .advance_to("baton web")
        .run_wrapped(&lab, "grep -m 1 http: <(timeout 60 {} 2>&1) && kill $!")
        .assert_code(0);
    reader.advance_to("slack").run_with_input(&lab, "http://web1:8000/s3cr3t\n").assert_code(0);
    reader.run_through("metrics_listen");
    web1.wait_for("curl -sf web1:7405/metrics | grep ^baton_");
    web1.output("! journalctl | grep s3cr3t && ! runuser -u dev cat /etc/baton/node.toml");
    let file = web1.output("cat /etc/baton/node.toml");
    assert_contains_all(
        &run_on_laptop(&lab, "baton --ssh dev@web1 config set metrics_listen 0.0.0.0:22", 2),
        &["cannot listen"],
    );
    assert_eq!(web1.output("cat /etc/baton/node.toml"), file);
    run_on_laptop(
        &lab,
        "baton --ssh dev@web1 config unset metrics_listen && ! curl -s web1:7405",
        0,
    );

    lab["web2"].output("systemctl stop baton");
    let found = PageReader::new(&lab, "troubleshooting")
        .advance_to("doctor")
        .run(&lab)
        .assert_code(4)
        .stdout;
    assert!(!found.contains("no quorum"), "two of three voters answer: {found}");
}

#[test]
fn canary_and_blue_green_wait_for_approval() {
    let Some(lab) = start_shop(&[]) else { return };
    let mut reader = PageReader::new(&lab, "strategies");
    commit(&lab, "v2");
    reader.advance_to("deploy").follow(&lab, 4);
    assert_contains_all(&distinct_responses(&lab, "shop.example"), &["v1"]);
    commit(&lab, "v3");
    reader.advance_to("deploy").follow(&lab, 4);
    assert_eq!(distinct_responses(&lab, "shop.example"), "v2");
    reader.run_through("--wait");
    assert_eq!(distinct_responses(&lab, "shop.example"), "v3");
    reader.run_through("rollback");
    assert_eq!(distinct_responses(&lab, "shop.example"), "v2");
}

#[test]
fn deployment_works_on_push_from_ci_and_through_staging() {
    let Some(lab) = start_shop(&[]) else { return };
    let mut reader = PageReader::new(&lab, "each-push");
    commit(&lab, "v2");
    reader.run_through("follow github");
    wait_for_deployment(&lab);
    assert_eq!(distinct_responses(&lab, "shop.example"), "v2");
    reader.run_through("follow remove");
    commit(&lab, "v7");
    reader.run_through("--remote");

    let mut reader = PageReader::new(&lab, "staging");
    lab.point_domain("staging.shop.example", &["lb1"]);
    lab[LAPTOP].put_in_project(".env.staging", "GREETING=rehearsal\n");
    commit(&lab, "v42");
    reader.run_through("deploy -g staging");
    assert_eq!(
        distinct_responses(&lab, "staging.shop.example/GREETING shop.example"),
        "rehearsalv7"
    );
    reader.run_through("deploy v42");
    assert_eq!(distinct_responses(&lab, "shop.example/GREETING"), "v42");
}
