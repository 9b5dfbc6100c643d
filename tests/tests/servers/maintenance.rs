//! Maintenance with `baton guard` under load, on servers behind HAProxy and on the witness. A
//! Prometheus gate measures the load.

use std::path::Path;

use baton_tests::client::LoadClient;
use baton_tests::guide::{command, exact_steps};
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;
use baton_tests::prometheus;

const GUIDE: &str = include_str!("../../steps/maintenance.txt");
const GATES: &str = include_str!("../../steps/gates.txt");

const SHOP: &str = r#"
def application(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [b"shop"]
"#;

const RELEASE: &str = "service = \"shop\"\n\
    [run]\ncommand = [\"gunicorn\", \"--bind\", \"0.0.0.0:${port}\", \"shop\"]\n\
    [ready]\nhttp = \"http://127.0.0.1:${port}/\"\n";

const FRONTEND: &str = "\nfrontend public\n    bind :80\n    default_backend web\n";

/// Unit that the package's timer starts.
const REBOOT_UNIT: &str = include_str!("../../../packaging/baton-reboot.service");

/// Installs version 1 of a dummy package `nginx`, and offers version 2 to apt. While it is
/// installed, each version records the status of the server's health check.
const OFFER_UPGRADE: &str = r#"set -e
dpkg --purge nginx-light libnginx-mod-http-echo nginx nginx-common
mkdir -p /srv/packages/nginx/DEBIAN && cd /srv/packages
printf '#!/bin/sh\ncurl -s -o /dev/null -w "%%{http_code}" localhost:7401/web >/root/health\n' >nginx/DEBIAN/postinst
chmod 755 nginx/DEBIAN nginx/DEBIAN/postinst
for version in 1 2; do
  printf 'Package: nginx\nVersion: %s\nArchitecture: all\nMaintainer: Ann\nDescription: stand-in\n' $version >nginx/DEBIAN/control
  dpkg-deb --build nginx $version.deb
done
dpkg --install 1.deb
{ cat nginx/DEBIAN/control; echo "Filename: ./2.deb"; echo "Size: $(wc -c <2.deb)"; echo "SHA256: $(sha256sum <2.deb | cut -c -64)"; } >Packages
echo 'deb [trusted=yes] file:/srv/packages ./' >/etc/apt/sources.list
apt-get update"#;

/// Start and end of a guarded command, in seconds since the epoch.
type Span = (f64, f64);

fn set_up(lab: &Lab) {
    lab.install_baton();
    for server in ["web1", "web2"].map(|name| &lab[name]) {
        server.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = \"8000\" }\n");
    }
    lab["web2"].put_file("/etc/systemd/system/baton-reboot.service", REBOOT_UNIT);
    lab["lb1"].put_file("/etc/baton/node.toml", "[balancer]\ngroups = [\"web\"]\n");
    lab["lb1"].put_file("/tmp/web.cfg", FRONTEND);
    lab["lb1"].shell("systemctl enable --now haproxy").assert_code(0);
    lab.form_mesh();
    lab["web1"].put_file("/root/build/shop.py", SHOP);
    lab["web1"].put_file("/root/build/baton.toml", RELEASE);
    lab["web1"].shell("baton group set web --min-healthy 2s").assert_code(0);
    lab["web1"].shell("baton deploy /root/build -g web --version v1").assert_code(0);
    lab["lb1"].shell("cat /tmp/web.cfg >>/etc/haproxy/haproxy.cfg").assert_code(0);
    lab["lb1"].shell("baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg").assert_code(0);
    // The witness needs a key, because it submits a command while both other servers reboot.
    let key = lab["web1"].shell("baton key new lb1 --group web").assert_code(0).stdout;
    lab["lb1"].put_file("/root/key", key);
    lab["lb1"].shell("baton key use </root/key").assert_code(0);
}

/// Runs `script` under guard on a server, and returns when it ran.
fn run_guarded(lab: &Lab, server: &str, script: &str) -> Span {
    let script = format!("date +%s.%N; {script}; date +%s.%N");
    let ended = lab[server].shell(&format!("baton guard -- sh -c '{script}'")).assert_code(0);
    let times: Vec<f64> = ended.stdout.lines().filter_map(|line| line.parse().ok()).collect();
    let [started, ended] = times[..] else { panic!("{times:?}") };
    (started, ended)
}

#[test]
fn maintenance_takes_out_one_server_or_witness_at_a_time_and_fails_no_request() {
    let Some(prometheus) = prometheus::find() else { return };
    let Some(lab) = Lab::start_three() else { return };
    set_up(&lab);
    add_gate(&lab, &prometheus);
    check_concurrent_guards_do_not_overlap(&lab);
    follow_maintenance_guide(&lab);
    check_reboots_during_rollout(&lab);
}

