//! First steps on new servers: a mesh without ssh, a closed port, and a shutdown.

use std::time::Duration;

use baton_tests::guide::exact_steps;
use baton_tests::lab::Lab;
use baton_tests::mesh::wait;

const SETUP: &str = include_str!("../../steps/setup.txt");

#[test]
fn servers_join_without_ssh_and_join_reports_a_closed_port() {
    let Some(lab) = Lab::start_three() else { return };
    lab.install_baton();
    let (web1, web2) = (&lab["web1"], &lab["web2"]);
    let [init, make_token, join, join_as_witness] = exact_steps(SETUP, "Setup without ssh");
    init.follow(&lab, 0);
    let token = |options: &str| {
        wait("a token", || {
            let ended = web1.shell(&format!("baton token {options}"));
            (ended.code == 0).then(|| ended.stdout.trim().to_owned())
        })
    };
    let closed =
        web2.shell(&format!("echo {} | baton join", token("--address web1:7"))).assert_code(1);
    assert!(closed.stderr.contains("cannot reach web1:7: connection refused"), "{closed:?}");
    let token = make_token.run(&lab).assert_code(0).stdout;
    let joined = join.run_with_input(&lab, &token).assert_code(0);
    assert!(joined.stdout.contains("web2 is a member of mesh acme"), "{joined:?}");
    let slow = "[Service]\nExecStart=\nExecStart=sh -c 'sleep 1; exec baton daemon'\n";
    web2.put_file("/run/systemd/system/baton.service.d/slow.conf", slow);
    web2.shell("systemctl daemon-reload && systemctl restart baton && baton status").assert_code(0);
    web2.reboot();
    wait("the daemon starts at boot", || {
        web2.shell("baton status").stdout.contains("2 connected").then_some(())
    });
    join_as_witness.run_with_input(&lab, &token).assert_code(0);
    web1.wait_for("baton server list | grep '^lb1 .*witness'");
}

/// systemd waits 90 s for processes that ignore the shutdown.
#[test]
fn running_service_does_not_delay_shutdown_until_the_systemd_timeout() {
    let Some(lab) = Lab::start_three() else { return };
    lab.install_baton();
    let web1 = &lab["web1"];
    web1.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = \"8000\" }\n");
    let service = "service = \"shop\"\n\
        [run]\ncommand = [\"python3\", \"-m\", \"http.server\", \"${port}\"]\n\
        [ready]\nhttp = \"http://127.0.0.1:${port}/\"\n";
    web1.put_file("/srv/shop/baton.toml", service);
    web1.shell("baton init acme").assert_code(0);
    wait("a leader", || {
        (web1.shell("baton group set web --min-healthy 1s").code == 0).then_some(())
    });
    wait("the service is deployed", || {
        (web1.shell("baton deploy /srv/shop -g web").code == 0).then_some(())
    });
    let took = web1.power_off();
    assert!(took < Duration::from_secs(85), "systemd has given up after its 90 s: {took:?}");
    web1.power_on();
    wait("the service is back", || web1.shell("baton status").stdout.contains("1/1").then_some(()));
}
