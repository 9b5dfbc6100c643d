//! Meshes that run a version before the previous release.

use baton_tests::client::LoadClient;
use baton_tests::lab::{Lab, LabServer};
use baton_tests::package::debian_package;
use baton_tests::released::{self, FORMAT_6_COMMIT};

use super::{RELEASE, json, put_shop};

/// Installs the current package by hand, as the refusal of `baton upgrade` advises.
pub(super) fn migrate(server: &LabServer) {
    server.install_package(&debian_package());
    server.wait_for("journalctl -u baton | grep -q 'Run: baton migrate'");
    server.output("baton migrate && systemctl start baton");
}

/// Forms a mesh of 0.6.0 whose two web servers run `v1` behind HAProxy.
fn start() -> Option<Lab> {
    let lab = Lab::start_three()?;
    let web = &lab["web1"];
    web.install_package(&released::package_of(FORMAT_6_COMMIT));
    web.copy_file(&debian_package(), "/root/new.deb");
    for server in &lab.servers()[..2] {
        server.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = '8000' }\n");
    }
    lab.allow_ssh("web1");
    web.output("baton init acme --with web2 --witness lb1 && baton group set web --min-healthy 1s");
    let key = web.output("baton key new admin --all-groups");
    lab["web2"].output(&format!("echo {key} | baton key use"));
    web.put_file("/root/build/baton.toml", RELEASE);
    deploy(web, "v1");
    lab.start_balancer();
    Some(lab)
}

fn deploy(web: &LabServer, version: &str) {
    put_shop(web, "/root/build", version);
    web.output(&format!("baton deploy ./build -g web --version {version}"));
}

fn assert_upgrade_is_refused(web: &LabServer, code: i32, advice: &str) {
    let version = web.output("baton --version");
    let refusal = web.shell("baton upgrade new.deb").assert_code(code).stderr;
    assert!(refusal.contains(advice), "{refusal}");
    assert_eq!(web.output("baton --version"), version);
}

#[test]
fn mesh_of_0_6_0_migrates_one_server_at_a_time_and_fails_no_request() {
    let Some(lab) = start() else { return };
    let (web, client) = (&lab["web1"], LoadClient::browse((lab["lb1"].address, 80).into(), 50));
    assert_upgrade_is_refused(web, 1, "baton migrate");
    let service = web.output("pgrep -f '^[^ ]*node shop.js'");
    migrate(web);
    // The old majority goes on, and what it commits is not lost.
    lab["web2"].wait_for("baton key list && baton group set web --soak 7s");
    lab.servers()[1..].iter().for_each(migrate);
    web.wait_for("baton status | grep -q '^All is well'");
    assert!(web.output("baton group show web").contains("soak = \"7s\""));
    assert_eq!(web.output("pgrep -f '^[^ ]*node shop.js'"), service);
    deploy(web, "v2");
    web.output("baton rollback -g web");
    let served = client.finish();
    assert_eq!(served.failed, 0, "{served:?}");
}

#[test]
fn mesh_of_0_7_0_raises_its_level_and_then_upgrades_and_goes_back() {
    let Some(lab) = start() else { return };
    let (web, client) = (&lab["web1"], LoadClient::browse((lab["lb1"].address, 80).into(), 50));
    web.copy_file(&released::package(), "/root/old.deb");
    web.output("baton upgrade old.deb");
    assert_upgrade_is_refused(web, 2, "baton level raise");
    let unit = "/etc/systemd/system/baton-follow@web.service";
    web.put_file(unit, "[Service]\nExecStart=:/usr/bin/baton follow a --token-file=/t\n");
    web.wait_for("baton level raise");
    web.output("baton upgrade new.deb");
    web.output(&format!("grep -- ' --github-token-file=/t' {unit} && rm {unit}"));
    deploy(web, "v2");
    web.output("baton upgrade /var/lib/baton/previous.deb");
    assert!(lab.servers().iter().all(|server| json(server, "level")["highest"] == 7));
    web.output("baton rollback -g web");
    let served = client.finish();
    assert_eq!(served.failed, 0, "{served:?}");
}