/// Installs Prometheus on the balancer, and describes the gate `errors` as the guide does.
fn add_gate(lab: &Lab, prometheus: &Path) {
    let (balancer, config) = (&lab["lb1"], "/etc/prometheus/prometheus.yml");
    balancer.copy_file(prometheus, "/usr/bin/prometheus");
    // Debian's own file also ends with the list of jobs, in this indentation.
    balancer.put_file(config, "scrape_configs:\n  - job_name: other\n");
    let unit = format!("[Service]\nExecStart=prometheus --config.file={config}\n");
    balancer.put_file("/etc/systemd/system/prometheus.service", unit);
    let [steps @ .., _measure] = exact_steps::<5>(GATES, "By the errors that HAProxy sees");
    steps.iter().for_each(|step| step.follow(lab, 0));
    balancer.wait_for("baton status | grep '3 connected' && baton plan v1 -g web");
}

/// Upgrades a package, drains a server by hand, and brings back a server whose guarded command has
/// failed.
fn follow_maintenance_guide(lab: &Lab) {
    let (web1, web2) = (&lab["web1"], &lab["web2"]);
    let health = || web2.output("curl -s -o /dev/null -w '%{http_code}' localhost:7401/web");
    web1.output(OFFER_UPGRADE);
    let client = LoadClient::browse((lab["lb1"].address, 80).into(), 20);
    let [upgrade] = exact_steps(GUIDE, "Run a command");
    upgrade.follow(lab, 0);
    assert_eq!(web1.output("dpkg-query --show nginx && cat /root/health"), "nginx\t2\n503");

    let [drain, bring_back] = exact_steps(GUIDE, "Work by hand");
    drain.follow(lab, 0);
    assert_eq!(health(), "503");
    bring_back.follow(lab, 0);
    assert_eq!(health(), "200");

    web2.shell("baton guard -- false").assert_code(1);
    assert_eq!(health(), "503");
    let [bring_back] = exact_steps(GUIDE, "If the command fails");
    bring_back.follow(lab, 0);
    assert_eq!(health(), "200");
    let served = client.finish();
    assert_eq!(served.failed, 0, "{served:?}");
}

fn check_concurrent_guards_do_not_overlap(lab: &Lab) {
    let client = LoadClient::browse((lab["lb1"].address, 80).into(), 50);
    let work = [
        ("web1", "pkill gunicorn; sleep 1"),
        ("web2", "pkill gunicorn; sleep 1"),
        ("lb1", "sleep 1"),
    ];
    let mut spans = std::thread::scope(|scope| {
        let guarded = |(server, script)| scope.spawn(move || run_guarded(lab, server, script));
        let all = work.map(guarded);
        all.map(|thread| thread.join().unwrap())
    });
    let served = client.finish_after(100);
    spans.sort_by(|a, b| a.0.total_cmp(&b.0));
    assert!(spans.windows(2).all(|pair| pair[0].1 < pair[1].0), "they overlap: {spans:?}");
    assert_eq!(served.failed, 0, "{served:?}");
}

/// Both servers need a reboot while a rollout restarts their services. An admin requests one
/// reboot, and the timer's unit requests the other.
fn check_reboots_during_rollout(lab: &Lab) {
    let servers = ["web1", "web2"].map(|name| &lab[name]);
    let boots = || servers.map(LabServer::boot_id);
    let before = boots();
    lab["web1"].shell("baton release seed /root/build --version v2").assert_code(0);
    let client = LoadClient::browse((lab["lb1"].address, 80).into(), 50);
    std::thread::scope(|scope| {
        let deployed = scope.spawn(|| lab["lb1"].shell("baton deploy v2 -g web"));
        let manual_reboot = scope.spawn(|| command(GUIDE, "baton guard --reboot").run(lab));
        let start_reboot_unit =
            "systemctl daemon-reload && systemctl start --no-block baton-reboot";
        lab["web2"]
            .shell(&format!("touch /run/reboot-required && {start_reboot_unit}"))
            .assert_code(0);
        let permits = || {
            let permits = lab["lb1"].shell("baton permit list -o json").assert_code(0).stdout;
            let permits: Vec<serde_json::Value> = serde_json::from_str(&permits).unwrap();
            assert!(permits.len() <= 1, "{permits:?}");
            permits.len()
        };
        for count in 1..=2 {
            wait("the next server has booted", || {
                let is_new = |(now, before): &(&Option<u32>, &_)| now.is_some() && now != before;
                let booted = boots().iter().zip(&before).filter(is_new).count();
                (permits() <= 1 && booted >= count).then_some(())
            });
        }
        wait("all servers are in service", || (permits() == 0).then_some(()));
        deployed.join().unwrap().assert_code(0);
        manual_reboot.join().unwrap().assert_code(0);
    });
    let measure = command(GATES, "baton gate");
    let passed = wait("the gate has seen enough requests", || {
        Some(measure.run(lab)).filter(|ended| ended.code != 4)
    });
    assert!(passed.assert_code(0).stdout.starts_with("gate errors on lb1: passed: "));
    let served = client.finish_after(100);
    assert_eq!(served.failed, 0, "{served:?}");
}
