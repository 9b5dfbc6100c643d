//! An evening on which everything goes wrong, monitored by Prometheus and a chat. Each alert must
//! fire when its cause occurs.

use std::collections::BTreeSet;
use std::process::Command;

use baton_tests::binaries::{find_installed, libfaketime, run, run_with_input};
use baton_tests::client::LoadClient;
use baton_tests::guide::{command, exact_steps, steps};
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;
use baton_tests::package::debian_package;
use baton_tests::prometheus::{self, Prometheus};
use baton_tests::webhook_receiver::WebhookReceiver;
use serde_json::Value;

const MONITORING: &str = include_str!("../../../steps/monitoring.txt");
const LOST_SERVERS: &str = include_str!("../../../steps/lost-servers.txt");
const ALERTS: &str = include_str!("../../../../integrations/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../integrations/grafana/dashboard.json");

/// Service that is always ready. A version that ends with `bad` fails real requests, but passes
/// baton's visit.
const SHOP: &str = "const version = require('fs').readFileSync('VERSION', 'utf8');
require('http').createServer(({ url, headers }, response) => {
  response.statusCode = version.endsWith('bad') && url != '/ready' && headers['user-agent'] != 'baton-visit' ? 500 : 200;
  response.end(version);
}).listen(process.argv[2]);";

const RELEASE: &str = "service = 'shop'\n[run]\ncommand = ['node', 'shop.js', '${port}']\n[ready]\nhttp = 'http://127.0.0.1:${port}/ready'\n";

struct MonitoredMesh {
    lab: Lab,
    prometheus: Prometheus,
    chat: WebhookReceiver,
    recovery_key: String,
    fired: std::cell::RefCell<BTreeSet<&'static str>>,
    _directory: tempfile::TempDir,
}

/// Returns the recovery key in the output of `baton init`.
fn recovery_key(output: &str) -> String {
    let is_key = |word: &&str| word.split('-').count() == 14;
    output.split_whitespace().find(is_key).unwrap_or_else(|| panic!("{output}")).to_owned()
}

impl MonitoredMesh {
    fn start() -> Option<Self> {
        let (package, binary) = (debian_package(), prometheus::find()?);
        let lab = Lab::start(["web1", "web2", "web3", "lb1"])?;
        let (chat, web) = (WebhookReceiver::start(lab.host_address().into()), &lab["web1"]);
        for server in lab.servers() {
            let group =
                if server.name == "lb1" { "" } else { "[groups.web]\nvars = { port = '8000' }\n" };
            let chat = format!("[notifications.chat]\nslack = '{}/'\n", chat.address);
            server.put_file("/etc/baton/node.toml", format!("lost_after = '8s'\n{chat}{group}"));
            server.output(
                "mkdir /var/lib/baton && mount -t tmpfs -o size=2g,mode=711 tmpfs /var/lib/baton",
            );
        }
        lab.allow_ssh("web1");
        web.install_package(&package);
        // Each server gets the line that the guide gives the first one.
        let [open_port, restart, read_metrics] = exact_steps(MONITORING, "Metrics for Prometheus");
        open_port.follow(&lab, 0);
        let line = web.output("head -n 1 /etc/baton/node.toml");
        lab.servers()[1..].iter().for_each(|server| {
            _ = server.output(&format!("sed -i '1i {line}' /etc/baton/node.toml"))
        });
        let recovery_key =
            recovery_key(&web.output("baton init acme --with web2,web3 --witness lb1"));
        restart.follow(&lab, 0);
        web.output("baton group set web --min-healthy 1s");
        web.put_file("/root/build/shop.js", SHOP);
        web.put_file("/root/build/baton.toml", RELEASE);
        web.output(&deploy_command("v1"));
        lab.start_balancer();
        assert!(
            read_metrics
                .run(&lab)
                .assert_code(0)
                .stdout
                .contains("baton_has_leader{mesh=\"acme\"}")
        );

        let directory = tempfile::tempdir().unwrap();
        let targets: Vec<_> =
            lab.servers().iter().map(|it| format!("{}:7404", it.address)).collect();
        // The rules' own tests check how long each cause must last.
        let rules: Vec<_> =
            ALERTS.lines().filter(|line| !line.trim().starts_with("for: ")).collect();
        let prometheus = Prometheus::with_rules(
            &binary,
            directory.path(),
            ("baton", &targets),
            &rules.join("\n"),
        );
        let evening = Self {
            lab,
            prometheus,
            chat,
            recovery_key,
            fired: Default::default(),
            _directory: directory,
        };
        wait("Prometheus reads all servers", || {
            (evening.prometheus.query("baton_has_leader == 1").len() == 4).then_some(())
        });
        wait("no alert fires", || evening.prometheus.query("ALERTS").is_empty().then_some(()));
        Some(evening)
    }

    #[track_caller]
    fn wait_for_alert(&self, alert: &'static str) {
        wait(alert, || {
            self.prometheus
                .query(&format!("ALERTS{{alertname='{alert}', alertstate='firing'}}"))
                .pop()
        });
        self.fired.borrow_mut().insert(alert);
    }

