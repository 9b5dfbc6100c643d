//! Evening on which everything goes wrong, while Prometheus and a chat watch. Each alert must fire when its cause is there.

use std::collections::BTreeSet;
use std::process::Command;

use baton_tests::client::Client;
use baton_tests::guide::{command, exact_steps, steps};
use baton_tests::lab::{Lab, Server};
use baton_tests::mesh::wait;
use baton_tests::package::debian_package;
use baton_tests::programs::{installed, libfaketime, run, run_with_input};
use baton_tests::prometheus::{self, Prometheus};
use baton_tests::receiver::Receiver;
use serde_json::Value;

const MONITORING: &str = include_str!("../../../steps/monitoring.txt");
const LOST_SERVERS: &str = include_str!("../../../steps/lost-servers.txt");
const ALERTS: &str = include_str!("../../../../integrations/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../integrations/grafana/dashboard.json");

/// Service that is always ready. In a version that ends with `bad`, it fails its users, and passes each visit of baton.
const SHOP: &str = "const version = require('fs').readFileSync('VERSION', 'utf8');
require('http').createServer(({ url, headers }, response) => {
  response.statusCode = version.endsWith('bad') && url != '/ready' && headers['user-agent'] != 'baton-visit' ? 500 : 200;
  response.end(version);
}).listen(process.argv[2]);";

const RELEASE: &str = "service = 'shop'\n[run]\ncommand = ['node', 'shop.js', '${port}']\n[ready]\nhttp = 'http://127.0.0.1:${port}/ready'\n";

struct Evening {
    lab: Lab,
    prometheus: Prometheus,
    chat: Receiver,
    recovery_key: String,
    fired: std::cell::RefCell<BTreeSet<&'static str>>,
    _directory: tempfile::TempDir,
}

/// Returns the recovery key in the output of `baton init`.
fn recovery_key(output: &str) -> String {
    let is_key = |word: &&str| word.split('-').count() == 14;
    output.split_whitespace().find(is_key).unwrap_or_else(|| panic!("{output}")).to_owned()
}

