//! Checks the guarantee of `docs/reference/sites.md`: behind an nginx site that baton generates, an
//! application behaves as it does without a proxy.

mod behaviors;
mod files;
mod php;
mod rollouts;

use std::process::Command;

use crate::groups::run_logged;
use baton_tests::binaries::run;
use baton_tests::lab::{Lab, LabImage, LabServer};

/// Option that gives a group the certificate of the lab.
pub(crate) const CERTIFICATE: &str = "--certificate /srv/tls/chain.pem,/srv/tls/key.pem";

/// Gives each machine a certificate for `*.shop.example`, and resolves these names to `lb1`.
pub(crate) fn set_up_names_and_certificate(lab: &Lab) {
    let directory = tempfile::tempdir().unwrap();
    let make = "openssl req -x509 -days 90 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.example \
                -addext 'subjectAltName=DNS:shop.example,DNS:*.shop.example' -keyout key.pem -out chain.pem";
    run(Command::new("sh").args(["-c", make]).current_dir(&directory)).assert_code(0);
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
fn start(system: LabImage, names: &[&str]) -> Option<Lab> {
    let lab = Lab::start_with(system, names.iter().copied())?;
    lab.install_baton();
    lab.allow_ssh("web1");
    lab.form_mesh();
    set_up_names_and_certificate(&lab);
    Some(lab)
}

/// Creates a group with a short `--min-healthy`.
#[track_caller]
fn create_group(lab: &Lab, group: &str, options: &str) {
    run_logged(
        &lab["web1"],
        &format!(
            "baton group create {group} {options} --yes && baton group set {group} --min-healthy 1s"
        ),
        0,
    );
}

/// Returns the status for each of these paths below an address.
fn statuses(client: &LabServer, address: &str, paths: &str) -> String {
    client.output(&format!("for path in {paths}; do curl -sm 20 -o /dev/null -w '%{{http_code}}\\n' {address}$path; done | xargs"))
}