    fn web(&self) -> &LabServer {
        &self.lab["web1"]
    }

    fn assert_all_run(&self, version: &str) {
        // A group's port is closed to the other servers.
        for server in ["web1", "web2", "web3"] {
            assert_eq!(self.lab[server].output("curl -s localhost:8000"), version);
        }
    }

    fn check_release_that_fails_requests(&self) {
        self.web().output(&deploy_command("v2-bad"));
        // Nobody has asked for a page during the rollout.
        let client = LoadClient::browse((self.lab["lb1"].address, 80).into(), 20);
        self.wait_for_alert("BatonUsersAffected");
        self.chat.wait_for("/", "To go back to v1");
        client.finish();
        self.web().output("! curl -sf lb1 && baton rollback -g web");
        self.assert_all_run("v1");
        self.chat.wait_for("/", "the rollback to v1 has started, to go back from v2-bad");
        let history = self.web().output("baton rollout list -g web");
        assert!(history.contains("went back to v1 afterwards"), "{history}");
    }

    /// The administrator's connection is lost while the rollout waits for the disk, and HAProxy
    /// restarts.
    fn check_full_disk(&self) {
        let resize = |size: &str| {
            self.lab["web2"].output(&format!("mount -o remount,size={size} /var/lib/baton"))
        };
        resize("$(($(du -sm /var/lib/baton | cut -f 1) + 8))m");
        self.wait_for_alert("BatonDiskLow");
        self.web().output("head -c 12M /dev/urandom >build/pictures");
        self.web().output(
            "printf v3 >build/VERSION; baton deploy ./build -g web --version v3 >/dev/null &
             timeout 60 sh -c 'until baton rollout list -g web | grep -w v3; do sleep 1; done' && kill -HUP $!",
        );
        self.lab["lb1"].output("systemctl restart haproxy");
        self.web().wait_for("baton status | grep 'web: web2 cannot fetch v3'");
        self.chat.wait_for("/", "the release is not whole yet on web2");
        self.wait_for_alert("BatonRolloutWaits");
        assert!(
            self.web()
                .shell("baton doctor")
                .assert_code(4)
                .stdout
                .contains("web2: the disk of the data directory is nearly full")
        );
        let client = LoadClient::browse((self.lab["lb1"].address, 80).into(), 20);
        resize("2g");
        self.web().output("rm build/pictures; baton rollout show -g web --wait");
        self.assert_all_run("v3");
        self.web().put_file("/root/build/shop.js", "throw new Error('no database')");
        self.web().shell(&deploy_command("v4")).assert_code(3);
        self.wait_for_alert("BatonRolledBack");
        self.chat.wait_for("/", "no database");
        assert_eq!(client.finish().failed, 0);
    }

    fn check_failed_maintenance(&self) {
        self.chat.set_down(true);
        self.lab["web3"].shell("baton guard -- false").assert_code(1);
        self.wait_for_alert("BatonMaintenanceFailed");
        self.wait_for_alert("BatonNotificationsFail");
        self.chat.set_down(false);
        self.chat.wait_for("/", "baton return web3");
        self.web().output("baton return web3");
        self.web().wait_for("baton permit list | grep -c . | grep -x 1");
        self.lab["web3"].output("systemctl stop baton-web");
        self.wait_for_alert("BatonServiceDown");
        self.lab["web3"].output("systemctl start baton-web");
    }

    fn check_wrong_clock_and_partition(&self, library: &std::path::Path) {
        let server = &self.lab["web3"];
        server.copy_file(library, "/usr/lib/libfaketime.so");
        let variables = "[Service]\nEnvironment=LD_PRELOAD=/usr/lib/libfaketime.so FAKETIME=+1d FAKETIME_DONT_FAKE_MONOTONIC=1\n";
        server.put_file("/etc/systemd/system/baton.service.d/clock.conf", variables);
        server.output("systemctl daemon-reload && systemctl restart baton");
        self.web().wait_for("baton doctor | grep 'web3: the clock is 86... s ahead'");
        self.wait_for_alert("BatonProblem");
        server.cut_network();
        self.wait_for_alert("BatonDaemonDown");
        self.wait_for_alert("BatonServerSilent");
        self.chat.wait_for("/", "web3 is lost");
        self.web().wait_for("baton status | grep 'no answer from web3'");
        self.web().wait_for("baton events | grep 'web3 is lost'");
        server.restore_network();
        self.chat.wait_for("/", "web3 answers again");
        self.web().wait_for("baton status | grep 'All is well'");
    }

