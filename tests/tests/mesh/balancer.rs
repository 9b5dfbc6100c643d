//! How permits depend on the state of a real HAProxy. `baton lb haproxy` configures it, and it does
//! not retry failed requests.

use std::time::{Duration, Instant};

use baton_tests::haproxy;
use baton_tests::mesh::{BalancerMode, MeshOptions, TestMesh, wait};
use baton_tests::monitored_haproxy::MonitoredHaproxy;
use baton_tests::prober::{PortProber, probe};

/// Starts a mesh on its first version, with HAProxy in front of it.
fn start_behind_haproxy(
    count: usize,
    cap: &str,
    change: fn(String) -> String,
) -> Option<(TestMesh, MonitoredHaproxy)> {
    let program = haproxy::find()?;
    let plan = MeshOptions {
        nodes: count,
        max_unavailable: cap,
        balancer: BalancerMode::Monitored,
        ..MeshOptions::default()
    };
    let mesh = TestMesh::start_with(plan);
    mesh.deploy("v1");
    let balancer = MonitoredHaproxy::start(&program, &mesh, change);
    Some((mesh, balancer))
}

fn roll_out(mesh: &TestMesh, version: &str) {
    let source = mesh.release(version, "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", version, "--no-wait"])
        .assert_code(0);
}

fn wait_for_the_end(mesh: &TestMesh) {
    let waits = ["rollout", "show", "-g", "web", "--wait", "--timeout", "120s"];
    // The command also ends when the rollout is blocked, so repeat it.
    wait("the rollout ends", || (mesh.cli(0, &waits).code == 0).then_some(()));
}

#[test]
fn permit_closes_only_after_balancer_reports_server_up() {
    // HAProxy learns of the service's return long after the service has been ready for
    // `min_healthy`.
    let slow = |text: String| text.replace("agent-inter 500ms", "agent-inter 5s");
    let Some((mesh, balancer)) = start_behind_haproxy(2, "1", slow) else { return };
    roll_out(&mesh, "v2");
    let mut waited = Duration::ZERO;
    for _ in 0..2 {
        let holder = mesh.nodes[mesh.holder(0)].name.clone();
        let port = mesh.nodes.iter().find(|node| node.name == holder).unwrap().service_port;
        wait("it runs the new version", || (probe(port)? == "v2").then_some(()));
        let ready = Instant::now();
        wait("its permit closes", || {
            let permits = mesh.json(0, "permit list")?;
            let held = permits.as_array()?.iter().any(|it| it["node"] == *holder);
            (!held).then_some(())
        });
        assert_eq!(balancer.haproxy.state(&holder), "UP 100", "{holder}");
        waited = waited.max(ready.elapsed());
    }
    assert!(
        waited > Duration::from_secs(2),
        "min_healthy is 1 s, and no permit waited: {waited:?}"
    );
    wait_for_the_end(&mesh);
}

#[test]
fn a_server_in_maintenance_counts_as_down_and_stays_there() {
    let Some((mesh, balancer)) = start_behind_haproxy(5, "2", |text| text) else { return };
    balancer.haproxy.send_command("set server web/n2 state maint");
    wait("the leader knows that n2 is in MAINT", || {
        let status = mesh.json(mesh.leader(), "status")?;
        // Until HAProxy has been read for the first time, every server is unavailable for another
        // reason.
        status["groups"][0]["unavailable"]["n2"].as_str()?.contains("MAINT").then_some(())
    });
    let prober = PortProber::start(&mesh.ports());
    // Give n2 the release first, so that it could be chosen as the first server of the rollout,
    // which is updated alone.
    mesh.cli(0, &["release", "seed", &mesh.release("v2", ""), "--version", "v2"]).assert_code(0);
    mesh.cli(1, &["release", "get", "v2", "--to", mesh.dir().join("copy").to_str().unwrap()])
        .assert_code(0);
    mesh.cli(0, &["deploy", "v2", "-g", "web", "--no-wait"]).assert_code(0);
    // The rollout is blocked only after the other servers have been updated, one at a time.
    let updated = |port: &u16| probe(*port).as_deref() == Some("v2");
    for count in 1..=4 {
        wait("n2 holds up no other server", || {
            (mesh.ports().iter().filter(|port| updated(port)).count() >= count).then_some(())
        });
    }
    wait("it names n2", || {
        mesh.wait_for_blocker(0).contains("lb's balancer has n2 in MAINT").then_some(())
    });
    assert_eq!(balancer.haproxy.state("n2").split(' ').next(), Some("MAINT"));
    let downtime = prober.finish();
    assert!(downtime.max_down <= 2, "2 may be down, and n2 is: {downtime:?}");
    balancer.haproxy.send_command("set server web/n2 state ready");
    wait_for_the_end(&mesh);
    mesh.assert_version("v2");
}

