//! End of a drain: connections that stay open, connections that keep arriving, and requests that must not be cut.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use baton_tests::lab::Lab;
use baton_tests::mesh::wait;

use super::{PORT, address, assert_version, baton, build, deploy, json, start, webs};

const SHORT: &str = "[drain]\ntimeout = \"2s\"\n";

/// Request whose body has not been sent yet, like a slow upload.
struct Upload(TcpStream);

impl Upload {
    fn begin(address: SocketAddr) -> Self {
        let mut stream = TcpStream::connect(address).unwrap();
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

/// Restarts the group, and finishes the uploads only when a service that was not waited for would have been killed.
fn assert_restart_waits_for(lab: &Lab, uploads: Vec<Upload>) {
    baton(lab, "restart -g web --no-wait", 0);
    wait("a drain", || (json(&lab["web1"], "permits")?[0]["begun"] == true).then_some(()));
    // A drain without open requests takes up to 3 s, and the service then has 2 s to stop.
    std::thread::sleep(Duration::from_secs(8));
    for upload in uploads {
        let answer = upload.finish();
        assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("abcd"), "{answer:?}");
    }
    let said = baton(lab, "rollout status -g web --wait", 0).stdout;
    assert!(!said.contains("still open"), "{said}");
}

fn front(lab: &Lab) -> SocketAddr {
    (lab["lb1"].address, 80).into()
}

#[test]
fn open_connections_end_with_the_timeout_and_are_counted() {
    let Some(lab) = start(&["web1"], "") else { return };
    deploy(&lab, "v1", SHORT, 0);
    let with_two_connections = |words: &str| {
        let _open = [(); 2].map(|()| Upload::begin(address(&lab["web1"])));
        let ended = baton(&lab, words, 0);
        let said = ended.stdout + &ended.stderr;
        assert!(said.contains("2 connections were still open after drain.timeout"), "{said}");
    };
    build(&lab, "v2", SHORT);
    with_two_connections("deploy ./build -g web --version v2");
    assert_version(&lab, "v2");
    with_two_connections("restart -g web");
    with_two_connections("rollout rollback -g web");
    assert_version(&lab, "v1");
    with_two_connections("guard -- true");
}

#[test]
fn an_open_connection_does_not_keep_the_old_one_of_two_instances() {
    let Some(lab) = start(&["web1", "lb1"], "second_port = 8001\n") else { return };
    deploy(&lab, "v1", SHORT, 0);
    lab.start_balancer();
    let _open = Upload::begin(front(&lab));
    let said = deploy(&lab, "v2", SHORT, 0);
    assert!(said.contains("1 connection was still open"), "{said}");
    assert_eq!(lab["web1"].shell("curl --silent web1:{8000,8001}/ready").stdout, "v2");
}

#[test]
fn connections_that_keep_arriving_fail_the_drain_until_a_release_says_otherwise() {
    let Some(lab) = start(&["web1"], "") else { return };
    deploy(&lab, "v1", SHORT, 0);
    let (service, is_over) = (address(&lab["web1"]), AtomicBool::new(false));
    let said = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut open = Vec::new();
            for _ in (0..300).take_while(|_| !is_over.load(Relaxed)) {
                open.extend(TcpStream::connect(service));
                std::thread::sleep(Duration::from_millis(500));
            }
        });
        let said = deploy(&lab, "v2", SHORT, 3);
        deploy(&lab, "v3", "[drain]\ntimeout = '0s'\n", 0);
        is_over.store(true, Relaxed);
        said
    });
    assert!(said.contains("new connections keep arriving") && said.contains("\"0s\""), "{said}");
    assert_version(&lab, "v3");
}

#[test]
fn a_release_that_does_not_name_the_variable_port_is_drained_at_the_port_of_its_group() {
    let Some(lab) = start(&["web1"], "") else { return };
    build(&lab, "v1", "");
    lab["web1"].output(&format!("sed -i 's/${{port}}/{PORT}/' build/baton.toml"));
    baton(&lab, "deploy ./build -g web --version v1", 0);
    assert_restart_waits_for(&lab, vec![Upload::begin(address(&lab["web1"]))]);
}

#[test]
fn a_drain_waits_for_the_requests_of_haproxy_from_before_its_reload() {
    let Some(lab) = start(&["web1", "web2", "lb1"], "") else { return };
    deploy(&lab, "v1", "", 0);
    lab.start_balancer();
    let balancer = &lab["lb1"];
    let uploads = Vec::from([(); 2].map(|()| Upload::begin(front(&lab))));
    let sessions = |name: &str| {
        let ask = r#"import socket; it = socket.socket(socket.AF_UNIX); it.connect("/run/haproxy/admin.sock"); it.send(b"show stat\n"); print(it.makefile().read())"#;
        format!("python3 -c '{ask}' | grep ^web,{name}, | cut -d, -f5")
    };
    for server in webs(&lab) {
        balancer.wait_for(&format!("{} | grep -x 1", sessions(&server.name)));
    }
    balancer.output("systemctl reload haproxy");
    // The new process knows nothing of them.
    balancer.wait_for(&format!("{} | grep -x 0", sessions("web1")));
    assert_restart_waits_for(&lab, uploads);
    a_reason_that_sounds_like_an_upgrade_drains_the_server(&lab);
}

fn a_reason_that_sounds_like_an_upgrade_drains_the_server(lab: &Lab) {
    let check = "curl --silent --output /dev/null --write-out '%{http_code}' web2:7401/web";
    assert_eq!(lab["web1"].output(check), "200");
    baton(lab, "drain web2 --reason 'upgrade of baton to 0.2 by hand'", 0);
    assert_eq!(lab["web1"].output(check), "503");
}
