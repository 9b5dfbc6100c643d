//! Problem reporting: what `baton status` and `baton doctor` show on a laptop, and which
//! notifications a chat receives.

use std::time::Instant;

use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::webhook_receiver::WebhookReceiver;

use crate::groups::run_on_laptop;
use crate::shop::wait_until;

const RELEASE: &str = r#"
service = "shop"
run.command = ["node", "shop.js", "${port}"]
ready.http = "http://127.0.0.1:${port}/"
[[worker]]
name = "mail"
command = ["sh", "-c", "while [ ! -e /srv/poison ]; do sleep 1; done; sleep 35; [ -e /srv/poison ] || exec sleep inf; exit 1"]
"#;

/// Service that rejects an unknown host name, as Django does.
const SHOP: &str = r#"
const version = require("fs").readFileSync("VERSION", "utf8");
require("http").createServer((request, answer) => {
  answer.statusCode = request.headers.host.startsWith("other.") ? 400 : 200;
  if (request.url.startsWith("/cookies")) answer.setHeader("set-cookie", "x".repeat(200000));
  request.resume().on("end", () => answer.end(version));
}).listen(process.argv[2]);
"#;

/// Puts the directories of baton and nginx on one file system, which can be made small.
const SMALL_DISK: &str = "mkdir /small && mount -t tmpfs -o size=2g,mode=755 tmpfs /small && \
    for place in /var/lib/baton /etc/nginx /var/lib/nginx /var/log/nginx; do \
    mkdir -p $place /small$place && cp -a $place/. /small$place && mount --bind /small$place $place; done";
const FILL_DISK: &str =
    "mount -o remount,size=64m /small && ! cat /dev/zero >/var/lib/baton/filling";
const FREE_DISK: &str = "rm /var/lib/baton/filling && mount -o remount,size=2g /small";

const SITE_OPTIONS: &str = "--certificate $HOME/chain.pem,$HOME/key.pem --yes --domain";
const COMMIT: &str =
    "git add . && git -c user.name=a -c user.email=a@example.org commit -qm change";

struct Shop {
    lab: Lab,
    chat: WebhookReceiver,
}

impl Shop {
    /// Serves `v1` as `shop.example`, from `web1` and `web2` behind `lb1`.
    fn start(spare: &[&str], small_disks: &[&str]) -> Option<Self> {
        let servers = [&["web1", "web2", "lb1"], spare].concat();
        let lab = Lab::start([LAPTOP].into_iter().chain(servers.iter().copied()))?;
        let (laptop, chat) = (
            lab.set_up_laptop_with_servers(&servers),
            WebhookReceiver::start(lab.host_address().into()),
        );
        for server in servers {
            lab[server].put_file(
                "/etc/baton/node.toml",
                format!("[notifications.chat]\nwebhook = '{}/'\n", chat.address),
            );
        }
        small_disks.iter().for_each(|server| drop(lab[*server].output(SMALL_DISK)));
        laptop.put_in_project("baton.toml", RELEASE);
        laptop.put_in_project("shop.js", SHOP);
        run_on_laptop(
            &lab,
            "openssl req -x509 -days 90 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.example \
            -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:shop.example,DNS:other.example -keyout ~/key.pem -out ~/chain.pem",
            0,
        );
        laptop.output("cat /home/*/chain.pem >>/etc/ssl/certs/ca-certificates.crt");
        for machine in lab.servers() {
            machine.output(&format!(
                "echo {} shop.example other.example >>/etc/hosts",
                lab["lb1"].address
            ));
        }
        run_on_laptop(&lab, "baton init acme --with dev@web1,dev@web2 --witness dev@lb1", 0);
        run_on_laptop(
            &lab,
            &format!(
                "baton group create web --servers web1,web2 --port 8000 --balancer lb1 {SITE_OPTIONS} shop.example"
            ),
            0,
        );
        run_on_laptop(&lab, "baton group set web --min-healthy 2s", 0);
        let shop = Self { lab, chat };
        shop.deploy("v1");
        shop.wait_until_healthy();
        Some(shop)
    }

    fn deploy(&self, version: &str) -> String {
        self.lab[LAPTOP].put_in_project("VERSION", version);
        run_on_laptop(&self.lab, &format!("baton deploy --version {version}"), 0)
    }

