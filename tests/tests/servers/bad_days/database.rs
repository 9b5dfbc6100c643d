//! Failures that all servers share.

use std::thread::{scope, sleep};
use std::time::Duration;

use super::{EIGHT, Shop, THREE, within};

/// Stops the database for half a minute, in which `status` must say so.
fn outage(shop: &Shop) {
    shop.stop_database();
    sleep(Duration::from_secs(30));
    let status = shop.0["web1"].shell("baton status").stdout;
    assert!(status.contains("most servers fail their probe"), "{status}");
    shop.start_database();
}

#[test]
fn no_request_fails_that_needs_no_database_while_it_is_down_also_in_a_rollout() {
    let Some(shop) = Shop::of(&EIGHT) else { return };
    let users = shop.users();
    outage(&shop);
    shop.0["web1"].wait_for("baton status | grep '^All is well ('");
    scope(|threads| {
        let deployment = threads.spawn(|| shop.deploy("v2", "", "", 0));
        within(120, "three servers run v2", || shop.running("v2").len() >= 3);
        outage(&shop);
        let said = deployment.join().unwrap();
        assert!(said.contains("something that they depend on"), "{said}");
    });
    let served = users.finish();
    println!("{} of {} requests failed", served.failed, served.requests);
    assert_eq!(served.failed, 0, "{served:?}");
    shop.assert_all_run("v2");
}

#[test]
fn no_request_fails_while_a_correction_replaces_a_rollout_that_waits_for_the_database() {
    let Some(shop) = Shop::of(&THREE) else { return };
    shop.baton("group set web --min-healthy 2s", 0);
    let users = shop.users();
    shop.stop_database();
    let status = || shop.0["web1"].shell("baton status").stdout;
    within(30, "status names the failure", || status().contains("most servers fail their probe"));
    assert_eq!(shop.in_balancer().len(), 3);
    shop.deploy("v2", "", "--no-wait", 0);
    within(150, "the rollout waits", || status().contains("A correction can be deployed"));
    shop.deploy("v3", "NEEDS_DATABASE = False", "", 0);
    let served = users.finish();
    assert_eq!(served.failed, 0, "{served:?}");
    shop.assert_all_run("v3");
}
