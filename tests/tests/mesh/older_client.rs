//! CI job that still has the program of the last release.

use std::process::Command;

use baton_tests::programs::{installed, run};
use baton_tests::released;

use crate::remote::{new_key, open_mesh};

#[test]
fn the_released_program_deploys_with_a_new_key() {
    let Some(dpkg) = installed("dpkg-deb") else { return };
    let (package, (mesh, address)) = (released::package(), open_mesh());
    let (unpacked, key) = (mesh.dir().join("released"), new_key(&mesh, "ci", "web", "web"));
    run(Command::new(dpkg).arg("-x").arg(package).arg(&unpacked)).code(0);
    for version in ["v1", "v2", "v1"] {
        let mut job = Command::new(unpacked.join("usr/bin/baton"));
        job.env("BATON_KEY", &key).args(["--remote", &address, "deploy"]);
        run(job.args([&mesh.release(version, ""), "--version", version])).code(0);
        mesh.assert_version(version);
    }
}