    fn wait_until_healthy(&self) {
        wait_until(150, "all is well", || {
            run_on_laptop(&self.lab, "sleep 2; baton status", 0).contains("All is well (")
        });
    }

    fn count_notifications(&self, kind: &str, expected: &str) -> usize {
        let kind = format!("\"kind\":\"{kind}\"");
        self.chat
            .received("/", expected)
            .iter()
            .filter(|message| message.body.to_string().contains(&kind))
            .count()
    }

    /// Waits until the chat reports a problem, and finds it in `baton status` on the server
    /// `server`. Then runs the first suggested fix verbatim, and returns its output.
    fn run_suggested_fix(&self, server: &str, expected: &str) -> String {
        let started = Instant::now();
        wait_until(180, expected, || self.count_notifications("problem", expected) > 0);
        println!("notified after {:.0?}: {expected}", started.elapsed());
        let status = run_on_laptop(&self.lab, &format!("baton --ssh {server} status --check"), 4);
        let line = status.lines().find(|line| line.contains(expected)).expect(expected);
        run_on_laptop(&self.lab, line.rsplit_once(": ").unwrap().1, 0)
    }

    fn assert_serves(&self, version: &str) {
        for server in ["web1", "web2"] {
            assert_eq!(self.lab[server].output("curl -sS localhost:8000"), version);
        }
        assert_eq!(run_on_laptop(&self.lab, "curl -sSk https://shop.example", 0), version);
    }
}

fn check_closed_port(shop: &Shop, expected: &str) {
    let rule = format!("ip saddr {} tcp dport 443 drop", shop.lab[LAPTOP].address);
    shop.lab["lb1"].output(&format!("nft 'add table ip t; add chain ip t c {{ type filter hook input priority 0; }}; add rule ip t c {rule}'"));
    assert!(run_on_laptop(&shop.lab, "baton doctor", 4).contains(expected));
    shop.lab[LAPTOP].put_in_project("VERSION", "v2");
    let deploy = |code| run_on_laptop(&shop.lab, "baton deploy --version v2", code);
    let (output, fix) = (deploy(4), "baton group set web --intended site:outside");
    assert!(output.contains(expected) && output.contains(fix), "{output}");
    run_on_laptop(&shop.lab, fix, 0);
    deploy(0);
    run_on_laptop(&shop.lab, "baton doctor && baton group set web --intended none", 0);
    shop.lab["lb1"].output("nft flush ruleset");
    assert!(run_on_laptop(&shop.lab, "baton doctor", 0).ends_with("all is well\n"));
}

fn check_rejected_host_name(shop: &Shop, expected: &str) {
    run_on_laptop(&shop.lab, &format!("baton group set web {SITE_OPTIONS} other.example"), 0);
    shop.run_suggested_fix("web2", expected);
    run_on_laptop(&shop.lab, &format!("baton group set web {SITE_OPTIONS} shop.example"), 0);
}

fn check_crashing_workers(shop: &Shop, expected: &str) {
    shop.lab["web1"].output("touch /srv/poison");
    shop.lab["web1"].wait_for("baton status | grep 'has ended'");
    assert!(shop.run_suggested_fix("web2", expected).contains("worker-mail"));
    shop.lab["web1"].output("rm /srv/poison");
    run_on_laptop(&shop.lab, "baton restart", 0);
}

fn check_full_disk_on_balancer(shop: &Shop, expected: &str) {
    shop.lab["lb1"].output(FILL_DISK);
    assert!(shop.run_suggested_fix("web2", expected).contains("/filling"));
    shop.deploy("v3");
    shop.assert_serves("v3");
    shop.lab["lb1"].output(FREE_DISK);
}

fn check_full_disk_on_server(shop: &Shop, expected: &str) {
    shop.lab["web1"].output(FILL_DISK);
    assert!(shop.run_suggested_fix("web2", expected).contains("/filling"));
    run_on_laptop(&shop.lab, "baton rollback", 0);
    shop.assert_serves("v2");
    shop.lab["web1"].output(FREE_DISK);
}

