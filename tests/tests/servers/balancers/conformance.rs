//! Scenarios that each balancer must pass.

use std::collections::BTreeSet;
use std::time::Duration;

use baton_tests::client::LoadClient;
use baton_tests::lab::Lab;

use crate::shop::visits::{ResponseSample, sample_response};
use crate::shop::{Shop, THREE_SERVERS, assert_none_failed, wait_until};

const REQUESTS_MIN: u64 = 20_000;

/// Kills the daemon during a drain, and keeps it down for longer than a server waits for a report
/// from the balancer.
const KILL_IN_A_DRAIN: &str = "timeout 60 sh -c 'until baton rollout show -g web | grep -q drain; do sleep 0.05; done' \
                               && systemctl kill --signal KILL --kill-who main baton && systemctl stop baton && sleep 15 && systemctl start baton";

#[test]
fn no_request_fails_in_any_scenario_behind_haproxy() {
    run_scenarios(Lab::start_balancer, "baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg");
}

#[test]
fn no_request_fails_in_any_scenario_behind_nginx() {
    run_scenarios(super::start_nginx, "baton lb nginx -g web --apply");
}

fn run_scenarios(start: fn(&Lab), apply: &str) {
    let Some(mut shop) = Shop::without_balancer(&THREE_SERVERS, "", |_| String::new()) else {
        return;
    };
    start(&shop.0);
    shop.wait_for_status("web1", "All is well");
    shop.0["web1"].wait_for("! baton plan v1 2>&1 | grep warning");
    shop.baton("group set web --min-healthy 2s", 0);
    let frontend = (shop.0["lb1"].address, 80).into();
    let users = LoadClient::browse(frontend, 130);
    check_rolling(&shop);
    check_join_and_leave(&mut shop);
    check_canary(&shop, apply);
    let first = assert_none_failed(users);

    let users = LoadClient::browse_at(frontend, "/page", 130);
    shop.baton("group set web --strategy rolling --stages 100 --gates none", 0);
    let output = shop.deploy("bad", "FAILS = 0.5", "", 3);
    assert!(output.contains("requests") && users.finish().failed > 0, "{output}");
    shop.assert_all_run("v4");

    let users = LoadClient::browse(frontend, 130);
    check_blue_green(&shop, apply);
    wait_until(200, "enough requests", || first.requests + users.requests() >= REQUESTS_MIN);
    assert_none_failed(users);
}

fn sample_visits(shop: &Shop, count: usize) -> Vec<ResponseSample> {
    (0..count).filter_map(|_| sample_response((shop.0["lb1"].address, 80).into())).collect()
}

#[track_caller]
fn wait_until_users_reach(shop: &Shop, version: &str, servers: &[&str]) {
    wait_until(90, &format!("users reach {version} on {servers:?}"), || {
        let visits = sample_visits(shop, 40);
        visits.iter().all(|it| it.version == version)
            && BTreeSet::from_iter(visits.iter().map(|it| it.server.as_str())).iter().eq(servers)
    });
}

fn check_rolling(shop: &Shop) {
    assert!(!shop.deploy("v2", "", "", 0).contains("warning"));
    wait_until_users_reach(shop, "v2", &THREE_SERVERS[..3]);
    shop.put_release("v3", "");
    shop.start_in_background("v3", "deploy ./v3 --version v3");
    shop.0["lb1"].output(KILL_IN_A_DRAIN);
    shop.wait_for_command("v3");
    wait_until_users_reach(shop, "v3", &THREE_SERVERS[..3]);
}

fn check_join_and_leave(shop: &mut Shop) {
    let token = shop.0["web1"].output("baton token --group web");
    shop.grow(&["web4"], &token);
    wait_until_users_reach(shop, "v3", &["web1", "web2", "web3", "web4"]);
    shop.0["web4"].output("baton leave");
    shop.0["web4"].cut_power();
    shop.0["lb1"].wait_for("! grep -rE 'server.* web4' /etc/haproxy/haproxy.cfg /etc/nginx");
}

fn check_canary(shop: &Shop, apply: &str) {
    shop.baton("group set web --strategy canary --stages 25,100 --gates approval", 0);
    shop.0["lb1"].output(apply);
    shop.deploy("v4", "", "", 4);
    let visits = sample_visits(shop, 6_000);
    let share = visits.iter().filter(|it| it.version == "v4").count() as f64 / visits.len() as f64;
    println!("the canary got {:.1} % of {} new users", 100.0 * share, visits.len());
    assert!((0.225..=0.275).contains(&share), "{share}");
    let stays = "for user in $(seq 12); do curl -s -b '' -w '\\n' 'http://lb1/?[1-12]' | sort -u | wc -l; done | sort -u";
    assert_eq!(shop.0["lb1"].output(stays), "1", "a user has seen both versions");
    shop.baton("rollout promote -g web", 0);
    shop.baton("rollout show -g web --wait", 0);
    wait_until_users_reach(shop, "v4", &THREE_SERVERS[..3]);
}

fn check_blue_green(shop: &Shop, apply: &str) {
    for server in shop.web_servers() {
        server
            .output("echo 'second_port = 8001' >>/etc/baton/node.toml && systemctl restart baton");
    }
    shop.0["lb1"].wait_for("[ $(baton lb haproxy -g web | grep -c '^ *server .*:8001') = 3 ]");
    shop.0["lb1"].output(apply);
    shop.baton("group set web --strategy blue-green --gates approval --keep 1h", 0);
    shop.deploy("v5", "", "", 4);
    std::thread::sleep(Duration::from_secs(2));
    assert!(sample_visits(shop, 200).iter().all(|it| it.version == "v4"));
    shop.baton("rollout promote -g web", 0);
    shop.baton("rollout show -g web --wait", 0);
    wait_until_users_reach(shop, "v5", &THREE_SERVERS[..3]);
    shop.baton("rollback -g web", 0);
    wait_until_users_reach(shop, "v4", &THREE_SERVERS[..3]);
}
