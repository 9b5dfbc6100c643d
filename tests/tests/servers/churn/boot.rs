//! Servers that return after a power cut, a network cut, or a restore from a backup.

use std::time::Instant;

use crate::shop::{FOUR_SERVERS, Shop, wait_until};

#[test]
fn server_catches_up_on_a_missed_rollback_and_a_minority_serves_after_power_loss() {
    let Some(shop) = Shop::new(&FOUR_SERVERS) else { return };
    let (web3, web4) = (&shop.0["web3"], &shop.0["web4"]);
    shop.baton("group set web --min-healthy 1s", 0);
    web3.output(
        "systemctl stop baton && cp -a /var/lib/baton /root/backup && systemctl start baton",
    );
    shop.deploy("v2", "", "", 0);

    // A server that is not yet known to be unreachable can get a permit, and the rollback would
    // then wait for it.
    web4.cut_power();
    shop.wait_for_status("web1", "no answer from web4");
    shop.baton("rollback", 0);
    let visitor = shop.start_sampler();
    web4.power_on();
    wait_until(60, "web4 catches up", || shop.servers_running("v1").len() == 4);
    shop.wait_for_balancer_servers(&FOUR_SERVERS[..4]);
    shop.wait_for_status("web1", "All is well");
    assert!(visitor.finish().iter().all(|it| it.version == "v1"));
    let starts = web4.output("journalctl --boot --unit baton-web | grep -c 'Starting gunicorn'");
    assert_eq!(starts, "1", "the release that was rolled back has started");

    // While its network is cut, the server keeps running the old release.
    web4.cut_network();
    shop.wait_for_status("web1", "no answer from web4");
    shop.baton("rollback --to v2", 0);
    web4.restore_network();
    wait_until(60, "web4 follows", || shop.servers_running("v2").len() == 4);
    shop.wait_for_status("web1", "All is well");

    web3.cut_power();
    web3.power_on();
    web3.output(
        "systemctl stop baton baton-web && rm -r /var/lib/baton && mv /root/backup /var/lib/baton",
    );
    web3.reboot();
    wait_until(90, "the restored server catches up", || shop.servers_running("v2").len() == 4);
    shop.wait_for_status("web1", "All is well");

    shop.0.servers().iter().for_each(|it| it.cut_power());
    let started = Instant::now();
    web4.power_on();
    web4.wait_for("curl -s localhost:8000 | grep -x v2");
    println!("alone, web4 served {:.1?} after its power came back", started.elapsed());
    shop.0["lb1"].power_on();
    shop.start_database();
    shop.wait_for_balancer_servers(&["web4"]);
    assert_eq!(shop.0["lb1"].output("curl -s localhost"), "v2");
}
