//! Stopping a service. The main process gets the stop signal first, and the other processes get it
//! after the main one has exited. Each release has its own stop signal and timeout.

use std::time::{Duration, Instant};

use baton_tests::lab::LabServer;

use super::{allow_quick_restarts, deploy, start_mesh};

const CELERY_RELEASE: &str = r#"
service = "shop"
[run]
command = ["python3", "-m", "http.server", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/"
[[worker]]
name = "jobs"
command = ["python3", "-m", "celery", "--app", "jobs", "worker", "--concurrency", "1", "--prefetch-multiplier", "1"]
"#;

/// Job of 6 s that counts its start and its end by version.
const JOBS: &str = r#"
import subprocess, celery, redis
app, version = celery.Celery(broker="redis://lb1"), open("VERSION").read()
@app.task
def report():
    redis.Redis("lb1").incr(f"started-{version}")
    subprocess.run(["sleep", "6"], check=True)
    redis.Redis("lb1").incr(f"finished-{version}")
"#;

#[test]
fn celery_jobs_finish_during_a_deployment() {
    let Some(lab) = start_mesh(&["web1", "web2", "lb1"], "") else { return };
    let (web1, balancer) = (&lab["web1"], &lab["lb1"]);
    balancer.output("systemd-run --unit=queue redis-server --protected-mode no --save ''");
    web1.put_file("/root/build/baton.toml", CELERY_RELEASE);
    web1.put_file("/root/build/jobs.py", JOBS);
    deploy(web1, "v1", 0);
    lab.start_balancer();
    // Both workers are always busy, so each gets its signal in the middle of a job.
    web1.output("cd build && python3 -Bc 'import jobs; [jobs.report.delay() for _ in range(200)]'");
    balancer.wait_for("[ $(redis-cli get started-v1) -ge 2 ]");
    deploy(web1, "v2", 0);
    balancer.wait_for("[ $(redis-cli get started-v2) -ge 1 ]");
    let [started, finished] = ["started", "finished"]
        .map(|counter| balancer.output(&format!("redis-cli get {counter}-v1")));
    eprintln!("the old release has started {started} jobs, and finished {finished}");
    assert_eq!(started, finished);
}

/// Process that records its start and each signal, and needs `$2` seconds after the first one. With
/// a port, it also serves.
const PROCESS: &str = r#"
import http.server, signal, sys, threading, time
name, version, stop = sys.argv[1], open("VERSION").read(), threading.Event()
def record(what): open("/var/log/shop/events", "a").write(f"{name} {version} {what}\n")
for number in (signal.SIGTERM, signal.SIGUSR1):
    signal.signal(number, lambda number, _: (record(signal.Signals(number).name), stop.set()))
if len(sys.argv) > 3:
    server = http.server.HTTPServer(("", int(sys.argv[3])), http.server.SimpleHTTPRequestHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
record("started")
while not stop.is_set(): time.sleep(0.1)
time.sleep(int(sys.argv[2]))
record("finished")
"#;

/// Deploys a service and a worker that need `seconds` to exit. `wrapper` is a shell script in which
/// `CMD` stands for their command.
fn deploy_with(server: &LabServer, version: &str, seconds: u32, wrapper: &str, stop: &str) {
    let command = |args: &str| {
        let script = wrapper.replace("CMD", &format!("python3 process.py {args}"));
        format!("command = ['sh', '-c', '{script}']\n{stop}\n")
    };
    let (web, worker) =
        (command(&format!("web {seconds} ${{port}}")), command(&format!("worker {seconds}")));
    let ready = "[ready]\nhttp = 'http://127.0.0.1:${port}/'\ninterval = '200ms'\n";
    let text = format!("service = 'shop'\n[run]\n{web}{ready}[[worker]]\nname = 'jobs'\n{worker}");
    server.put_file("/root/build/baton.toml", text);
    deploy(server, version, 0);
    server.wait_for(&format!("grep 'worker {version} started' /var/log/shop/events"));
}

#[track_caller]
fn assert_events(server: &LabServer, version: &str, expected: &[&str]) {
    for name in ["web", "worker"] {
        let events =
            server.output(&format!("sed -n 's/^{name} {version} //p' /var/log/shop/events"));
        assert_eq!(events.lines().collect::<Vec<_>>(), expected, "{name} {version}");
    }
}

#[test]
fn each_process_gets_the_stop_signal_and_timeout_of_its_own_release() {
    let Some(lab) = start_mesh(&["web1"], "") else { return };
    let server = &lab["web1"];
    allow_quick_restarts(server);
    server.output("install -d -m 777 /var/log/shop");
    server.put_file("/root/build/process.py", PROCESS);

    // The script ends at its signal, and leaves the real process behind.
    deploy_with(server, "v1", 2, "CMD; true", "");
    deploy_with(server, "v2", 4, "exec CMD", "stop_signal = 'USR1'\nstop_timeout = '20s'");
    assert_events(server, "v1", &["started", "SIGTERM", "finished"]);

    // This script outlives its signal, and does not pass it on.
    deploy_with(server, "v3", 0, "trap true TERM; CMD; true", "stop_timeout = '2s'");
    assert_events(server, "v2", &["started", "SIGUSR1", "finished"]);

    deploy_with(server, "v4", 600, "exec CMD", "stop_timeout = '3s'");
    assert_events(server, "v3", &["started", "SIGTERM", "finished"]);

    // The units return to the stop settings of their own release, which also apply when something
    // other than baton stops them.
    for unit in ["baton-web", "baton-web:worker-jobs"] {
        server.wait_for(&format!("systemctl show --property=TimeoutStopUSec {unit} | grep =3s"));
    }
    let started_at = Instant::now();
    server.output("systemctl stop baton-web baton-web:worker-jobs");
    assert!(
        started_at.elapsed() >= Duration::from_secs(3),
        "killed after {:?}",
        started_at.elapsed()
    );
    assert_events(server, "v4", &["started", "SIGTERM", "SIGTERM"]);
    server.shell("pgrep --full 'process[.]py'").assert_code(1);
}