    fn check_logs_and_metrics(&self) {
        let journal = command(MONITORING, "journalctl -u baton BATON_EVENT")
            .run(&self.lab)
            .assert_code(0)
            .stdout;
        assert!(
            journal.contains("the rollout of v4 was rolled back to v3")
                && journal.lines().count() == 1,
            "{journal}"
        );
        assert!(
            command(MONITORING, "journalctl -u baton -p")
                .run(&self.lab)
                .assert_code(0)
                .stdout
                .contains("web3 is lost")
        );
        let Some(promtool) = find_installed("promtool") else { return };
        for server in self.lab.servers() {
            let metrics = server.output("curl -sf localhost:7403/metrics") + "\n";
            run_with_input(Command::new(&promtool).args(["check", "metrics"]), &metrics)
                .assert_code(0);
        }
        let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/../integrations/prometheus");
        run(Command::new(&promtool).args(["check", "rules", "alerts.yml"]).current_dir(rules))
            .assert_code(0);
        run(Command::new(&promtool).args(["test", "rules", "alerts.test.yml"]).current_dir(rules))
            .assert_code(0);
        let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
        for target in dashboard["panels"]
            .as_array()
            .unwrap()
            .iter()
            .flat_map(|it| it["targets"].as_array().unwrap())
        {
            let query = target["expr"].as_str().unwrap().replace("$mesh", "acme");
            wait(&query, || self.prometheus.query(&query).pop());
        }
    }

    /// The founder dies with its disk, and so does a second voter.
    fn check_lost_majority(&self) {
        let status: Value =
            serde_json::from_str(&self.web().output("baton status -o json")).unwrap();
        let voters: Vec<_> =
            status["voters"].as_array().unwrap().iter().map(|it| it.as_str().unwrap()).collect();
        let survivor = &self.lab[if voters.contains(&"web3") { "web3" } else { "web2" }];
        let dead: Vec<_> = voters.into_iter().filter(|name| *name != survivor.name).collect();
        dead.iter()
            .chain(&["web1"])
            .filter(|name| self.lab[name].is_on())
            .for_each(|name| self.lab[name].cut_power());
        self.wait_for_alert("BatonNoLeader");
        let notification = self.chat.wait_for("/", &format!("{} reaches no leader", survivor.name));
        assert!(
            notification.body.to_string().contains("Voters without a connection"),
            "{notification:?}"
        );
        let recover =
            format!("echo {} | baton recover --off {}", self.recovery_key, dead.join(" --off "));
        survivor.wait_for(&recover);
        self.chat.wait_for("/", &format!("{} reaches a leader again", survivor.name));
        assert_eq!(survivor.output("curl -s localhost:8000"), "v3");
    }
}

fn deploy_command(version: &str) -> String {
    format!("printf {version} >build/VERSION && baton deploy ./build -g web --version {version}")
}

#[test]
fn each_incident_fires_its_alert_and_can_be_fixed() {
    let Some(library) = libfaketime() else { return };
    let Some(evening) = MonitoredMesh::start() else { return };
    evening.check_release_that_fails_requests();
    evening.check_full_disk();
    evening.check_failed_maintenance();
    evening.check_wrong_clock_and_partition(&library);
    evening.check_logs_and_metrics();
    evening.check_lost_majority();
    let all = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    assert_eq!(*evening.fired.borrow(), all.collect());
}

#[test]
fn guide_recovers_from_losing_servers_one_after_the_other() {
    let Some(lab) = Lab::start(["web1", "web2", "web3"]) else { return };
    lab.install_baton();
    lab.servers().iter().for_each(|server| {
        server.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = '8000' }\n")
    });
    let key = recovery_key(&lab["web1"].output("baton init acme"));
    let token = lab["web1"].output("baton token --uses 2");
    lab.servers()[1..]
        .iter()
        .for_each(|server| _ = server.output(&format!("echo {token} | baton join")));
    let has_three_voters = || lab["web3"].wait_for("baton status | grep 'any 1 may fail'");
    has_three_voters();

    lab["web1"].put_file("/root/build/shop.js", SHOP);
    lab["web1"].put_file("/root/build/baton.toml", RELEASE);
    lab["web1"].wait_for("baton plan ./build -g web");
    lab["web1"]
        .output(&format!("baton group set web --min-healthy 1s && {}", deploy_command("v1")));

    // The unit of the service outlives the data directory. It still runs at first, and later fails
    // at each start.
    for unit in ["true", "systemctl restart --no-block baton-web"] {
        lab["web2"].output(&format!("systemctl stop baton && rm -r /var/lib/baton && {unit}"));
        let [replace, join] = exact_steps(LOST_SERVERS, "One server");
        let advice =
            wait("the replacement", || Some(replace.run(&lab)).filter(|it| it.code == 0)).stdout;
        let token = advice.split_whitespace().find(|word| word.starts_with("btn1.")).unwrap();
        join.run_with_input(&lab, token).assert_code(0);
        lab["web1"].wait_for("baton status | grep 'v1 on web1, web2, web3'");
        lab["web2"].wait_for("curl -sf localhost:8000");
        has_three_voters();
    }
    lab["web1"].cut_power();
    steps(LOST_SERVERS, "The server that founded the mesh")[0]
        .run_with_input(&lab, &key)
        .assert_code(0);
    lab["web2"].wait_for("baton token");
    lab["web2"].cut_power();
    let recover = command(LOST_SERVERS, "baton recover --off");
    wait("the takeover", || (recover.run_with_input(&lab, &key).code == 0).then_some(()));
    lab["web3"].wait_for("baton token");
}
