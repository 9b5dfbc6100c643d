//! A worker with `once` never runs on two servers at the same time.

use baton_tests::lab::laptop::LAPTOP;

use super::{start, wait_for_beat};
use crate::groups::run_on_laptop;

#[test]
fn once_worker_never_overlaps_through_update_rollback_reboots_and_partition() {
    let Some(lab) = start("--servers web2,web3") else { return };
    wait_for_beat(&lab, "web./v1");
    run_on_laptop(&lab, "echo >>shop.js && baton deploy --version v2", 0);
    wait_for_beat(&lab, "web./v2");
    run_on_laptop(&lab, "baton rollback", 0);
    wait_for_beat(&lab, "web./v1");
    run_on_laptop(&lab, "baton guard --all --reboot", 0);
    let holder = wait_for_beat(&lab, "web./v1");
    let other = if holder == "web2" { "web3" } else { "web2" };

    // The partitioned server still reaches the database, and has no quorum after its reboot either.
    let cut = ["web1", other]
        .map(|server| (&lab[server], format!("blackhole {}", lab[holder.as_str()].address)));
    cut.iter().for_each(|(server, route)| _ = server.output(&format!("ip route add {route}")));
    lab["web1"].wait_for(&format!("baton status | grep 'baton server off {holder}'"));
    wait_for_beat(&lab, &holder);
    lab[holder.as_str()].reboot();
    lab[holder.as_str()].wait_for("systemctl is-active baton-web:worker-mail");
    lab["web1"].output(&format!("baton server off {holder}"));
    wait_for_beat(&lab, other);
    cut.iter().for_each(|(server, route)| _ = server.output(&format!("ip route del {route}")));
    lab["web1"].wait_for("baton status | grep '^All is well'");

    // A process that overlapped with another would appear twice.
    let writers = "grep ^/beat/ /tmp/record | uniq";
    println!("{}", lab[LAPTOP].output(&format!("{writers} -c")));
    assert_eq!(lab[LAPTOP].output(&format!("{writers} | sort | uniq -d")), "");
}

#[test]
fn guard_all_stops_at_a_failure_and_resumes_from_there() {
    let Some(lab) = start("--servers web1,web2,web3") else { return };
    let command = "baton guard --all -- sh -c 'echo run >>/tmp/runs; ! cat /tmp/fault 2>/dev/null'";
    let runs = || {
        ["web1", "web2", "web3"]
            .map(|server| lab[server].output("touch /tmp/runs; wc -l </tmp/runs"))
    };
    lab["web2"].output("echo the disk is full >/tmp/fault");
    let output = run_on_laptop(&lab, command, 4);
    assert!(
        output.contains("stopped at 1 of 3") && output.contains("web2: the disk is full"),
        "{output}"
    );
    assert_eq!(runs(), ["1", "1", "0"]);
    let output = run_on_laptop(&lab, "baton guard --all -- true", 4);
    assert!(output.contains("baton return web2"), "{output}");
    lab["web2"].output("rm /tmp/fault");
    run_on_laptop(&lab, command, 0);
    assert_eq!(runs(), ["1", "2", "1"]);
    wait_for_beat(&lab, "web[12]");

    let output = std::thread::scope(|threads| {
        let slow = "baton guard --all -- sh -c 'touch /tmp/begun; sleep 60'";
        let command = threads.spawn(|| run_on_laptop(&lab, slow, 130));
        lab["web1"].wait_for("test -e /tmp/begun");
        lab[LAPTOP].output("kill -INT $(pgrep -f '^baton guard')");
        command.join().unwrap()
    });
    assert!(output.contains("may stay out of service"), "{output}");
}
