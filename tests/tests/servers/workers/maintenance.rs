//! While a group is in maintenance, only the admin's own commands reach the database.

use baton_tests::lab::laptop::LAPTOP;

use super::{start, wait_for_beat};
use crate::groups::run_on_laptop;

#[test]
fn a_migration_has_the_database_to_itself() {
    let Some(lab) = start("--servers web2,web3 --balancer web1 --domain shop.example") else {
        return;
    };
    let laptop = &lab[LAPTOP];
    laptop.output("systemd-run -p RuntimeMaxSec=600 curl -sk --rate 5/s -d order 'https://shop.example/?[1-3000]'");
    laptop.wait_for("grep -q ^/page /tmp/record");
    run_on_laptop(&lab, "baton group maintenance --reason 'the database moves'", 0);
    laptop.output(": >/tmp/record");
    let page = laptop.output("curl -sik -d order https://shop.example/cart");
    assert!(
        page.contains(" 503")
            && page.contains("Down for maintenance")
            && !page.contains("database"),
        "{page}"
    );

    run_on_laptop(
        &lab,
        "echo >>shop.js && baton deploy --version v2 && baton run -- node shop.js migrate",
        0,
    );
    lab["web3"].reboot();
    lab["web1"].wait_for("baton status | tee /tmp/status | grep '^A group is in maintenance' && grep ' 2/2 ' /tmp/status");
    lab["web1"].output("grep 'by dev.*: the database moves' /tmp/status");
    assert_eq!(laptop.output("cut -d/ -f2,4 /tmp/record | xargs"), "migrate/v2 migrate/v2");

    run_on_laptop(&lab, "baton group maintenance --end", 0);
    assert_eq!(laptop.output("curl -sk https://shop.example/"), "ok");
    wait_for_beat(&lab, "web./v2");
    laptop.wait_for("grep -q ^/mail/web2/v2 /tmp/record && grep -q ^/mail/web3/v2 /tmp/record");
    laptop.output("! grep /v1/ /tmp/record");

    run_on_laptop(&lab, "baton group freeze --reason sale", 0);
    assert!(run_on_laptop(&lab, "echo >>shop.js && baton deploy --version v3", 8).contains("sale"));
    run_on_laptop(&lab, "baton group freeze --end && baton plan", 0);
}

#[test]
fn static_site_without_a_balancer_serves_the_maintenance_page_itself() {
    let Some(lab) = crate::documents::start(&["web1"]) else { return };
    run_on_laptop(
        &lab,
        "rm * && printf v1 >index.html && baton new && baton group create web --kind static --servers web1 --port 8000 --yes",
        0,
    );
    run_on_laptop(
        &lab,
        "baton group set web --min-healthy 1s && baton deploy --version v1 && baton group maintenance --reason move",
        0,
    );
    let output = run_on_laptop(&lab, "printf v2 >index.html && baton deploy --version v2", 0);
    assert!(output.contains("web stays in maintenance"), "{output}");
    lab[LAPTOP].output("curl -s web1:8000 | grep 'Down for maintenance'");
    run_on_laptop(&lab, "baton group maintenance --end", 0);
    assert_eq!(lab[LAPTOP].output("curl -s web1:8000"), "v2");
}
