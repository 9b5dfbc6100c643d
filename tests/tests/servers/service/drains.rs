//! When a drain ends: connections that stay open, connections that keep arriving, and requests that
//! must not be cut.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use baton_tests::lab::Lab;
use baton_tests::mesh::wait;

use super::{PORT, address, assert_version, baton, build, deploy, json, start, web_servers};

const SHORT_DRAIN: &str = "[drain]\ntimeout = \"2s\"\n";

/// Request whose body has not been sent yet, like a slow upload.
struct SlowUpload(TcpStream);

impl SlowUpload {
    fn start(address: SocketAddr) -> Self {
        let mut stream = TcpStream::connect(address).unwrap();
        let head =
            "POST /echo HTTP/1.1\r\nHost: shop\r\nConnection: close\r\nContent-Length: 4\r\n\r\nab";
        stream.write_all(head.as_bytes()).unwrap();
        Self(stream)
    }

    /// Sends the rest of the body, and returns the response.
    fn finish(mut self) -> String {
        let mut response = String::new();
        self.0.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let _ = self.0.write_all(b"cd").and_then(|()| self.0.read_to_string(&mut response));
        response
    }
}

/// Restarts the group, and asserts that the drain waits for the uploads. They finish so late that
/// the service would otherwise have been killed.
fn assert_restart_waits_for(lab: &Lab, uploads: Vec<SlowUpload>) {
    baton(lab, "restart -g web --no-wait", 0);
    wait("a drain", || (json(&lab["web1"], "permit list")?[0]["begun"] == true).then_some(()));
    // A drain without open requests takes up to 3 s, and the service then has 2 s to stop.
    std::thread::sleep(Duration::from_secs(8));
    for upload in uploads {
        let response = upload.finish();
        assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("abcd"), "{response:?}");
    }
    let output = baton(lab, "rollout show -g web --wait", 0).stdout;
    assert!(!output.contains("still open"), "{output}");
}

fn balancer_address(lab: &Lab) -> SocketAddr {
    (lab["lb1"].address, 80).into()
}

#[test]
fn open_connections_end_with_the_timeout_and_are_counted() {
    let Some(lab) = start(&["web1"], "") else { return };
    deploy(&lab, "v1", SHORT_DRAIN, 0);
    let with_two_connections = |args: &str| {
        let _open = [(); 2].map(|()| SlowUpload::start(address(&lab["web1"])));
        let ended = baton(&lab, args, 0);
        let output = ended.stdout + &ended.stderr;
        assert!(output.contains("2 connections were still open after drain.timeout"), "{output}");
    };
    build(&lab, "v2", SHORT_DRAIN);
    with_two_connections("deploy ./build -g web --version v2");
    assert_version(&lab, "v2");
    with_two_connections("restart -g web");
    with_two_connections("rollback -g web");
    assert_version(&lab, "v1");
    with_two_connections("guard -- true");
}

#[test]
fn open_connection_does_not_keep_the_old_slot_running() {
    let Some(lab) = start(&["web1", "lb1"], "second_port = 8001\n") else { return };
    deploy(&lab, "v1", SHORT_DRAIN, 0);
    lab.start_balancer();
    let _open = SlowUpload::start(balancer_address(&lab));
    let output = deploy(&lab, "v2", SHORT_DRAIN, 0);
    assert!(output.contains("1 connection was still open"), "{output}");
    assert_eq!(lab["web1"].shell("curl --silent web1:{8000,8001}/ready").stdout, "v2");
}

#[test]
fn arriving_connections_fail_the_drain_unless_its_timeout_is_zero() {
    let Some(lab) = start(&["web1"], "") else { return };
    deploy(&lab, "v1", SHORT_DRAIN, 0);
    let (service, is_over) = (address(&lab["web1"]), AtomicBool::new(false));
    let output = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut open = Vec::new();
            for _ in (0..300).take_while(|_| !is_over.load(Relaxed)) {
                open.extend(TcpStream::connect(service));
                std::thread::sleep(Duration::from_millis(500));
            }
        });
        let output = deploy(&lab, "v2", SHORT_DRAIN, 3);
        deploy(&lab, "v3", "[drain]\ntimeout = '0s'\n", 0);
        is_over.store(true, Relaxed);
        output
    });
    assert!(
        output.contains("new connections keep arriving") && output.contains("\"0s\""),
        "{output}"
    );
    assert_version(&lab, "v3");
}

#[test]
fn release_with_a_hard_coded_port_is_drained_at_the_group_port() {
    let Some(lab) = start(&["web1"], "") else { return };
    build(&lab, "v1", "");
    lab["web1"].output(&format!("sed -i 's/${{port}}/{PORT}/' build/baton.toml"));
    baton(&lab, "deploy ./build -g web --version v1", 0);
    assert_restart_waits_for(&lab, vec![SlowUpload::start(address(&lab["web1"]))]);
}

#[test]
fn drain_waits_for_requests_from_before_an_haproxy_reload() {
    let Some(lab) = start(&["web1", "web2", "lb1"], "") else { return };
    deploy(&lab, "v1", "", 0);
    lab.start_balancer();
    let balancer = &lab["lb1"];
    let uploads = Vec::from([(); 2].map(|()| SlowUpload::start(balancer_address(&lab))));
    let sessions = |name: &str| {
        let ask = r#"import socket; it = socket.socket(socket.AF_UNIX); it.connect("/run/haproxy/admin.sock"); it.send(b"show stat\n"); print(it.makefile().read())"#;
        format!("python3 -c '{ask}' | grep ^web,{name}, | cut -d, -f5")
    };
    for server in web_servers(&lab) {
        balancer.wait_for(&format!("{} | grep -x 1", sessions(&server.name)));
    }
    balancer.output("systemctl reload haproxy");
    // The new HAProxy process does not know these sessions.
    balancer.wait_for(&format!("{} | grep -x 0", sessions("web1")));
    assert_restart_waits_for(&lab, uploads);
    check_drain_with_upgrade_like_reason(&lab);
}

fn check_drain_with_upgrade_like_reason(lab: &Lab) {
    let check = "curl --silent --output /dev/null --write-out '%{http_code}' web2:7401/web";
    assert_eq!(lab["web1"].output(check), "200");
    baton(lab, "drain web2 --reason 'upgrade of baton to 0.2 by hand'", 0);
    assert_eq!(lab["web1"].output(check), "503");
}
