//! Servers that were off, cut off or restored.

use std::time::Instant;

use crate::shop::{FOUR, Shop, within};

#[test]
fn a_server_that_has_missed_a_rollback_catches_up_and_a_minority_serves_after_a_power_failure() {
    let Some(shop) = Shop::of(&FOUR) else { return };
    let (web3, web4) = (&shop.0["web3"], &shop.0["web4"]);
    shop.baton("group set web --min-healthy 1s", 0);
    web3.output(
        "systemctl stop baton && cp -a /var/lib/baton /root/backup && systemctl start baton",
    );
    shop.deploy("v2", "", "", 0);

    // A server that is not known to be silent can get a permit, and the rollback then waits for it.
    web4.cut_power();
    shop.await_status("web1", "no answer from web4");
    shop.baton("rollback", 0);
    let visitor = shop.visitor();
    web4.power_on();
    within(60, "web4 catches up", || shop.running("v1").len() == 4);
    shop.await_in_balancer(&FOUR[..4]);
    shop.await_status("web1", "All is well");
    assert!(visitor.finish().iter().all(|it| it.version == "v1"));
    let starts = web4.output("journalctl --boot --unit baton-web | grep -c 'Starting gunicorn'");
    assert_eq!(starts, "1", "the release that was rolled back has started");

    // Behind a cut network, the old release has gone on running.
    web4.cut_network();
    shop.await_status("web1", "no answer from web4");
    shop.baton("rollback --to v2", 0);
    web4.restore_network();
    within(60, "web4 follows", || shop.running("v2").len() == 4);
    shop.await_status("web1", "All is well");

    web3.cut_power();
    web3.power_on();
    web3.output(
        "systemctl stop baton baton-web && rm -r /var/lib/baton && mv /root/backup /var/lib/baton",
    );
    web3.reboot();
    within(90, "the restored server catches up", || shop.running("v2").len() == 4);
    shop.await_status("web1", "All is well");

    shop.0.servers().iter().for_each(|it| it.cut_power());
    let began = Instant::now();
    web4.power_on();
    web4.wait_for("curl -s localhost:8000 | grep -x v2");
    println!("alone, web4 served {:.1?} after its power came back", began.elapsed());
    shop.0["lb1"].power_on();
    shop.start_database();
    shop.await_in_balancer(&["web4"]);
    assert_eq!(shop.0["lb1"].output("curl -s localhost"), "v2");
}