#[test]
fn server_missing_from_balancer_gets_no_permit_until_added() {
    let Some((mesh, mut balancer)) = start_behind_haproxy(3, "1", |text| text) else { return };
    let (program, file) = (haproxy::find().unwrap(), balancer.haproxy.config.clone());
    let text = std::fs::read_to_string(&file).unwrap();
    let others: Vec<_> = text.lines().filter(|line| !line.contains("server n3 ")).collect();
    std::fs::write(&file, others.join("\n") + "\n").unwrap();
    balancer.haproxy.restart(&program);
    roll_out(&mesh, "v2");
    let reason = mesh.wait_for_blocker(0);
    assert!(reason.contains("no server n3; to add it, on lb: baton lb haproxy -g web"), "{reason}");
    assert_eq!(mesh.json(0, "permit list").unwrap().as_array().unwrap().len(), 0);
    let apply = ["lb", "haproxy", "-g", "web", "--reload", "true", "--apply"];
    mesh.cli(0, &[&apply[..], &[file.to_str().unwrap()]].concat()).assert_code(0);
    balancer.haproxy.restart(&program);
    wait_for_the_end(&mesh);
    mesh.assert_version("v2");
}

#[test]
fn no_permit_closes_while_the_balancers_witness_is_down() {
    // HAProxy notices the drain and the return late, so the permit stays open until the witness is
    // killed.
    let slow = |text: String| text.replace("agent-inter 500ms", "agent-inter 5s");
    let Some((mesh, mut balancer)) = start_behind_haproxy(3, "1", slow) else { return };
    roll_out(&mesh, "v2");
    let holder = wait("a permit that has begun", || {
        let permits = mesh.json(0, "permit list")?;
        let begun = permits.as_array()?.iter().find(|it| it["begun"] == true)?;
        begun["node"].as_str().map(str::to_owned)
    });
    balancer.kill_witness();
    let reason = mesh.wait_for_blocker(0);
    assert!(reason.contains("lb, which watches the balancer of web, is silent"), "{reason}");
    let permits = mesh.json(0, "permit list").unwrap();
    let holders: Vec<_> = permits.as_array().unwrap().iter().map(|it| &it["node"]).collect();
    assert_eq!(holders, [&holder]);
    // An operator must be able to add servers to the balancer while a rollout waits for that.
    let file = balancer.haproxy.config.to_str().unwrap();
    mesh.cli(0, &["lb", "haproxy", "-g", "web", "--reload", "true", "--apply", file])
        .assert_code(0);
    balancer.start_witness();
    wait_for_the_end(&mesh);
    mesh.assert_version("v2");
}

#[test]
fn diff_and_apply_touch_only_the_managed_backend() {
    let Some((_mesh, balancer)) = start_behind_haproxy(2, "1", |text| text) else { return };
    let file = balancer.haproxy.config.to_str().unwrap();
    // Only a node that reads HAProxy writes the rules of the cookie, and none did at the start.
    balancer
        .cli(&["lb", "haproxy", "-g", "web", "--reload", "true", "--apply", file])
        .assert_code(0);
    let before = std::fs::read_to_string(file).unwrap();
    assert!(
        !before.contains("httpchk"),
        "only the agent says whether a service is ready: {before}"
    );
    let same = balancer.cli(&["lb", "haproxy", "-g", "web", "--diff", file]).assert_code(0);
    assert_eq!(same.stdout.trim(), "");
    let other = ["lb", "haproxy", "-g", "web", "--httpchk", "/health", "--diff", file];
    let other = balancer.cli(&other).assert_code(0).stdout;
    assert!(other.contains("+    option httpchk GET /health"), "{other}");
    let apply = |path: &str, reload: &str| {
        let args = ["lb", "haproxy", "-g", "web", "--httpchk", path, "--reload", reload];
        balancer.cli(&[&args[..], &["--apply", file]].concat())
    };
    let bad = apply("/a \"b", "true").assert_code(2);
    assert!(bad.stderr.contains("HAProxy refuses the new configuration"), "{}", bad.stderr);
    assert_eq!(std::fs::read_to_string(file).unwrap(), before, "nothing was changed");
    let unloaded = apply("/health", "true").assert_code(0).stdout;
    assert!(unloaded.contains("was written\n") && unloaded.contains("not tried"), "{unloaded}");
    let after = std::fs::read_to_string(file).unwrap();
    let check = "    option httpchk GET /health\n    http-check expect rstatus ^2\n";
    assert_eq!(after, before.replace("    default-server", &format!("{check}    default-server")));
    let kept = balancer.cli(&["lb", "haproxy", "-g", "web", "--diff", file]).assert_code(0);
    assert_eq!(kept.stdout.trim(), "", "a check that a person has chosen stays");
    let failed = apply("/ready", "false").assert_code(1);
    assert!(failed.stderr.contains("not loaded"), "{}", failed.stderr);
}
