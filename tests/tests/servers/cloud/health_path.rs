//! External balancers that send directly to the service's port, and poll a health path.

use baton_tests::binaries::find_installed;
use baton_tests::lab::laptop::LAPTOP;

use super::{
    CLOUD_GUIDE, RELEASE, assert_none_failed, configure_balancer, deploy, run_on_laptop, start,
    start_users, wait_for,
};
use crate::shop::wait_until;

const BOTH: [&str; 2] = ["web1", "web2"];

#[test]
fn service_is_not_stopped_while_requests_arrive_on_open_connections() {
    let Some(lab) = start(&BOTH, &[]) else { return };
    run_on_laptop(&lab, "baton group create web --servers web1,web2 --port 8000", 0);
    lab[LAPTOP].put_in_project(
        "baton.toml",
        &format!("{RELEASE}[drain]\ntimeout = '2s'\nbalancer_delay = '2s'\n"),
    );
    deploy(&lab, "v1", 0);
    configure_balancer(&lab, (&BOTH, 8000), ["/ready", "inter 10s fall 2"]);
    start_users(&lab);
    assert_none_failed(&lab, 500);
    let output = deploy(&lab, "v2", 3);
    assert!(
        output.contains("requests on open ones") && output.contains("/web on port 7401"),
        "{output}"
    );
    assert_none_failed(&lab, 500);

    configure_balancer(&lab, (&BOTH, 8000), ["/web", "port 7401 inter 300ms fall 2"]);
    start_users(&lab);
    deploy(&lab, "v3", 0);
    assert_none_failed(&lab, 500);
}

#[test]
fn two_slots_behind_caddy_are_rejected_with_a_working_alternative() {
    let Some(caddy) = find_installed("caddy") else { return };
    let Some(lab) = start(&BOTH, &[]) else { return };
    run_on_laptop(&lab, "baton group create web --servers web1,web2 --port 8000", 0);
    lab[LAPTOP].put_in_project("baton.toml", &format!("{RELEASE}[drain]\nbalancer_delay = '3s'\n"));
    deploy(&lab, "v1", 0);
    let cloud = &lab["cloud"];
    cloud.copy_file(std::path::Path::new(&caddy), "/usr/local/bin/caddy");
    let serve = |text: &str| {
        cloud.put_file("/tmp/Caddyfile", text.replace("shop.example", ":80"));
        cloud.output("chmod +x /usr/local/bin/caddy; systemctl stop caddy; systemd-run --collect --unit=caddy -p RuntimeMaxSec=600 caddy run --config /tmp/Caddyfile");
        cloud.wait_for("curl -sf http://127.0.0.1/");
        start_users(&lab);
    };
    let caddyfile = |page: &'static str| {
        page.split("```").find(|it| it.contains("# /etc/caddy/Caddyfile")).unwrap()
    };
    serve(caddyfile(include_str!("../../../../docs/reference/balancers.md")));
    wait_for(&lab, "baton status -o json | grep '\"checks_whole_servers\": *true'");
    let output = run_on_laptop(&lab, "baton group set web --second-port 8001", 2);
    assert!(output.contains("baton group create web --behind"), "{output}");
    for server in BOTH.map(|it| &lab[it]) {
        server.output("printf '[groups.web]\\nvars.port = \"8000\"\\nsecond_port = 8001\\n' >>/etc/baton/node.toml && systemctl restart baton");
        wait_for(&lab, "baton status | grep ' 2/2 '");
    }
    let output = deploy(&lab, "v2", 3);
    assert!(output.contains("baton group create web --behind"), "{output}");
    assert_none_failed(&lab, 100);

    run_on_laptop(&lab, &format!("baton group create web --behind {} --yes", cloud.address), 0);
    assert_none_failed(&lab, 100);
    serve(caddyfile(CLOUD_GUIDE));
    // The servers remember for a minute that Caddy has checked the port that will close.
    wait_until(150, "the plan passes", || {
        lab[LAPTOP].run_as_user("sleep 2; baton plan -g web").code == 0
    });
    deploy(&lab, "v3", 0);
    assert_none_failed(&lab, 500);
    cloud.output("curl -sf http://web1:7401/ && curl -sf http://web1:7401/web && ! curl -sf http://web1:7401/web:1");
}
