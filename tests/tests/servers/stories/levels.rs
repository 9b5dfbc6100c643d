//! Under load, five servers upgrade from the last released package to the current one, downgrade,
//! and then raise the level.

use baton_tests::client::LoadClient;
use baton_tests::guide::command;
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;
use baton_tests::package::debian_package;
use baton_tests::released::{self, assert_superset};
use serde_json::Value;

use super::{RELEASE, UPGRADES, json, put_shop};

const SERVERS: [&str; 5] = ["web1", "web2", "web3", "web4", "lb1"];

/// Makes HAProxy retry a request on another server after a power cut. Two of four servers are off
/// at once, so it may need several tries.
const ENABLE_RETRIES: &str = r"sed -i 's/^defaults.*/&\n retries 10\n retry-on all-retryable-errors\n option redispatch 1/; s/timeout connect.*/timeout connect 300ms/; s/timeout server.*/timeout server 1s/' /etc/haproxy/haproxy.cfg";

/// Forms a mesh with the released package. `prepare` runs on the balancer before HAProxy starts.
fn start(prepare: &str) -> Option<Lab> {
    let (package, lab) = (debian_package(), Lab::start(SERVERS)?);
    for server in lab.servers() {
        server.copy_file(&package, "/root/new.deb");
        server.copy_file(&released::package(), "/root/old.deb");
    }
    let web = &lab["web1"];
    web.output("apt-get install --yes ./old.deb");
    lab.servers()[..4].iter().for_each(|server| {
        server.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = '8000' }\n")
    });
    lab.allow_ssh("web1");
    web.output("baton init acme --with web2 --with web3 --with web4 --witness lb1 && baton group set web --min-healthy 1s");
    web.put_file("/root/build/baton.toml", RELEASE);
    deploy(&lab, "v1");
    lab["lb1"].output(prepare);
    lab.start_balancer();
    Some(lab)
}

fn deploy(lab: &Lab, version: &str) {
    put_shop(&lab["web1"], "/root/build", version);
    lab["web1"].output(&format!("baton deploy ./build -g web --version {version}"));
    assert_served(lab, version);
}

fn assert_served(lab: &Lab, version: &str) {
    lab.servers()[..4]
        .iter()
        .for_each(|server| assert_eq!(server.output("curl -sf 127.0.0.1:8000"), version));
}

/// Returns the servers that run the current binary.
fn upgraded_servers(lab: &Lab) -> Vec<&str> {
    let is_upgraded = |it: &&LabServer| it.output("baton level highest") == "8";
    lab.servers().iter().filter(is_upgraded).map(|it| it.name.as_str()).collect()
}

/// Upgrades two servers, deploys, rolls back, and downgrades them.
fn upgrade_and_downgrade_two_servers(lab: &Lab) {
    let web = &lab["web1"];
    web.output("baton upgrade new.deb --server web1,web2");
    assert_eq!(upgraded_servers(lab), ["web1", "web2"]);
    let rejection = web.shell("baton level raise").assert_code(2).stderr;
    assert!(rejection.contains("the upgrade is missing on"), "{rejection}");
    deploy(lab, "v2");
    web.output("baton rollback -g web");
    assert_served(lab, "v1");
    // A repeated command must not bring the new version back.
    for _ in 0..2 {
        web.output("baton upgrade /var/lib/baton/previous.deb --server web1,web2");
        assert_eq!(upgraded_servers(lab), [""; 0]);
    }
}

/// Asserts that all servers are at the new level, and have the audit log that began with `audit`,
/// and all rollouts.
fn assert_history(lab: &Lab, audit: &Value) {
    let (then, now) = (audit.as_array().unwrap(), json(&lab["web1"], "audit"));
    assert_superset(audit, &now.as_array().unwrap()[..then.len()].into(), &[]);
    for server in lab.servers() {
        wait("the same audit log", || {
            (json(server, "audit") == json(&lab["web1"], "audit")).then_some(())
        });
        assert_eq!(json(server, "level")["mesh"], 8);
        let rollouts = json(server, "rollout list -g web");
        let versions: Vec<_> =
            rollouts.as_array().unwrap().iter().map(|it| it["version"].as_str().unwrap()).collect();
        assert_eq!(versions, ["v4", "v3", "v1", "v2", "v1"], "{}", server.name);
    }
}

