//! End of a drain: connections that stay open, connections that keep arriving, and requests that must not be cut.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use baton_tests::haproxy;
use baton_tests::mesh::{Balancer, Mesh, Plan, wait};
use baton_tests::programs::{Ended, run};
use baton_tests::watched::Watched;

const SHORT: &str = "[drain]\ntimeout = \"2s\"\n";

/// Request whose body has not been sent yet, like a slow upload.
struct Upload(TcpStream);

impl Upload {
    fn begin(port: u16) -> Self {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let head =
            "POST /echo HTTP/1.1\r\nHost: shop\r\nConnection: close\r\nContent-Length: 4\r\n\r\nab";
        stream.write_all(head.as_bytes()).unwrap();
        Self(stream)
    }

    /// Sends the rest, and returns the answer.
    fn finish(mut self) -> String {
        let mut answer = String::new();
        self.0.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let _ = self.0.write_all(b"cd").and_then(|()| self.0.read_to_string(&mut answer));
        answer
    }
}

fn deploy(mesh: &Mesh, version: &str, drain: &str) -> Ended {
    let source = mesh.release_with(version, drain);
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", version])
}

/// Starts a mesh of one server, whose restart is allowed.
fn single() -> Mesh {
    let mesh = Mesh::start(1, "1");
    mesh.cli(0, &["group", "set", "web", "--allow-downtime"]).code(0);
    mesh
}

/// Restarts the group, and finishes the uploads only when a service that was not waited for would have been killed.
fn assert_restart_waits_for(mesh: &Mesh, uploads: Vec<Upload>) {
    mesh.cli(0, &["restart", "-g", "web", "--no-wait"]).code(0);
    mesh.holder(0);
    // A drain without open requests takes up to 3 s, and the service then has 2 s to stop.
    std::thread::sleep(Duration::from_secs(8));
    for upload in uploads {
        let answer = upload.finish();
        assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("abcd"), "{answer:?}");
    }
    let ended = mesh.cli(0, &["rollout", "status", "-g", "web", "--wait"]).code(0);
    assert!(!ended.stdout.contains("still open"), "{}", ended.stdout);
}

#[test]
fn open_connections_end_with_the_timeout_and_are_counted() {
    let mesh = single();
    deploy(&mesh, "v1", SHORT).code(0);
    let with_two_connections = |work: &dyn Fn() -> Ended| {
        let _open = [(); 2].map(|()| Upload::begin(mesh.ports()[0]));
        let Ended { stdout, stderr, .. } = work().code(0);
        let said = stdout + &stderr;
        assert!(said.contains("2 connections were still open after drain.timeout"), "{said}");
    };
    with_two_connections(&|| deploy(&mesh, "v2", SHORT));
    mesh.assert_version("v2");
    with_two_connections(&|| mesh.cli(0, &["restart", "-g", "web"]));
    with_two_connections(&|| mesh.cli(0, &["rollout", "rollback", "-g", "web"]));
    mesh.assert_version("v1");
    with_two_connections(&|| run(&mut mesh.shell(0, "baton guard -- true")));
}

#[test]
fn an_open_connection_does_not_keep_the_old_one_of_two_instances() {
    let Some(program) = haproxy::find() else { return };
    let plan = Plan { nodes: 1, side_by_side: true, balancer: Balancer::Read, ..Plan::default() };
    let mesh = Mesh::start_as(plan);
    deploy(&mesh, "v1", SHORT).code(0);
    let balancer = Watched::start(&program, &mesh, |text| text);
    let _open = Upload::begin(balancer.haproxy.front);
    let said = deploy(&mesh, "v2", SHORT).code(0).stdout;
    assert!(said.contains("1 connection was still open"), "{said}");
    mesh.assert_version("v2");
}

#[test]
fn connections_that_keep_arriving_fail_the_drain_until_a_release_says_otherwise() {
    let mesh = single();
    deploy(&mesh, "v1", SHORT).code(0);
    let (port, is_over) = (mesh.ports()[0], AtomicBool::new(false));
    let (failed, forced) = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut open = Vec::new();
            for _ in (0..300).take_while(|_| !is_over.load(Relaxed)) {
                open.extend(TcpStream::connect(("127.0.0.1", port)));
                std::thread::sleep(Duration::from_millis(500));
            }
        });
        let both = (deploy(&mesh, "v2", SHORT), deploy(&mesh, "v3", "[drain]\ntimeout = '0s'\n"));
        is_over.store(true, Relaxed);
        both
    });
    let said = failed.code(3).stdout;
    assert!(said.contains("new connections keep arriving") && said.contains("\"0s\""), "{said}");
    forced.code(0);
    mesh.assert_version("v3");
}

#[test]
fn a_release_that_does_not_name_the_variable_port_is_drained_at_the_port_of_its_group() {
    let mesh = single();
    let (source, port) = (mesh.release("v1", ""), mesh.ports()[0]);
    let definition = format!("{source}/baton.toml");
    let text = std::fs::read_to_string(&definition).unwrap();
    std::fs::write(definition, text.replace("${port}", &port.to_string())).unwrap();
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", "v1"]).code(0);
    assert_restart_waits_for(&mesh, vec![Upload::begin(port)]);
}

#[test]
fn a_drain_waits_for_the_requests_of_haproxy_from_before_its_reload() {
    let Some(program) = haproxy::find() else { return };
    let mesh = Mesh::start_as(Plan { nodes: 2, balancer: Balancer::Read, ..Plan::default() });
    mesh.deploy("v1");
    let mut balancer = Watched::start(&program, &mesh, |text| text);
    let uploads = Vec::from([(); 2].map(|()| Upload::begin(balancer.haproxy.front)));
    for node in &mesh.nodes {
        wait("each server has an upload", || {
            (balancer.haproxy.sessions(&node.name) == 1).then_some(())
        });
    }
    balancer.haproxy.reload(&program);
    assert_eq!(balancer.haproxy.sessions("n1"), 0, "the new process knows nothing of them");
    assert_restart_waits_for(&mesh, uploads);
}

#[test]
fn a_reason_that_sounds_like_an_upgrade_drains_the_server() {
    let mesh = Mesh::start_as(Plan { nodes: 2, balancer: Balancer::Read, ..Plan::default() });
    mesh.deploy("v1");
    mesh.cli(0, &["drain", "n2", "--reason", "upgrade of baton to 0.2 by hand"]).code(0);
    let mut check = TcpStream::connect(("127.0.0.1", mesh.nodes[1].agent_port.unwrap())).unwrap();
    let mut answer = String::new();
    check.write_all(b"GET /web HTTP/1.0\r\n\r\n").unwrap();
    check.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
}
