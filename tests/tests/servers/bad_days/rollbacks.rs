//! Rollbacks while some servers are dead or hang.

use std::thread::scope;
use std::time::{Duration, Instant};

use super::{EIGHT_SERVERS, Shop, wait_until};

/// Default of `--min-healthy`, for which a rollback must not wait.
const MIN_HEALTHY: Duration = Duration::from_secs(10);

#[test]
fn rollback_finishes_with_one_dead_server_and_with_three() {
    let Some(shop) = Shop::new(&EIGHT_SERVERS) else { return };
    shop.baton("group set web --min-healthy 1s", 0);
    shop.deploy("v2", "", "", 0);
    shop.baton("group set web --min-healthy 10s", 0);
    shop.0["web1"].wait_for("baton status | grep '^All is well ('");
    let users = shop.start_load();
    let servers: serde_json::Value =
        serde_json::from_str(&shop.baton("server list -o json", 0)).unwrap();
    let spared = servers.as_array().unwrap().iter().filter(|it| it["votes"] == true);
    let spared = Vec::from_iter(spared.map(|it| it["name"].as_str().unwrap()).chain(["web1"]));
    assert!(spared.len() > 3, "{servers}");
    let doomed =
        Vec::from_iter(shop.web_servers().filter(|it| !spared.contains(&it.name.as_str())));
    for (dead, version) in [(&doomed[..1], "v1"), (&doomed[1..3], "v2")] {
        dead.iter().for_each(|it| it.cut_power());
        let started = Instant::now();
        let output = shop.baton(&format!("rollback --to {version}"), 0);
        let (took, living) = (started.elapsed(), shop.web_servers().count());
        let start = "systemctl show --value --property ExecMainStartTimestampMonotonic baton-web";
        let mut starts = Vec::from_iter(
            shop.web_servers()
                .map(|server| Duration::from_micros(server.output(start).parse().unwrap())),
        );
        starts.sort();
        let steps = Vec::from_iter(starts.windows(2).map(|it| it[1] - it[0]));
        println!(
            "{living} living servers went back in {took:.1?}; from start to start: {steps:.1?}"
        );
        assert!(steps.iter().any(|it| *it < MIN_HEALTHY), "{steps:?}");
        assert!(output.contains(&dead[0].name) || version == "v2", "{output}");
        shop.assert_all_run(version);
    }
    users.finish();

    // The first dead server has missed both rollbacks, and the others only the one from v1 to v2.
    doomed[..3].iter().for_each(|it| it.power_on());
    wait_until(120, "the returned servers catch up", || shop.servers_running("v2").len() == 8);
}

#[test]
fn five_hanging_servers_leave_the_balancer_and_roll_back() {
    let Some(shop) = Shop::new(&EIGHT_SERVERS) else { return };
    let users = shop.start_load();
    scope(|threads| {
        let deployment = threads.spawn(|| shop.deploy("v2", "HANGS = True", "", 3));
        wait_until(150, "five servers run v2", || shop.servers_running("v2").len() >= 5);
        let updated = shop.servers_running("v2");
        let started = Instant::now();
        updated.iter().for_each(|name| drop(shop.0[name.as_str()].output("touch /etc/hang")));
        wait_until(30, "they leave the balancer", || {
            let used = shop.servers_in_balancer();
            !used.is_empty() && used.iter().all(|it| !updated.contains(it))
        });
        println!("{} servers left the balancer in {:.1?}", updated.len(), started.elapsed());
        deployment.join().unwrap();
        println!("all were back after {:.1?}", started.elapsed());
    });
    let served = users.finish();
    println!("{} of {} requests failed", served.failed, served.requests);
    shop.assert_all_run("v1");
}
