//! Compatibility with CI jobs and daemons that still use the binary of the last release.

use std::path::Path;
use std::process::Command;

use baton_tests::binaries::{baton, find_installed, run};
use baton_tests::mesh::{MeshOptions, TestMesh, wait};
use baton_tests::ports::free_port;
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

#[test]
fn old_and_new_daemons_distribute_in_both_directions_and_take_uploads_from_a_new_client() {
    let Some(dpkg) = find_installed("dpkg-deb") else { return };
    let unpacked = tempfile::tempdir().unwrap();
    run(Command::new(dpkg).arg("-x").arg(released::package()).arg(unpacked.path())).assert_code(0);
    let (old, address) =
        (unpacked.path().join("usr/bin/baton"), format!("127.0.0.1:{}", free_port()));
    let mut mesh =
        TestMesh::start_with(MeshOptions { nodes: 3, binary: &old, ..MeshOptions::default() });
    let restart = |mesh: &mut TestMesh, index, command: &mut Command| {
        mesh.kill_daemon(index);
        mesh.launch(index, command);
        mesh.settle();
    };
    restart(&mut mesh, 0, &mut Command::new(baton()));
    restart(&mut mesh, 1, Command::new(&old).env("BATON_REMOTE_LISTEN", &address));
    let small_files = |mesh: &TestMesh, version: &str| {
        let source = mesh.release(version, "");
        for number in 0..300 {
            let text = format!("page {number} of {version}\n").repeat(100);
            std::fs::write(Path::new(&source).join(number.to_string()), text).unwrap();
        }
        source
    };
    let saved_bytes = |mesh: &TestMesh, version: &str| {
        let transfers =
            baton_tests::api::get(&mesh.data_dir(0).join("baton.sock"), "/v1/transfers").unwrap();
        let transfer =
            transfers.as_array().unwrap().iter().find(|transfer| transfer["version"] == version);
        transfer.unwrap()["bytes_saved_sending"].as_u64().unwrap()
    };
    let deploy_on_new_daemon = |mesh: &TestMesh, version| {
        let source = small_files(mesh, version);
        mesh.cli(0, &["deploy", &source, "-g", "web", "--version", version]).assert_code(0);
        mesh.assert_version(version);
    };
    deploy_on_new_daemon(&mesh, "v1");
    assert!(saved_bytes(&mesh, "v1") > 400_000);

    let mut job = Command::new(baton());
    job.env("BATON_KEY", new_key(&mesh, "ci", "web", "web")).args(["--remote", &address, "deploy"]);
    run(job.args([&small_files(&mesh, "v2"), "--version", "v2"])).assert_code(0);
    mesh.assert_version("v2");

    (1..3).for_each(|index| restart(&mut mesh, index, &mut Command::new(baton())));
    wait("the level rises", || (mesh.cli(0, &["level", "raise"]).code == 0).then_some(()));
    deploy_on_new_daemon(&mesh, "v3");
    assert!(saved_bytes(&mesh, "v3") > 400_000);
}

#[test]
fn client_of_0_6_0_is_told_to_upgrade() {
    let Some(dpkg) = find_installed("dpkg-deb") else { return };
    let (package, (mesh, address)) =
        (released::package_of(released::FORMAT_6_COMMIT), start_remote_mesh());
    let unpacked = mesh.dir().join("released");
    run(Command::new(dpkg).arg("-x").arg(package).arg(&unpacked)).assert_code(0);
    let mut job = Command::new(unpacked.join("usr/bin/baton"));
    job.env("BATON_KEY", new_key(&mesh, "ci", "web", "web")).args(["--remote", &address, "deploy"]);
    let refusal = run(job.args([&mesh.release("v1", ""), "--version", "v1"])).assert_code(2).stderr;
    assert!(refusal.contains("upgrade baton on this machine"), "{refusal}");
}
