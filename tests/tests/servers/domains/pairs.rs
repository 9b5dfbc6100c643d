//! Two balancers: issuing certificates through either one, losing one, and replacing it.

use baton_tests::guide::{GuideStep, command, steps};
use baton_tests::lab::Lab;
use baton_tests::lab::authority::ROOT_CERTIFICATE;
use baton_tests::lab::laptop::LAPTOP;

use super::{
    NINETY_DAYS, TWO_BALANCERS_GUIDE, assert_contains_all, certificate_serial, curl_through,
    deploy, run_guide_command, run_on_laptop, start, wait_for,
};

/// Shell function that retries curl after an HTTP/2 GOAWAY. At a reload, nginx sends GOAWAY on a
/// connection whose request it has not read. Browsers repeat that request (RFC 9113, 8.7), but curl
/// 7.88 does not. Any other error counts as a failure.
const RETRY_AFTER_GOAWAY: &str = r#"ask() {
  log=$(mktemp)
  for attempt in 1 2 3; do
    answers=$("$@" -v 2>"$log")
    unread=$(grep -A 2 'GOAWAY, error=0,' "$log" | grep -c '^curl: (16)')
    [ "$unread" != 0 ] && [ "$unread" = "$(grep -c '^curl:' "$log")" ] || break
  done
  echo "$answers"; grep '^curl:' "$log"; rm "$log"
}
"#;

/// Starts simulated users who send GET and POST requests to each of these balancers, for at most
/// five minutes.
fn start_users(lab: &Lab, balancers: &[&str]) {
    let lines = balancers.iter().map(|balancer| {
        let curl = format!("{}?[1-3] --cacert {ROOT_CERTIFICATE} -w '\\n'", curl_through(&lab[*balancer]));
        format!("(until [ -e /tmp/stop ]; do ask {curl}; ask {curl} -d abc; sleep 0.2; done >>/tmp/answers.{balancer} 2>&1) &\n")
    });
    lab[LAPTOP]
        .put_file("/tmp/users", [RETRY_AFTER_GOAWAY, &String::from_iter(lines), "wait"].concat());
    lab[LAPTOP].output("rm -f /tmp/stop /tmp/answers.* && systemd-run --collect --unit=users -p RuntimeMaxSec=300 sh /tmp/users");
    lab[LAPTOP].wait_for("grep -q shop /tmp/answers.*");
}

#[track_caller]
fn assert_all_were_served(lab: &Lab) {
    lab[LAPTOP].wait_for(
        "test $(cat /tmp/answers.* | wc -l) -ge 200 && touch /tmp/stop && ! systemctl is-active users",
    );
    let responses = lab[LAPTOP].output("cat /tmp/answers.*");
    let failed =
        Vec::from_iter(responses.lines().filter(|it| !it.contains(" https://shop.example ")));
    println!("{} of {} requests have failed", failed.len(), responses.lines().count());
    assert_eq!(failed, [""; 0]);
}

/// Replaces a dead machine with a fresh one, which has neither baton nor a site.
fn replace_machine(lab: &Lab, name: &str, balancers: &[&str]) {
    lab.wipe(name);
    lab.authorize_laptop(&lab[name]);
    lab[name].use_authority();
    lab.point_domain("shop.example", balancers);
}

#[test]
fn two_balancers_renew_during_a_rollout_and_survive_the_loss_of_one() {
    let Some(lab) = start(&["lb1", "lb2"], NINETY_DAYS) else { return };
    let (laptop, both) = (&lab[LAPTOP], ["lb1", "lb2"]);
    lab.point_domain("shop.example", &both);
    // Each balancer's ACME challenges reach the other balancer: first those of lb2, and at the
    // renewal those of lb1.
    lab.point_domain_on(laptop, "shop.example", &["lb1"]);
    run_guide_command(
        &lab,
        TWO_BALANCERS_GUIDE,
        "baton group create web --servers web1,web2 --port 8000 --balancer lb1,lb2",
    );
    deploy(&lab, "v1");
    lab.point_domain_on(laptop, "shop.example", &["lb2"]);
    let before = both.map(|it| certificate_serial(&lab[it]));
    start_users(&lab, &both);
    laptop.put_in_project("VERSION", "v2");
    run_on_laptop(&lab, "baton group set web --watch 1h && baton deploy --version v2 --no-wait", 0);
    std::thread::scope(|scope| {
        for balancer in both.map(|it| &lab[it]) {
            scope.spawn(|| {
                balancer.output("certbot renew --force-renewal --no-random-sleep-on-renew")
            });
        }
    });
    wait_for(&lab, "baton rollout promote && baton rollout show -o json | grep '\"over\": *true'");
    run_on_laptop(&lab, "baton group set web --watch 0s", 0);
    assert_all_were_served(&lab);
    assert!(both.iter().zip(before).all(|(it, before)| certificate_serial(&lab[*it]) != before));

    lab["lb2"].cut_power();
    start_users(&lab, &["lb1"]);
    wait_for(&lab, "baton status | grep 'baton server off lb2'");
    assert_contains_all(&run_on_laptop(&lab, "baton status", 0), &[" 2/2 "]);
    assert_contains_all(
        &command(TWO_BALANCERS_GUIDE, "baton rollback").run(&lab).assert_code(0).stdout,
        &["done: 2 of 2 on v1"],
    );
    laptop.put_in_project("VERSION", "v3");
    run_on_laptop(&lab, "baton deploy --version v3 --no-wait", 0);
    wait_for(&lab, "baton status | grep 'blocked.*baton server off lb2'");
    assert_contains_all(&run_on_laptop(&lab, "baton server off lb1", 2), &["lb1 answers"]);
    command(TWO_BALANCERS_GUIDE, "baton server off lb2").follow(&lab, 0);
    wait_for(&lab, "baton rollout show | grep 'on web: done'");

    replace_machine(&lab, "lb2", &both);
    run_guide_command(&lab, TWO_BALANCERS_GUIDE, "baton server replace dev@lb2");
    wait_for(
        &lab,
        &format!("{} | grep ^v3 && baton status | grep 'All is well'", curl_through(&lab["lb2"])),
    );
    assert_contains_all(&run_on_laptop(&lab, "baton server show lb2", 0), &["witness"]);
    assert_all_were_served(&lab);
}

