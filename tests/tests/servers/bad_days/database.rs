//! A database outage, which makes the probes of all servers fail at once.

use std::thread::{scope, sleep};
use std::time::Duration;

use super::{EIGHT_SERVERS, Shop, THREE_SERVERS, wait_until};

/// Stops the database for 30 s, and checks that `baton status` reports the failing probes.
fn simulate_outage(shop: &Shop) {
    shop.stop_database();
    sleep(Duration::from_secs(30));
    let status = shop.0["web1"].shell("baton status").stdout;
    assert!(status.contains("most servers fail their probe"), "{status}");
    shop.start_database();
}

#[test]
fn database_outage_fails_no_unrelated_request_even_during_a_rollout() {
    let Some(shop) = Shop::new(&EIGHT_SERVERS) else { return };
    let users = shop.start_load();
    simulate_outage(&shop);
    shop.0["web1"].wait_for("baton status | grep '^All is well ('");
    scope(|threads| {
        let deployment = threads.spawn(|| shop.deploy("v2", "", "", 0));
        wait_until(120, "three servers run v2", || shop.servers_running("v2").len() >= 3);
        simulate_outage(&shop);
        let output = deployment.join().unwrap();
        assert!(output.contains("something that they depend on"), "{output}");
    });
    let served = users.finish();
    println!("{} of {} requests failed", served.failed, served.requests);
    assert_eq!(served.failed, 0, "{served:?}");
    shop.assert_all_run("v2");
}

#[test]
fn fix_replaces_a_rollout_blocked_by_the_database_without_a_failed_request() {
    let Some(shop) = Shop::new(&THREE_SERVERS) else { return };
    shop.baton("group set web --min-healthy 2s", 0);
    let users = shop.start_load();
    shop.stop_database();
    let status = || shop.0["web1"].shell("baton status").stdout;
    wait_until(30, "status names the failure", || {
        status().contains("most servers fail their probe")
    });
    assert_eq!(shop.servers_in_balancer().len(), 3);
    shop.deploy("v2", "", "--no-wait", 0);
    wait_until(150, "the rollout waits", || status().contains("A correction can be deployed"));
    shop.deploy("v3", "NEEDS_DATABASE = False", "", 0);
    let served = users.finish();
    assert_eq!(served.failed, 0, "{served:?}");
    shop.assert_all_run("v3");
}
