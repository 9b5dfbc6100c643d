//! `--behind`: an external balancer sends to an nginx on each server, which baton configures.

use baton_tests::guide::command;
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;

use super::{
    CLOUD_GUIDE, RELEASE, assert_none_failed, configure_balancer, deploy, response_counts,
    run_on_laptop, start, start_users, times_unhealthy, wait_for,
};

const FOUR: [&str; 4] = ["web1", "web2", "web3", "web4"];

fn create_group(lab: &Lab, servers: &str) -> String {
    run_on_laptop(
        lab,
        &format!(
            "baton group create web --servers {servers} --port 8000 --behind {} --yes",
            lab["cloud"].address
        ),
        0,
    )
}

#[test]
fn external_balancer_notices_no_deployment_and_baton_sees_each_error() {
    let Some(lab) = start(&FOUR[..3], &["web4"]) else { return };
    let output = command(CLOUD_GUIDE, "baton group create web")
        .run_wrapped(&lab, "{} --yes 2>&1")
        .assert_code(0)
        .stdout;
    assert!(output.contains("port 80") && output.contains("/baton-health"), "{output}");
    run_on_laptop(
        &lab,
        &format!("baton group create web --servers web3 --behind {} --yes", lab["cloud"].address),
        0,
    );
    deploy(&lab, "v1", 0);
    run_on_laptop(&lab, "baton server add dev@web4 -g web --yes && baton doctor", 0);
    configure_balancer(&lab, (&FOUR, 80), ["/baton-health", "inter 30s fall 2 rise 5"]);

    let (laptop, claim) =
        (&lab[LAPTOP], "curl -sSf -H 'X-Forwarded-For: 192.0.2.1' -H 'X-Forwarded-Proto: https'");
    assert_eq!(
        laptop.output(&format!("{claim} http://cloud/who")),
        format!("https {}", laptop.address)
    );
    assert_eq!(
        laptop.output(&format!("{claim} http://web4/who")),
        format!("http {}", laptop.address)
    );

    start_users(&lab);
    deploy(&lab, "v2", 0);
    run_on_laptop(&lab, "baton rollback", 0);
    assert_none_failed(&lab, 10_000);
    assert_eq!(times_unhealthy(&lab), "0");
    lab["web3"].output(
        "systemctl stop baton && curl -sSf http://127.0.0.1/baton-health && systemctl start baton",
    );
    wait_for(&lab, "baton status | grep ' 4/4 '");

    let output = deploy(&lab, "bad", 3);
    assert!(output.contains("rolled back") && output.contains("/order"), "{output}");
    start_users(&lab);
    assert_none_failed(&lab, 200);
}

#[test]
fn canary_gets_its_share_and_a_server_with_dead_nginx_counts_as_down() {
    let Some(lab) = start(&FOUR, &[]) else { return };
    create_group(&lab, &FOUR.join(","));
    deploy(&lab, "v1", 0);
    configure_balancer(&lab, (&FOUR, 80), ["/baton-health", "inter 1s fall 2"]);
    start_users(&lab);
    lab[LAPTOP].put_in_project("VERSION", "v2");
    run_on_laptop(
        &lab,
        "baton group set web --strategy canary --stages 10,100 --soak 1h && baton deploy --version v2 --no-wait",
        0,
    );
    wait_for(&lab, "baton rollout show -o json | grep '\"soak_left_seconds\": *[0-9]'");
    assert_none_failed(&lab, 100);
    start_users(&lab);
    let counts = response_counts(&lab, 8000);
    let share = f64::from(counts["v2"]) / f64::from(counts.values().sum::<u32>());
    println!("{counts:?}");
    assert!((0.09..=0.11).contains(&share), "{counts:?}");
    run_on_laptop(&lab, "baton rollout promote", 0);
    run_on_laptop(&lab, "baton rollout show --wait", 0);
    assert_none_failed(&lab, 8000);

    lab["web2"].output("systemctl stop nginx");
    lab["web4"].cut_power();
    wait_for(&lab, "baton status | grep ' 2/4 '");
    let status = run_on_laptop(&lab, "baton status", 0);
    assert!(status.contains("nginx") && !status.contains("server off"), "{status}");
    run_on_laptop(&lab, "baton rollback --no-wait", 0);
    for server in ["web1", "web3"] {
        wait_for(&lab, &format!("curl -sf http://{server}/ | grep v1"));
    }
}

#[test]
fn guard_waits_for_the_external_balancer_to_drop_and_to_readd_a_server() {
    let Some(lab) = start(&FOUR, &[]) else { return };
    create_group(&lab, &FOUR.join(","));
    lab[LAPTOP].put_in_project(
        "baton.toml",
        &format!("{RELEASE}[drain]\nbalancer_delay = '3s'\nreturn_delay = '20s'\n"),
    );
    deploy(&lab, "v1", 0);
    // The balancer reacts more slowly than `balancer_delay`, so only the requests that still arrive
    // delay the reboot.
    configure_balancer(&lab, (&FOUR, 80), ["/baton-health", "inter 3s fall 3 rise 5"]);
    start_users(&lab);
    run_on_laptop(&lab, "! baton group create web --front-port 81 --yes", 0);
    let boot = lab["web4"].boot_id();
    assert_ne!(lab["web4"].shell("baton guard --reboot").code, 2);
    baton_tests::mesh::wait("web4 boots again", || {
        lab["web4"].boot_id().filter(|it| Some(*it) != boot)
    });
    let is_back = "curl -sf 'http://cloud:81/;csv' | grep -q '^web,web4,.*,UP,'";
    lab["web3"].output(&format!("baton guard -- sh -c \"{is_back}\""));
    assert_none_failed(&lab, 2000);
}

#[test]
fn drain_outlasts_the_daemon_and_spares_the_last_server_of_a_zone() {
    let Some(lab) = start(&FOUR, &[]) else { return };
    for (server, zone) in FOUR.into_iter().zip(["a", "a", "b", "b"]) {
        lab[server].output(&format!("sed -i '1i zone = \"{zone}\"' /etc/baton/node.toml"));
    }
    create_group(&lab, &FOUR.join(","));
    run_on_laptop(&lab, "baton group remove web --yes", 0);
    lab["web4"].wait_for("! curl -s http://127.0.0.1/");
    run_on_laptop(
        &lab,
        "baton group create web --servers web1,web2,web3,web4 --port 9000 --behind 192.0.2.1 --yes",
        0,
    );
    run_on_laptop(&lab, "baton group set web --min-healthy 1s --max-unavailable 2 --allow-half", 0);
    lab[LAPTOP].put_in_project("baton.toml", &format!("{RELEASE}[drain]\nbalancer_delay = '1s'\n"));
    deploy(&lab, "v1", 0);
    run_on_laptop(&lab, "baton drain web4", 0);
    run_on_laptop(
        &lab,
        "! baton drain web3 --timeout 5s >/tmp/said 2>&1 && grep 'last server of web that serves in zone b' /tmp/said || ! cat /tmp/said",
        0,
    );
    lab["web4"].output("systemctl stop baton && curl -sf http://127.0.0.1/ && ! curl -sf http://127.0.0.1/baton-health");
}
