//! Uploads of finished files with a key: what they send, and how they get past lost connections and
//! full disks.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use baton_mesh::trust::credential::Signer;
use baton_tests::binaries::{baton, run};
use baton_tests::mesh::TestMesh;
use baton_tests::ports::free_port;
use baton_tests::pseudo_random_bytes;
use baton_tests::tcp_proxy::{LinkShape, TcpProxy};
use rustix::process::{Pid, Signal, kill_process};

use super::{job_command, new_key, run_job, start_remote_mesh};

/// Returns the directory of a release with 4 MB of random bytes, and 3 MB of text in small files.
fn large_release(mesh: &TestMesh, version: &str) -> String {
    let source = mesh.release(version, "");
    std::fs::write(Path::new(&source).join("video"), pseudo_random_bytes(4_000_000)).unwrap();
    for number in 0..1000 {
        let text = format!("export const order{number} = {{ kind: 'order' }};\n").repeat(70);
        std::fs::write(Path::new(&source).join(format!("{number}.js")), text).unwrap();
    }
    source
}

/// Lets the third node accept deployments too, and returns its address.
fn open_third_node(mesh: &mut TestMesh) -> String {
    let address = format!("127.0.0.1:{}", free_port());
    mesh.kill_daemon(2);
    mesh.launch(2, Command::new(baton()).env("BATON_REMOTE_LISTEN", &address));
    mesh.settle();
    address
}

#[test]
fn upload_is_compressed_resumes_when_cut_and_any_server_knows_its_chunks() {
    let (mut mesh, address) = start_remote_mesh();
    let (other_address, key) = (open_third_node(&mut mesh), new_key(&mesh, "ci", "web", "web"));
    let deploy = |proxy: &TcpProxy, version| {
        let arguments = ["deploy", &large_release(&mesh, version), "--version", version];
        let output = run_job(&key, &proxy.address.to_string(), &arguments).assert_code(0);
        mesh.assert_version(version);
        (proxy.take_uploaded_bytes(), output)
    };
    let shape = LinkShape { cut_after: Some(2_500_000), ..LinkShape::default() };
    let (bytes, output) = deploy(&TcpProxy::start(address.parse().unwrap(), shape), "v1");
    assert!((4_000_000..5_500_000).contains(&bytes), "{bytes}: {output:?}");
    assert!(output.stderr.contains("Trying to resume the upload"), "{output:?}");
    assert!(output.stdout.contains("saved by compression"), "{output:?}");

    let other_proxy = TcpProxy::start(other_address.parse().unwrap(), LinkShape::default());
    let (bytes, output) = deploy(&other_proxy, "v2");
    assert!(bytes < 100_000 && output.stdout.contains("uploaded 2 B of"), "{bytes}: {output:?}");
}

#[test]
fn release_file_goes_to_the_next_server_if_a_disk_is_full() {
    let (mut mesh, address) = start_remote_mesh();
    let (other_address, key) = (open_third_node(&mut mesh), new_key(&mesh, "ci", "web", "web"));
    // A sparse file in the key's cache uses up all the room that the key may have.
    let key_id = key.parse::<Signer>().unwrap().credential().key;
    let cache = mesh.data_dir(1).join(format!("uploads/keys/{key_id}/chunks"));
    std::fs::create_dir_all(&cache).unwrap();
    std::fs::File::create(cache.join("filler")).unwrap().set_len(1 << 42).unwrap();
    let file = mesh.dir().join("v1.release").display().to_string();
    let sign = ["release", "sign", &large_release(&mesh, "v1"), "--version", "v1", "--to", &file];
    run(Command::new(baton()).env("BATON_KEY", &key).args(sign)).assert_code(0);

    let refused = run_job(&key, &address, &["deploy", &file]).assert_code(2).stderr;
    assert!(refused.contains("the upload has failed: it needs"), "{refused}");
    let output =
        run_job(&key, &format!("{address},{other_address}"), &["deploy", &file]).assert_code(0);
    assert!(output.stderr.contains("Trying the next server"), "{output:?}");
    mesh.assert_version("v1");
}

#[test]
fn runner_that_is_paused_after_its_upload_connects_again() {
    let (mesh, address) = start_remote_mesh();
    let (key, source) = (new_key(&mesh, "ci", "web", "web"), mesh.release("v1", ""));
    let mut command = job_command(&key, &address, &["deploy", &source, "--version", "v1"]);
    let mut runner = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(runner.stdout.take().unwrap());
    assert!(output.by_ref().lines().any(|line| line.unwrap().starts_with("uploaded ")));
    // The runner is paused while it waits for a response. If it is paused between its check of a
    // connection and its write, it cannot tell whether the request has arrived, and must fail.
    mesh.freeze(1);
    std::thread::sleep(Duration::from_secs(1));
    kill_process(Pid::from_child(&runner), Signal::STOP).unwrap();
    mesh.thaw(1);
    // The server closes a connection that is idle for 30 s.
    std::thread::sleep(Duration::from_secs(35));
    kill_process(Pid::from_child(&runner), Signal::CONT).unwrap();
    let mut rest = String::new();
    output.read_to_string(&mut rest).unwrap();
    assert!(runner.wait().unwrap().success(), "{rest}");
    mesh.assert_version("v1");
}
