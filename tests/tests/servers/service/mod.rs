//! The life of a service under systemd: its failures, its drain, its restart, and the hooks and tasks around it. The service is `testd`.

mod drains;
mod failures;
mod groups;
mod hooks;
mod jobs;
mod reboot;
mod restart;
mod tasks;

use std::net::SocketAddr;

use baton_tests::lab::{Lab, Server};
use baton_tests::mesh::wait;
use baton_tests::prober::Prober;
use baton_tests::programs::{Ended, service};
use serde_json::Value;

const PORT: u16 = 8000;

/// Directory of each server in which services, tasks and hooks can write.
const NOTES: &str = "/var/log/shop";

const RELEASE: &str = r#"
service = "shop"
[run]
command = ["/usr/local/bin/testd", "${port}", "--in-lab"]
stop_timeout = "2s"
[ready]
http = "http://127.0.0.1:${port}/ready"
interval = "100ms"
"#;

/// Forms a mesh. All servers but `lb1` are in the group `web`, with these further settings.
fn start(names: &[&str], settings: &str) -> Option<Lab> {
    let lab = Lab::start(names.iter().copied())?;
    lab.install_baton();
    for server in webs(&lab) {
        server.copy_file(service(), "/usr/local/bin/testd");
        server.output(&format!("install -d -m 777 {NOTES}"));
        let config = format!("[groups.web]\nvars = {{ port = \"{PORT}\" }}\n{settings}");
        server.put_file("/etc/baton/node.toml", config);
    }
    lab.form_mesh();
    let (first, count) = (&lab["web1"], webs(&lab).count());
    wait("all are in the group", || {
        (json(first, "status")?["groups"][0]["members"] == count).then_some(())
    });
    let downtime = if count == 1 { "--allow-downtime" } else { "" };
    first.output(&format!("baton group set web --min-healthy 1s {downtime}"));
    Some(lab)
}

fn webs(lab: &Lab) -> impl Iterator<Item = &Server> {
    lab.servers().iter().filter(|server| server.name != "lb1")
}

fn address(server: &Server) -> SocketAddr {
    (server.address, PORT).into()
}

fn prober(lab: &Lab) -> Prober {
    Prober::start_at(&webs(lab).map(address).collect::<Vec<_>>())
}

/// Writes a good release to `/root/build` on `web1`. `more` is added to its `baton.toml`, which ends with `[ready]`.
fn build(lab: &Lab, version: &str, more: &str) {
    lab["web1"].put_file("/root/build/baton.toml", format!("{RELEASE}{more}"));
    lab["web1"].put_file("/root/build/VERSION", version);
    lab["web1"].put_file("/root/build/MODE", "");
}

/// Runs `baton` on `web1`, which must end with this exit code.
#[track_caller]
fn baton(lab: &Lab, words: &str, code: i32) -> Ended {
    lab["web1"].shell(&format!("baton {words}")).code(code)
}

/// Builds a release, deploys it, and returns the report.
#[track_caller]
fn deploy(lab: &Lab, version: &str, more: &str, code: i32) -> String {
    build(lab, version, more);
    baton(lab, &format!("deploy ./build -g web --version {version}"), code).stdout
}

/// Returns the JSON output of a command; `None` if it fails.
fn json(server: &Server, words: &str) -> Option<Value> {
    serde_json::from_str(&server.shell(&format!("baton {words} -o json")).stdout).ok()
}

/// Returns what a server's service answers.
#[track_caller]
fn page(server: &Server, path: &str) -> String {
    server.output(&format!("curl --silent --fail --max-time 30 127.0.0.1:{PORT}{path}"))
}

#[track_caller]
fn assert_version(lab: &Lab, version: &str) {
    for server in webs(lab) {
        assert_eq!(page(server, "/ready"), version, "{}", server.name);
    }
}
