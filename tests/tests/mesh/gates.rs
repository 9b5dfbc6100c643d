//! Gates between the stages of a rollout, evaluated against a real Prometheus that scrapes a real
//! HAProxy.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use baton_tests::binaries::ExitOutput;
use baton_tests::guide::command;
use baton_tests::haproxy;
use baton_tests::load_test::LoadTest;
use baton_tests::mesh::{MeshOptions, TestMesh};
use baton_tests::prometheus::{self, Prometheus};

const GUIDE: &str = include_str!("../../steps/gates.txt");

const REQUESTS_MAX: u32 = 20_000;

/// Returns the config table of a Prometheus gate.
fn gate(name: &str, server: &str, query: &str, requests: &str) -> String {
    format!(
        "[gates.{name}]\nprometheus = \"{server}\"\nquery = '{query}'\npass = \"< 0.01\"\nfail = \"> 0.05\"\n\
         requests = \"{requests}\"\nmin_requests = 10\n"
    )
}

#[test]
fn gate_decides_only_on_one_finite_value_after_enough_requests() {
    let Some(program) = prometheus::find() else { return };
    let mut mesh = TestMesh::start(2, "1");
    let prometheus = Prometheus::start(&program, mesh.dir(), &[]);
    let (server, enough) = (prometheus.address(), "vector(100)");
    let two = r#"vector(1) or label_replace(vector(2), "a", "b", "", "")"#;
    let cases = [
        ("good", server.as_str(), "vector(0.001)", enough, 0, "0.001 is < 0.01"),
        ("bad", &server, "vector(0.2)", enough, 3, "0.2 is > 0.05"),
        ("between", &server, "vector(0.03)", enough, 4, "0.03 is neither < 0.01"),
        ("missing", &server, "nothing_here", enough, 4, "found no data"),
        ("nan", &server, "vector(0) / vector(0)", enough, 4, "NaN"),
        ("two", &server, two, enough, 4, "2 series"),
        ("few", &server, "vector(0)", "vector(3)", 4, "had 3 requests"),
        ("wrong", &server, "sum(", enough, 4, "refuses the query"),
        ("down", "http://127.0.0.1:1", "vector(0)", enough, 4, "does not answer"),
    ];
    let all: String = cases
        .iter()
        .map(|(name, at, query, requests, ..)| gate(name, at, query, requests))
        .collect();
    mesh.add_config(1, &all);
    for (name, .., code, expected) in cases {
        let output = mesh.cli(1, &["gate", name, "-g", "web"]).assert_code(code).stdout;
        assert!(output.contains(expected), "{name}: {output}");
    }
    let unknown = mesh.cli(0, &["gate", "good", "-g", "web"]).assert_code(2).stderr;
    assert!(unknown.contains("[gates.good]"), "{unknown}");
}

/// Sends requests one at a time while a command runs. Returns the command's result, the number of
/// failed requests, and the total number of requests.
fn under_load(front: u16, command: impl FnOnce() -> ExitOutput + Send) -> (ExitOutput, u32, u32) {
    let send = || {
        let mut stream = TcpStream::connect(("127.0.0.1", front))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(b"GET / HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n\r\n")?;
        let mut response = [0; 12];
        stream.read_exact(&mut response)?;
        Ok::<_, std::io::Error>(response.ends_with(b"200"))
    };
    std::thread::scope(|scope| {
        let (command, mut failed, mut sent) = (scope.spawn(command), 0, 0);
        while !command.is_finished() && sent < REQUESTS_MAX {
            failed += u32::from(!send().unwrap_or(false));
            sent += 1;
            std::thread::sleep(Duration::from_millis(10));
        }
        (command.join().unwrap(), failed, sent)
    })
}

#[test]
fn ready_but_failing_release_reaches_only_its_canary_share() {
    let (Some(program), Some(balancer)) = (prometheus::find(), haproxy::find()) else { return };
    let mut trial = LoadTest::start(
        &balancer,
        MeshOptions { nodes: 3, canary: Some(10), ..MeshOptions::default() },
    );
    let (mesh, haproxy) = (&mut trial.mesh, &mut trial.balancer.haproxy);
    let metrics = prometheus::expose_metrics(haproxy, &balancer);
    let prometheus = Prometheus::start(&program, mesh.dir(), &[metrics]);
    let count = |metric: &str, labels: &str| {
        format!("sum(increase(haproxy_server_{metric}_total{{{labels}}}[${{window}}]))")
    };
    let updated = "server=~\"${updated}\"";
    let query = format!(
        "({} + {}) / {}",
        count("http_responses", &format!("{updated}, code=\"5xx\"")),
        count("response_errors", updated),
        count("sessions", updated)
    );
    let requests = count("sessions", "server=~'${servers}'");
    mesh.add_config(2, &gate("errors", &prometheus.address(), &query, &requests));
    command(GUIDE, "baton group set").run_in_mesh(mesh).assert_code(0);
    // The error guard would stop these releases before the gate does.
    mesh.cli(0, &["group", "set", "web", "--soak", "3s", "--error-guard", "off"]).assert_code(0);

    let deploy = |version: &str, mode: &str| {
        let source = mesh.release(version, mode);
        mesh.cli(0, &["deploy", &source, "-g", "web", "--version", version])
    };
    for (version, mode) in [("v2", "errors"), ("v2b", "mute")] {
        let (bad, failed, sent) = under_load(haproxy.frontend_port, || deploy(version, mode));
        let bad = bad.assert_code(3).stdout;
        assert!(bad.contains("the gate errors failed, as n3 has measured: "), "{bad}");
        println!("{mode}: {failed} of {sent} requests have failed");
        assert!(failed > 0 && failed <= sent / 10);
    }
    mesh.assert_version("v1");

    let (good, failed, _) = under_load(haproxy.frontend_port, || deploy("v3", ""));
    good.assert_code(0);
    assert_eq!(failed, 0, "requests have failed");
    mesh.assert_version("v3");

    drop(prometheus);
    let blind = deploy("v4", "").assert_code(4).stdout;
    assert!(blind.contains("does not answer") && blind.contains("rollout promote"), "{blind}");
    mesh.cli(1, &["rollout", "promote", "-g", "web"]).assert_code(0);
    mesh.cli(1, &["rollout", "show", "-g", "web", "--wait"]).assert_code(0);
    mesh.assert_version("v4");
}
