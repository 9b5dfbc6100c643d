//! The life cycle of a service under systemd: failures, drains, restarts, hooks and tasks. The
//! service is the test binary `testd`.

mod drains;
mod failures;
mod groups;
mod hooks;
mod jobs;
mod reboot;
mod restart;
mod tasks;

use std::net::SocketAddr;

use baton_tests::binaries::{ExitOutput, testd_binary};
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;
use baton_tests::prober::PortProber;
use serde_json::Value;

const PORT: u16 = 8000;

/// Directory of each server in which services, tasks and hooks can write.
const SCRATCH_DIR: &str = "/var/log/shop";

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
    for server in web_servers(&lab) {
        server.copy_file(testd_binary(), "/usr/local/bin/testd");
        server.output(&format!("install -d -m 777 {SCRATCH_DIR}"));
        let config = format!("[groups.web]\nvars = {{ port = \"{PORT}\" }}\n{settings}");
        server.put_file("/etc/baton/node.toml", config);
    }
    lab.form_mesh();
    let (first, count) = (&lab["web1"], web_servers(&lab).count());
    wait("all are in the group", || {
        (json(first, "status")?["groups"][0]["members"] == count).then_some(())
    });
    let downtime = if count == 1 { "--allow-downtime" } else { "" };
    first.output(&format!("baton group set web --min-healthy 1s {downtime}"));
    Some(lab)
}

fn web_servers(lab: &Lab) -> impl Iterator<Item = &LabServer> {
    lab.servers().iter().filter(|server| server.name != "lb1")
}

fn address(server: &LabServer) -> SocketAddr {
    (server.address, PORT).into()
}

fn start_prober(lab: &Lab) -> PortProber {
    PortProber::start_at(&web_servers(lab).map(address).collect::<Vec<_>>())
}

/// Writes a good release to `/root/build` on `web1`. `more` is added to its `baton.toml`, which
/// ends with `[ready]`.
fn build(lab: &Lab, version: &str, more: &str) {
    lab["web1"].put_file("/root/build/baton.toml", format!("{RELEASE}{more}"));
    lab["web1"].put_file("/root/build/VERSION", version);
    lab["web1"].put_file("/root/build/MODE", "");
}

/// Runs `baton` on `web1`, which must end with this exit code.
#[track_caller]
fn baton(lab: &Lab, args: &str, code: i32) -> ExitOutput {
    lab["web1"].shell(&format!("baton {args}")).assert_code(code)
}

/// Builds a release, deploys it, and returns the report.
#[track_caller]
fn deploy(lab: &Lab, version: &str, more: &str, code: i32) -> String {
    build(lab, version, more);
    baton(lab, &format!("deploy ./build -g web --version {version}"), code).stdout
}

/// Returns the JSON output of a command; `None` if it fails.
fn json(server: &LabServer, args: &str) -> Option<Value> {
    serde_json::from_str(&server.shell(&format!("baton {args} -o json")).stdout).ok()
}

/// Fetches `path` from the service on `server`.
#[track_caller]
fn page(server: &LabServer, path: &str) -> String {
    server.output(&format!("curl --silent --fail --max-time 30 127.0.0.1:{PORT}{path}"))
}

#[track_caller]
fn assert_version(lab: &Lab, version: &str) {
    for server in web_servers(lab) {
        assert_eq!(page(server, "/ready"), version, "{}", server.name);
    }
}
