//! The promises of `docs/reference/sites.md`: behind a site that baton writes, an application works as it does alone.

mod behaviors;
mod files;
mod php;
mod rollouts;

use std::process::Command;

use baton_tests::lab::{Lab, Server, System};
use baton_tests::programs::run;

/// Option that gives a group the certificate of the lab.
pub(crate) const CERTIFICATE: &str = "--certificate /srv/tls/chain.pem,/srv/tls/key.pem";

/// Gives each machine a certificate for `*.shop.example`, and lets these names lead to `lb1`.
pub(crate) fn name_sites(lab: &Lab) {
    let directory = tempfile::tempdir().unwrap();
    let make = "openssl req -x509 -days 90 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.example \
                -addext 'subjectAltName=DNS:shop.example,DNS:*.shop.example' -keyout key.pem -out chain.pem";
    run(Command::new("sh").args(["-c", make]).current_dir(&directory)).code(0);
    for server in lab.servers() {
        server.copy_files(directory.path(), "/srv/tls");
        let names = "shop.example php.shop.example files.shop.example other.shop.example";
        server.output(&format!(
            "echo {} {names} >>/etc/hosts && echo cacert=/srv/tls/chain.pem >.curlrc",
            lab["lb1"].address
        ));
    }
}

/// Starts a mesh with the witness `lb1`. Root on `web1` can log in everywhere.
fn start(system: System, names: &[&str]) -> Option<Lab> {
    let lab = Lab::start_with(system, names.iter().copied())?;
    lab.install_baton();
    lab.allow_ssh("web1");
    lab.form_mesh();
    name_sites(&lab);
    Some(lab)
}

/// Runs a line on a server, and returns all output. The line must end with this exit code.
#[track_caller]
fn say(server: &Server, line: &str, code: i32) -> String {
    let said = server.shell(&format!("({line}) 2>&1")).code(code).stdout;
    println!("$ {line}\n{said}");
    said
}

/// Creates a group whose servers are quickly proven.
#[track_caller]
fn create(lab: &Lab, group: &str, options: &str) {
    say(
        &lab["web1"],
        &format!(
            "baton group create {group} {options} --yes && baton group set {group} --min-healthy 1s"
        ),
        0,
    );
}

/// Returns the status for each of these paths below an address.
fn statuses(client: &Server, address: &str, paths: &str) -> String {
    client.output(&format!("for path in {paths}; do curl -sm 20 -o /dev/null -w '%{{http_code}}\\n' {address}$path; done | xargs"))
}
