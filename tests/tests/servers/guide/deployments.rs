//! Daily work with a service that runs.

use baton_tests::lab::laptop::LAPTOP;

use super::{Reader, await_deployment, commit, served, shop};
use crate::groups::typed;
use crate::laptop::assert_has;

#[test]
fn releases_and_variables_roll_out_and_go_back() {
    let Some(lab) = shop(&[]) else { return };
    let mut reader = Reader::of(&lab, "deploy");
    commit(&lab, "v2");
    reader.through("deploy");
    assert_eq!(served(&lab, "shop.example"), "v2");
    reader.through("rollback");
    commit(&lab, "bad");
    reader.up_to("deploy").run_within(&lab, "{} 2>&1").code(3);
    assert_eq!(served(&lab, "shop.example"), "v1");

    let mut reader = Reader::of(&lab, "env");
    reader.up_to("env set").answer(&lab, "sk_live_1").code(0);
    reader.through("env unset");
    assert_eq!(served(&lab, "shop.example/STRIPE_KEY shop.example/GREETING"), "sk_live_1v1");
    reader.through("env undo");
    assert_eq!(served(&lab, "shop.example/GREETING"), "hello");
}

#[test]
fn tasks_run_and_people_see_what_happens() {
    let Some(lab) = shop(&[]) else { return };
    let scripts = [
        ("migrate.js", "console.log('migrated')"),
        ("mail.js", "console.log('sending'); setTimeout(() => {}, 600000)"),
        ("report.js", "console.log('sent 3 reports')"),
    ];
    scripts.into_iter().for_each(|(path, text)| lab[LAPTOP].put_in_project(path, text));
    assert_has(&Reader::of(&lab, "tasks").through("baton run"), &["sent 3 reports"]);
    assert_has(&typed(&lab, "baton logs --since 10m", 0), &["migrated", "sending"]);

    let (mut reader, web1) = (Reader::of(&lab, "monitoring"), &lab["web1"]);
    reader
        .up_to("baton web")
        .run_within(&lab, "grep -m 1 http: <(timeout 60 {} 2>&1) && kill $!")
        .code(0);
    reader.up_to("slack").answer(&lab, "http://web2:8000/s3cr3t\n").code(0);
    reader.through("metrics_listen");
    web1.wait_for("curl -sf web1:7405/metrics | grep ^baton_");
    web1.output("! journalctl | grep s3cr3t && ! runuser -u dev cat /etc/baton/node.toml");
    let file = web1.output("cat /etc/baton/node.toml");
    assert_has(
        &typed(&lab, "baton --ssh dev@web1 config set metrics_listen 0.0.0.0:22", 2),
        &["cannot listen"],
    );
    assert_eq!(web1.output("cat /etc/baton/node.toml"), file);
    typed(&lab, "baton --ssh dev@web1 config unset metrics_listen && ! curl -s web1:7405", 0);

    lab["web2"].output("systemctl stop baton");
    let found = Reader::of(&lab, "troubleshooting").up_to("doctor").run(&lab).code(4).stdout;
    assert!(!found.contains("no quorum"), "two of three voters answer: {found}");
}

#[test]
fn a_canary_and_green_wait_for_approval() {
    let Some(lab) = shop(&[]) else { return };
    let mut reader = Reader::of(&lab, "strategies");
    commit(&lab, "v2");
    reader.up_to("deploy").follow(&lab, 4);
    assert_has(&served(&lab, "shop.example"), &["v1"]);
    commit(&lab, "v3");
    reader.up_to("deploy").follow(&lab, 4);
    assert_eq!(served(&lab, "shop.example"), "v2");
    reader.through("--wait");
    assert_eq!(served(&lab, "shop.example"), "v3");
    reader.through("rollback");
    assert_eq!(served(&lab, "shop.example"), "v2");
}

#[test]
fn pushes_a_ci_job_and_staging_deploy() {
    let Some(lab) = shop(&[]) else { return };
    let mut reader = Reader::of(&lab, "each-push");
    commit(&lab, "v2");
    reader.through("follow github");
    await_deployment(&lab);
    assert_eq!(served(&lab, "shop.example"), "v2");
    reader.through("follow remove");
    commit(&lab, "v7");
    reader.through("--remote");

    let mut reader = Reader::of(&lab, "staging");
    lab.lead("staging.shop.example", &["lb1"]);
    lab[LAPTOP].put_in_project(".env.staging", "GREETING=rehearsal\n");
    commit(&lab, "v42");
    reader.through("deploy -g staging");
    assert_eq!(served(&lab, "staging.shop.example/GREETING shop.example"), "rehearsalv7");
    reader.through("deploy v42");
    assert_eq!(served(&lab, "shop.example/GREETING"), "v42");
}