impl Evening {
    fn begin() -> Option<Self> {
        let (package, program) = (debian_package(), prometheus::find()?);
        let lab = Lab::start(["web1", "web2", "web3", "lb1"])?;
        let (chat, web) = (Receiver::start(lab.host_address().into()), &lab["web1"]);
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
        let [open_port, restart, look] = exact_steps(MONITORING, "Metrics for Prometheus");
        open_port.follow(&lab, 0);
        let line = web.output("head -n 1 /etc/baton/node.toml");
        lab.servers()[1..]
            .iter()
            .for_each(|it| _ = it.output(&format!("sed -i '1i {line}' /etc/baton/node.toml")));
        let recovery_key =
            recovery_key(&web.output("baton init acme --with web2,web3 --witness lb1"));
        restart.follow(&lab, 0);
        web.output("baton group set web --min-healthy 1s");
        web.put_file("/root/build/shop.js", SHOP);
        web.put_file("/root/build/baton.toml", RELEASE);
        web.output(&deploy("v1"));
        lab.start_balancer();
        assert!(look.run(&lab).code(0).stdout.contains("baton_has_leader{mesh=\"acme\"}"));

        let directory = tempfile::tempdir().unwrap();
        let targets: Vec<_> =
            lab.servers().iter().map(|it| format!("{}:7404", it.address)).collect();
        // The rules' own tests check how long each cause must last.
        let rules: Vec<_> =
            ALERTS.lines().filter(|line| !line.trim().starts_with("for: ")).collect();
        let prometheus = Prometheus::with_rules(
            &program,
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
    fn fires(&self, alert: &'static str) {
        wait(alert, || {
            self.prometheus
                .query(&format!("ALERTS{{alertname='{alert}', alertstate='firing'}}"))
                .pop()
        });
        self.fired.borrow_mut().insert(alert);
    }

    fn web(&self) -> &Server {
        &self.lab["web1"]
    }

    fn runs(&self, version: &str) {
        assert_eq!(self.web().output("curl -s 'web[1-3]:8000'"), version.repeat(3));
    }

    fn release_fails_its_users(&self) {
        self.web().output(&deploy("v2-bad"));
        // Nobody has asked for a page during the rollout.
        let client = Client::browse((self.lab["lb1"].address, 80).into(), 20);
        self.fires("BatonUsersAffected");
        self.chat.wait_for("/", "To go back to v1");
        client.finish();
        self.web().output("! curl -sf lb1 && baton rollback -g web");
        self.runs("v1");
        self.chat.wait_for("/", "the rollout of v1 has started, to go back from v2-bad");
        let history = self.web().output("baton rollout list -g web");
        assert!(history.contains("went back to v1 afterwards"), "{history}");
    }

    /// The administrator's connection is lost while the rollout waits for the disk, and HAProxy restarts.
    fn disk_is_full(&self) {
        let resize = |size: &str| {
            self.lab["web2"].output(&format!("mount -o remount,size={size} /var/lib/baton"))
        };
        resize("$(($(du -sm /var/lib/baton | cut -f 1) + 8))m");
        self.fires("BatonDiskLow");
        self.web().output("head -c 12M /dev/urandom >build/pictures");
        self.web().output(
            "printf v3 >build/VERSION; baton deploy ./build -g web --version v3 >/dev/null &
             timeout 60 sh -c 'until baton rollout list -g web | grep -w v3; do sleep 1; done' && kill -HUP $!",
        );
        self.lab["lb1"].output("systemctl restart haproxy");
        self.web().wait_for("baton status | grep 'web: web2 cannot fetch v3'");
        self.chat.wait_for("/", "the release is not whole yet on web2");
        self.fires("BatonRolloutWaits");
        assert!(
            self.web()
                .shell("baton doctor")
                .code(4)
                .stdout
                .contains("web2: the disk of the data directory is nearly full")
        );
        let client = Client::browse((self.lab["lb1"].address, 80).into(), 20);
        resize("2g");
        self.web().output("rm build/pictures; baton rollout show -g web --wait");
        self.runs("v3");
        self.web().put_file("/root/build/shop.js", "throw new Error('no database')");
        self.web().shell(&deploy("v4")).code(3);
        self.fires("BatonRolledBack");
        self.chat.wait_for("/", "no database");
        assert_eq!(client.finish().failed, 0);
    }

    fn work_by_hand_fails(&self) {
        self.chat.set_down(true);
        self.lab["web3"].shell("baton guard -- false").code(1);
        self.fires("BatonMaintenanceFailed");
        self.fires("BatonNotificationsFail");
        self.chat.set_down(false);
        self.chat.wait_for("/", "baton return web3");
        self.web().output("baton return web3");
        self.web().wait_for("baton permit list | grep -c . | grep -x 1");
        self.lab["web3"].output("systemctl stop baton-web");
        self.fires("BatonServiceDown");
        self.lab["web3"].output("systemctl start baton-web");
    }

    fn clock_is_wrong_and_network_splits(&self) {
        let (Some(library), server) = (libfaketime(), &self.lab["web3"]) else { return };
        server.copy_file(&library, "/usr/lib/libfaketime.so");
        let variables = "[Service]\nEnvironment=LD_PRELOAD=/usr/lib/libfaketime.so FAKETIME=+1d FAKETIME_DONT_FAKE_MONOTONIC=1\n";
        server.put_file("/etc/systemd/system/baton.service.d/clock.conf", variables);
        server.output("systemctl daemon-reload && systemctl restart baton");
        self.web().wait_for("baton doctor | grep 'web3: the clock is 86... s ahead'");
        self.fires("BatonProblem");
        server.cut_network();
        self.fires("BatonDaemonDown");
        self.fires("BatonServerSilent");
        self.chat.wait_for("/", "web3 is lost");
        self.web().wait_for("baton status | grep 'no answer from web3'");
        self.web().wait_for("baton events | grep 'web3 is lost'");
        server.restore_network();
        self.chat.wait_for("/", "web3 answers again");
        self.web().wait_for("baton status | grep 'All is well'");
    }

    fn logs_and_metrics_are_usable(&self) {
        let journal =
            command(MONITORING, "journalctl -u baton BATON_EVENT").run(&self.lab).code(0).stdout;
        assert!(
            journal.contains("the rollout of v4 was rolled back to v3")
                && journal.lines().count() == 1,
            "{journal}"
        );
        assert!(
            command(MONITORING, "journalctl -u baton -p")
                .run(&self.lab)
                .code(0)
                .stdout
                .contains("web3 is lost")
        );
        let Some(promtool) = installed("promtool") else { return };
        for server in self.lab.servers() {
            let metrics = server.output("curl -sf localhost:7403/metrics") + "\n";
            run_with_input(Command::new(&promtool).args(["check", "metrics"]), &metrics).code(0);
        }
        let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/../integrations/prometheus");
        run(Command::new(&promtool).args(["check", "rules", "alerts.yml"]).current_dir(rules))
            .code(0);
        run(Command::new(&promtool).args(["test", "rules", "alerts.test.yml"]).current_dir(rules))
            .code(0);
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
    fn majority_is_lost(&self) {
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
        self.fires("BatonNoLeader");
        let told = self.chat.wait_for("/", &format!("{} reaches no leader", survivor.name));
        assert!(told.body.to_string().contains("Voters without a connection"), "{told:?}");
        let recover =
            format!("echo {} | baton recover --off {}", self.recovery_key, dead.join(" --off "));
        survivor.wait_for(&recover);
        self.chat.wait_for("/", &format!("{} reaches a leader again", survivor.name));
        assert_eq!(survivor.output("curl -s localhost:8000"), "v3");
    }
}

fn deploy(version: &str) -> String {
    format!("printf {version} >build/VERSION && baton deploy ./build -g web --version {version}")
}

#[test]
fn people_hear_of_each_mishap_of_a_bad_evening_and_mend_it() {
    let Some(evening) = Evening::begin() else { return };
    evening.release_fails_its_users();
    evening.disk_is_full();
    evening.work_by_hand_fails();
    evening.clock_is_wrong_and_network_splits();
    evening.logs_and_metrics_are_usable();
    evening.majority_is_lost();
    let all = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    assert_eq!(*evening.fired.borrow(), all.collect());
}

#[test]
fn servers_are_lost_one_after_the_other_as_in_the_guide() {
    let Some(lab) = Lab::start(["web1", "web2", "web3"]) else { return };
    lab.install_baton();
    lab.servers().iter().for_each(|it| {
        it.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = '8000' }\n")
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
    lab["web1"].output(&format!("baton group set web --min-healthy 1s && {}", deploy("v1")));

    // The unit of the service outlives the data directory. It still runs at first, and later fails at each start.
    for unit in ["true", "systemctl restart --no-block baton-web"] {
        lab["web2"].output(&format!("systemctl stop baton && rm -r /var/lib/baton && {unit}"));
        let [replace, join] = exact_steps(LOST_SERVERS, "One server");
        let advice =
            wait("the replacement", || Some(replace.run(&lab)).filter(|it| it.code == 0)).stdout;
        let token = advice.split_whitespace().find(|word| word.starts_with("btn1.")).unwrap();
        join.answer(&lab, token).code(0);
        lab["web1"].wait_for("baton status | grep 'v1 on web1, web2, web3' && curl -sf web2:8000");
        has_three_voters();
    }
    lab["web1"].cut_power();
    steps(LOST_SERVERS, "The server that founded the mesh")[0].answer(&lab, &key).code(0);
    lab["web2"].wait_for("baton token");
    lab["web2"].cut_power();
    let recover = command(LOST_SERVERS, "baton recover --off");
    wait("the takeover", || (recover.answer(&lab, &key).code == 0).then_some(()));
    lab["web3"].wait_for("baton token");
}
