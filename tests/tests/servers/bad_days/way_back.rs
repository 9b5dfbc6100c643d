//! Rollbacks past servers that are dead or hang.

use std::thread::scope;
use std::time::{Duration, Instant};

use super::{EIGHT, Shop, within};

/// Default of `--min-healthy`, for which a rollback must not wait.
const MIN_HEALTHY: Duration = Duration::from_secs(10);

#[test]
fn a_rollback_ends_past_one_dead_server_and_past_three() {
    let Some(shop) = Shop::of(&EIGHT) else { return };
    shop.baton("group set web --min-healthy 1s", 0);
    shop.deploy("v2", "", "", 0);
    shop.baton("group set web --min-healthy 10s", 0);
    shop.0["web1"].wait_for("baton status | grep '^All is well ('");
    let users = shop.users();
    let servers: serde_json::Value =
        serde_json::from_str(&shop.baton("server list -o json", 0)).unwrap();
    let spared = servers.as_array().unwrap().iter().filter(|it| it["votes"] == true);
    let spared = Vec::from_iter(spared.map(|it| it["name"].as_str().unwrap()).chain(["web1"]));
    assert!(spared.len() > 3, "{servers}");
    let doomed = Vec::from_iter(shop.webs().filter(|it| !spared.contains(&it.name.as_str())));
    for (dead, version) in [(&doomed[..1], "v1"), (&doomed[1..3], "v2")] {
        dead.iter().for_each(|it| it.cut_power());
        let began = Instant::now();
        let said = shop.baton(&format!("rollback --to {version}"), 0);
        let (took, living) = (began.elapsed(), shop.webs().count());
        let start = "systemctl show --value --property ExecMainStartTimestampMonotonic baton-web";
        let mut starts = Vec::from_iter(
            shop.webs().map(|it| Duration::from_micros(it.output(start).parse().unwrap())),
        );
        starts.sort();
        let steps = Vec::from_iter(starts.windows(2).map(|it| it[1] - it[0]));
        println!(
            "{living} living servers went back in {took:.1?}; from start to start: {steps:.1?}"
        );
        assert!(steps.iter().any(|it| *it < MIN_HEALTHY), "{steps:?}");
        assert!(said.contains(&dead[0].name) || version == "v2", "{said}");
        shop.assert_all_run(version);
    }
    users.finish();

    // The first dead server has missed both rollbacks, and the others only the way from v1 to v2.
    doomed[..3].iter().for_each(|it| it.power_on());
    within(120, "the returned servers catch up", || shop.running("v2").len() == 8);
}

#[test]
fn five_servers_that_hang_leave_the_balancer_and_go_back() {
    let Some(shop) = Shop::of(&EIGHT) else { return };
    let users = shop.users();
    scope(|threads| {
        let deployment = threads.spawn(|| shop.deploy("v2", "HANGS = True", "", 3));
        within(150, "five servers run v2", || shop.running("v2").len() >= 5);
        let updated = shop.running("v2");
        let began = Instant::now();
        updated.iter().for_each(|name| drop(shop.0[name.as_str()].output("touch /etc/hang")));
        within(30, "they leave the balancer", || {
            let used = shop.in_balancer();
            !used.is_empty() && used.iter().all(|it| !updated.contains(it))
        });
        println!("{} servers left the balancer in {:.1?}", updated.len(), began.elapsed());
        deployment.join().unwrap();
        println!("all were back after {:.1?}", began.elapsed());
    });
    let served = users.finish();
    println!("{} of {} requests failed", served.failed, served.requests);
    shop.assert_all_run("v1");
}