#[test]
fn web_server_that_is_also_a_balancer_keeps_both_roles_on_return_or_replacement() {
    let Some(lab) = start(&["vote"], NINETY_DAYS) else { return };
    let both = ["web1", "web2"];
    lab.point_domain("shop.example", &both);
    let output = run_on_laptop(
        &lab,
        "baton group create web --servers web1,web2 --port 8000 --balancer web1,web2 --domain shop.example --yes",
        0,
    );
    assert_contains_all(&output, &["https://shop.example has its certificate"]);
    deploy(&lab, "v1");
    deploy(&lab, "v2");
    lab["web2"].cut_power();
    wait_for(&lab, "baton status | grep 'no answer from web2'");
    run_on_laptop(&lab, "baton rollback --allow-downtime && baton server off web2", 0);
    assert_contains_all(&run_on_laptop(&lab, &curl_through(&lab["web1"]), 0), &["v1 "]);
    lab["web2"].power_on();
    wait_for(
        &lab,
        "baton status | grep 'All is well' && baton group list | grep -E 'web1,web2|web2,web1'",
    );

    lab["web2"].cut_power();
    replace_machine(&lab, "web2", &both);
    wait_for(&lab, "baton server list | grep '^web2 .* - *10'");
    for _ in 0..2 {
        assert_contains_all(
            &run_on_laptop(&lab, "baton server replace dev@web2 --yes", 0),
            &["web2 runs v1", "has its certificate"],
        );
    }
    wait_for(&lab, &format!("{} | grep ^v1", curl_through(&lab["web2"])));
    lab[LAPTOP].put_in_project("VERSION", "v3");
    run_on_laptop(&lab, "baton --ssh dev@web2 deploy --version v3", 0);
}

#[test]
fn keepalived_moves_the_address_and_a_group_without_a_balancer_is_a_problem() {
    let Some(lab) = start(&["lb1", "lb2"], NINETY_DAYS) else { return };
    lab.point_domain("shop.example", &["lb1"]);
    run_on_laptop(
        &lab,
        "baton group create web --servers web1,web2 --port 8000 --balancer lb1,lb2 --domain shop.example --yes",
        0,
    );
    deploy(&lab, "v1");
    let [a, b, c, _] = lab["lb1"].address.octets();
    let shared = format!("{a}.{b}.{c}.200");
    for step in steps(TWO_BALANCERS_GUIDE, "One address with keepalived") {
        step.follow(&lab, 0);
        let GuideStep::Write { path, servers, .. } = step else { continue };
        for server in servers {
            lab[server].output(&format!("sed -i \"s/203.0.113.10/{shared}/; s/eth0/$(ls /sys/class/net | grep -vx lo)/\" {path}"));
        }
    }
    let is_served =
        format!("curl -sf --max-time 2 --resolve shop.example:443:{shared} https://shop.example/");
    wait_for(&lab, &is_served);
    let (first, second) = if lab["lb1"].output("ip address").contains(&shared) {
        ("lb1", "lb2")
    } else {
        ("lb2", "lb1")
    };
    lab[first].cut_power();
    wait_for(&lab, &is_served);

    wait_for(&lab, &format!("baton server remove {first}"));
    wait_for(&lab, "baton status | grep 'All is well'");
    wait_for(&lab, &format!("baton --ssh dev@{second} leave"));
    wait_for(&lab, "baton status | grep 'web has lost its balancer.*baton server replace'");
    assert!(
        !run_on_laptop(&lab, "baton group create web --balancer none && baton status", 0)
            .contains("has lost")
    );
}
