//! Compatibility with a CI job that still uses the binary of the last release.

use std::process::Command;

use baton_tests::binaries::{find_installed, run};
use baton_tests::released;

use crate::remote::{new_key, start_remote_mesh};

#[test]
fn released_binary_deploys_with_a_new_key() {
    let Some(dpkg) = find_installed("dpkg-deb") else { return };
    let (package, (mesh, address)) = (released::package(), start_remote_mesh());
    let (unpacked, key) = (mesh.dir().join("released"), new_key(&mesh, "ci", "web", "web"));
    run(Command::new(dpkg).arg("-x").arg(package).arg(&unpacked)).assert_code(0);
    for version in ["v1", "v2", "v1"] {
        let mut job = Command::new(unpacked.join("usr/bin/baton"));
        job.env("BATON_KEY", &key).args(["--remote", &address, "deploy"]);
        run(job.args([&mesh.release(version, ""), "--version", version])).assert_code(0);
        mesh.assert_version(version);
    }
}
