//! Work on a group while one of its machines is down, or after a lost connection.

use super::{create_and_deploy, distinct_responses, start};
use crate::groups::run_on_laptop;
use crate::shop::wait_until;

#[test]
fn a_server_is_added_while_another_one_is_dead() {
    let Some(mut lab) = start(&["web1", "web2", "web3"]) else { return };
    create_and_deploy(&lab, "web", "--servers web1,web2 --port 8000 --balancer web1");
    lab.add(["web4"]).unwrap();
    lab.authorize_laptop(&lab["web4"]);
    lab["web4"].install_package(&baton_tests::package::uncompressed_package());
    lab["web2"].cut_power();
    lab["web1"].wait_for(
        "baton status | grep '3, 2 connected' && baton status | grep 'no answer from web2'",
    );
    run_on_laptop(&lab, "baton server add dev@web4 --yes", 0);
    assert_eq!(distinct_responses(&lab, "http://web1/"), "ok web web1 8000,ok web web4 8000");
}

#[test]
fn repeated_reboot_resumes_its_own_request_but_not_a_drain() {
    let Some(lab) = start(&["web1", "web2", "web3"]) else { return };
    create_and_deploy(&lab, "web", "--servers web2,web3 --port 8000 --balancer web1");
    run_on_laptop(&lab, "baton drain web3 --reason reboot", 0);
    run_on_laptop(&lab, "baton --ssh dev@web3 guard --reboot", 5);

    let (web2, boot) = (&lab["web2"], lab["web2"].boot_id());
    web2.output("systemd-run --unit first baton guard --reboot");
    web2.wait_for("baton status | grep 'web2 waits'");
    web2.output(
        "systemctl kill --signal KILL first && systemd-run --unit second baton guard --reboot",
    );
    run_on_laptop(&lab, "baton return web3", 0);
    wait_until(120, "web2 boots", || web2.boot_id().is_some_and(|now| Some(now) != boot));
}