#[test]
fn upgrade_downgrade_and_level_raise_fail_no_request_on_five_servers() {
    let Some(lab) = start("true") else { return };
    let (web, client) = (&lab["web1"], LoadClient::browse((lab["lb1"].address, 80).into(), 50));
    upgrade_and_downgrade_two_servers(&lab);
    let audit = json(web, "audit");
    let output = web.output("baton upgrade new.deb 2>&1");
    assert!(
        output.contains("It rises by itself") && output.contains("baton level raise"),
        "{output}"
    );
    deploy(&lab, "v3");
    let status = json(web, "status");
    let follower = lab.servers()[1..4]
        .iter()
        .find(|server| !status["voters"].as_array().unwrap().contains(&server.name.as_str().into()))
        .unwrap();

    follower.output(
        "systemctl stop baton && cp -a /var/lib/baton/state.redb /root && systemctl start baton",
    );
    web.wait_for("baton level | grep -q 'It rises by itself on'");

    command(UPGRADES, "baton level raise").follow(&lab, 0);
    deploy(&lab, "v4");
    assert_history(&lab, &audit);
    let rejection = web.shell("baton upgrade old.deb").assert_code(2).stderr;
    assert!(rejection.contains("too old"), "{rejection}");
    follower.output("apt-get install --yes --reinstall --allow-downgrades ./old.deb");
    follower.wait_for("journalctl -u baton | grep -q 'format version 8'");
    // With a state file from before the level was raised, the old daemon starts.
    follower.output("systemctl stop baton && mv /var/lib/baton/state.redb risen && cp -a state.redb /var/lib/baton && systemctl start baton");
    web.wait_for(&format!("baton status | grep -q 'the upgrade is needed on {}'", follower.name));
    follower.output("systemctl stop baton && mv risen /var/lib/baton/state.redb && apt-get install --yes --reinstall ./new.deb && systemctl start baton");
    web.wait_for("baton status | grep -q '^All is well'");
    let served = client.finish();
    eprintln!("{served:?}");
    assert_eq!(served.failed, 0, "{served:?}");
}

#[test]
fn power_cuts_during_upgrade_and_level_raise_fail_no_request() {
    let Some(lab) = start(ENABLE_RETRIES) else { return };
    let (web, client) = (&lab["web1"], LoadClient::browse((lab["lb1"].address, 80).into(), 50));
    upgrade_and_downgrade_two_servers(&lab);
    let audit = json(web, "audit");
    let upgrade = "dpkg-deb -x new.deb new && systemd-run --same-dir new/usr/bin/baton upgrade --here new.deb";
    let moments =
        [("web2", "[ -e /usr/bin/baton.dpkg-new ]"), ("web3", "[ -e /var/lib/baton/upgraded ]")];
    for (name, moment) in moments {
        let server = &lab[name];
        server.output(&format!("rm -f /var/lib/baton/upgraded && {upgrade} && timeout 60 sh -c 'until {moment}; do sleep 0.01; done'"));
        server.cut_power();
        server.power_on();
        server.wait_for("systemctl start ssh && baton status");
        web.output(&format!("baton upgrade new.deb --server {name}"));
    }
    web.output("baton upgrade new.deb");
    assert_eq!(upgraded_servers(&lab), SERVERS);
    deploy(&lab, "v3");

    // Cuts the power of two servers, including the leader unless it is the balancer. The mesh may
    // lose its quorum.
    let leader = json(web, "status")["leader"].as_str().unwrap().to_owned();
    let victims = if ["lb1", "web4"].contains(&leader.as_str()) {
        ["web4", "web3"]
    } else {
        [leader.as_str(), "web4"]
    };
    lab[victims[0]].output("baton level raise >/dev/null 2>&1 & sleep 0.03");
    victims.iter().for_each(|it| lab[it].cut_power());
    victims.iter().for_each(|it| lab[it].power_on());
    web.wait_for("baton level raise");
    web.wait_for("baton status | grep -q '^All is well'");
    deploy(&lab, "v4");
    assert_history(&lab, &audit);
    let served = client.finish();
    eprintln!("{served:?}");
    assert_eq!(served.failed, 0, "{served:?}");
}