fn check_failing_build(shop: &Shop, expected: &str) {
    let broken = format!("build.command = ['false']{RELEASE}");
    for (server, release) in [("web1", RELEASE), ("web2", &broken)] {
        for (file, text) in [("baton.toml", release), ("shop.js", SHOP), ("VERSION", server)] {
            shop.lab[server].put_file(&format!("/srv/shop/{file}"), text);
        }
        shop.lab[server].output(&format!("cd /srv/shop && git init -qb main && {COMMIT}"));
    }
    run_on_laptop(&shop.lab, "baton --ssh web2 follow git+file:///srv/shop#main --every 2s", 0);
    assert!(shop.run_suggested_fix("web1", expected).contains("the build failed"));
    shop.lab["web2"].output(&format!("cd /srv/shop && sed -i /^build/d baton.toml && {COMMIT}"));
    shop.lab["web1"].wait_for("curl -s localhost:8000 | grep web2 && baton rollout show --wait");
}

fn check_replaced_follower(shop: &Shop, expected: &str) {
    shop.lab["web2"].cut_power();
    shop.lab["web1"].wait_for(
        "baton status | grep '3, 2 connected' && baton status | grep 'no answer from web2'",
    );
    run_on_laptop(&shop.lab, "baton server replace web2 dev@web3 --yes", 0);
    shop.run_suggested_fix("lb1", expected);
    shop.lab["web1"].wait_for("curl -s localhost:8000 | grep web1 && baton rollout show --wait");
}

type Scenario = fn(&Shop, &str);

#[test]
fn each_problem_shows_on_other_servers_and_notifies_once_at_start_and_end() {
    let Some(shop) = Shop::start(&["web3"], &["web1", "lb1"]) else { return };
    let table: [(Scenario, &str, usize); 7] = [
        (check_closed_port, "https://shop.example/ accepts no connection", 0),
        (check_full_disk_on_balancer, "lb1: the disk of the data directory is full", 1),
        (check_full_disk_on_server, "web1: the disk of the data directory is full", 1),
        (check_rejected_host_name, "https://other.example/ answers 400", 1),
        (check_crashing_workers, "the worker baton-web:worker-mail", 1),
        (check_failing_build, "web2: cannot deploy what it follows for web", 1),
        (check_replaced_follower, "no push is deployed, because the server web2", 1),
    ];
    for (scenario, expected, _) in table {
        scenario(&shop, expected);
        shop.wait_until_healthy();
    }
    for (_, expected, notifications) in table {
        wait_until(120, expected, || {
            shop.count_notifications("problem-ended", expected) == notifications
        });
        assert_eq!(shop.count_notifications("problem", expected), notifications, "{expected}");
    }
}

#[test]
fn nginx_fault_is_a_problem_but_deployments_and_guarded_reboots_are_not() {
    let Some(shop) = Shop::start(&[], &[]) else { return };
    // The last two have the default pace, and together outlast the delay of a notification.
    for (version, min_healthy) in [("v2", 2), ("v3", 2), ("v4", 2), ("v5", 10), ("v6", 10)] {
        run_on_laptop(&shop.lab, &format!("baton group set web --min-healthy {min_healthy}s"), 0);
        let output = shop.deploy(version);
        assert!(!output.contains("blocked") && !output.contains("warning"), "{output}");
        run_on_laptop(&shop.lab, "baton status --check", 0);
    }
    let (web1, boot) = (&shop.lab["web1"], shop.lab["web1"].boot_id());
    web1.output("systemd-run baton guard --reboot");
    wait_until(120, "web1 boots", || web1.boot_id().is_some_and(|now| Some(now) != boot));
    shop.lab["web2"].wait_for("baton status -o json | grep -F '\"maintenance\":[]'");
    assert!(
        !run_on_laptop(&shop.lab, "baton group set web --second-port 8001", 0).contains(" 0/2 ")
    );
    shop.wait_until_healthy();

    // Notifications arrive in order, so any earlier notification has arrived before this one.
    wait_until(60, "nginx's line in the logs", || {
        run_on_laptop(
            &shop.lab,
            "curl -sk 'https://shop.example/cookies?[1-3]'; sleep 6; baton logs",
            0,
        )
        .contains("nginx: [error]")
    });
    shop.run_suggested_fix("web2", "nginx on lb1 fails requests: upstream sent too big header");
    assert_eq!(
        [
            shop.count_notifications("problem", ""),
            shop.count_notifications("server-lost", ""),
            shop.count_notifications("rollout-waiting", "")
        ],
        [1, 0, 0]
    );
}
