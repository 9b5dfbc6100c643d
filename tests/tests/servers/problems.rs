//! The list of problems, as a person at a laptop and a chat get it.

use std::time::Instant;

use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::receiver::Receiver;

use crate::groups::typed;
use crate::shop::within;

const RELEASE: &str = r#"
service = "shop"
run.command = ["node", "shop.js", "${port}"]
ready.http = "http://127.0.0.1:${port}/"
[[worker]]
name = "mail"
command = ["sh", "-c", "while [ ! -e /srv/poison ]; do sleep 1; done; sleep 35; [ -e /srv/poison ] || exec sleep inf; exit 1"]
"#;

/// Service that refuses a name which it does not know, as Django does.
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
const FILL: &str = "mount -o remount,size=64m /small && ! cat /dev/zero >/var/lib/baton/filling";
const FREE: &str = "rm /var/lib/baton/filling && mount -o remount,size=2g /small";

const SITE: &str = "--certificate $HOME/chain.pem,$HOME/key.pem --yes --domain";
const COMMIT: &str =
    "git add . && git -c user.name=a -c user.email=a@example.org commit -qm change";

struct Shop {
    lab: Lab,
    chat: Receiver,
}

impl Shop {
    /// Serves `v1` as `shop.example`, from `web1` and `web2` behind `lb1`.
    fn open(spare: &[&str], small_disks: &[&str]) -> Option<Self> {
        let servers = [&["web1", "web2", "lb1"], spare].concat();
        let lab = Lab::start([LAPTOP].into_iter().chain(servers.iter().copied()))?;
        let (laptop, chat) =
            (lab.set_up_laptop_and(&servers), Receiver::start(lab.host_address().into()));
        for server in servers {
            lab[server].put_file(
                "/etc/baton/node.toml",
                format!("[notifications.chat]\nwebhook = '{}/'\n", chat.address),
            );
        }
        small_disks.iter().for_each(|server| drop(lab[*server].output(SMALL_DISK)));
        laptop.put_in_project("baton.toml", RELEASE);
        laptop.put_in_project("shop.js", SHOP);
        typed(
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
        typed(&lab, "baton init acme --with dev@web1,dev@web2 --witness dev@lb1", 0);
        typed(
            &lab,
            &format!(
                "baton group create web --servers web1,web2 --port 8000 --balancer lb1 {SITE} shop.example"
            ),
            0,
        );
        let shop = Self { lab, chat };
        shop.deploy("v1");
        shop.await_well();
        Some(shop)
    }

    fn deploy(&self, version: &str) -> String {
        self.lab[LAPTOP].put_in_project("VERSION", version);
        typed(&self.lab, &format!("baton deploy --version {version}"), 0)
    }

    fn await_well(&self) {
        within(150, "all is well", || {
            typed(&self.lab, "sleep 2; baton status", 0).contains("All is well (")
        });
    }

    fn count(&self, kind: &str, words: &str) -> usize {
        let kind = format!("\"kind\":\"{kind}\"");
        self.chat
            .received("/", words)
            .iter()
            .filter(|message| message.body.to_string().contains(&kind))
            .count()
    }

    /// Waits until the chat and the server `asked` name a problem. Runs its first fix as it is printed, and returns the output.
    fn follow_advice(&self, asked: &str, words: &str) -> String {
        let began = Instant::now();
        within(180, words, || self.count("problem", words) > 0);
        println!("notified after {:.0?}: {words}", began.elapsed());
        let status = typed(&self.lab, &format!("baton --ssh {asked} status --check"), 4);
        let line = status.lines().find(|line| line.contains(words)).expect(words);
        typed(&self.lab, line.rsplit_once(": ").unwrap().1, 0)
    }

    fn serves(&self, version: &str) {
        for server in ["web1", "web2"] {
            assert_eq!(self.lab[server].output("curl -sS localhost:8000"), version);
        }
        assert_eq!(typed(&self.lab, "curl -sSk https://shop.example", 0), version);
    }
}

fn closed_port(shop: &Shop, words: &str) {
    let rule = format!("ip saddr {} tcp dport 443 drop", shop.lab[LAPTOP].address);
    shop.lab["lb1"].output(&format!("nft 'add table ip t; add chain ip t c {{ type filter hook input priority 0; }}; add rule ip t c {rule}'"));
    assert!(typed(&shop.lab, "baton doctor", 4).contains(words));
    assert!(shop.deploy("v2").contains(words));
    shop.lab["lb1"].output("nft flush ruleset");
    assert!(typed(&shop.lab, "baton doctor", 0).ends_with("all is well\n"));
}

fn refused_name(shop: &Shop, words: &str) {
    typed(&shop.lab, &format!("baton group set web {SITE} other.example"), 0);
    shop.follow_advice("web2", words);
    typed(&shop.lab, &format!("baton group set web {SITE} shop.example"), 0);
}

fn crashing_workers(shop: &Shop, words: &str) {
    shop.lab["web1"].output("touch /srv/poison");
    shop.lab["web1"].wait_for("baton status | grep 'has ended'");
    assert!(shop.follow_advice("web2", words).contains("worker-mail"));
    shop.lab["web1"].output("rm /srv/poison");
    typed(&shop.lab, "baton restart", 0);
}

fn full_balancer(shop: &Shop, words: &str) {
    shop.lab["lb1"].output(FILL);
    assert!(shop.follow_advice("web2", words).contains("/filling"));
    shop.deploy("v3");
    shop.serves("v3");
    shop.lab["lb1"].output(FREE);
}

fn full_server(shop: &Shop, words: &str) {
    shop.lab["web1"].output(FILL);
    assert!(shop.follow_advice("web2", words).contains("/filling"));
    typed(&shop.lab, "baton rollback", 0);
    shop.serves("v2");
    shop.lab["web1"].output(FREE);
}

fn failing_build(shop: &Shop, words: &str) {
    let broken = format!("build.command = ['false']{RELEASE}");
    for (server, release) in [("web1", RELEASE), ("web2", &broken)] {
        for (file, text) in [("baton.toml", release), ("shop.js", SHOP), ("VERSION", server)] {
            shop.lab[server].put_file(&format!("/srv/shop/{file}"), text);
        }
        shop.lab[server].output(&format!("cd /srv/shop && git init -qb main && {COMMIT}"));
    }
    typed(&shop.lab, "baton --ssh web2 follow git+file:///srv/shop#main --every 2s", 0);
    assert!(shop.follow_advice("web1", words).contains("the build failed"));
    shop.lab["web2"].output(&format!("cd /srv/shop && sed -i /^build/d baton.toml && {COMMIT}"));
    shop.lab["web1"].wait_for("curl -s localhost:8000 | grep web2 && baton rollout show --wait");
}

fn replaced_follower(shop: &Shop, words: &str) {
    shop.lab["web2"].cut_power();
    shop.lab["web1"].wait_for(
        "baton status | grep '3, 2 connected' && baton status | grep 'no answer from web2'",
    );
    typed(&shop.lab, "baton server replace web2 dev@web3 --yes", 0);
    shop.follow_advice("lb1", words);
    shop.lab["web1"].wait_for("curl -s localhost:8000 | grep web1 && baton rollout show --wait");
}

type Situation = fn(&Shop, &str);

#[test]
fn each_broken_situation_is_named_elsewhere_and_its_beginning_and_end_are_told_once() {
    let Some(shop) = Shop::open(&["web3"], &["web1", "lb1"]) else { return };
    typed(&shop.lab, "baton group set web --min-healthy 2s", 0);
    let table: [(Situation, &str, usize); 7] = [
        (closed_port, "https://shop.example/ accepts no connection", 0),
        (full_balancer, "lb1: the disk of the data directory is full", 1),
        (full_server, "web1: the disk of the data directory is full", 1),
        (refused_name, "https://other.example/ answers 400", 1),
        (crashing_workers, "the worker baton-web:worker-mail", 1),
        (failing_build, "web2: cannot deploy what it follows for web", 1),
        (replaced_follower, "no push is deployed, because the server web2", 1),
    ];
    for (situation, words, _) in table {
        situation(&shop, words);
        shop.await_well();
    }
    for (_, words, notifications) in table {
        within(120, words, || shop.count("problem-ended", words) == notifications);
        assert_eq!(shop.count("problem", words), notifications, "{words}");
    }
}

#[test]
fn good_deployments_and_a_guarded_reboot_are_no_problem_and_a_fault_of_nginx_is() {
    let Some(shop) = Shop::open(&[], &[]) else { return };
    for version in ["v2", "v3", "v4", "v5", "v6"] {
        let said = shop.deploy(version);
        assert!(!said.contains("blocked") && !said.contains("warning"), "{said}");
        typed(&shop.lab, "baton status --check", 0);
    }
    let (web1, boot) = (&shop.lab["web1"], shop.lab["web1"].boot());
    web1.output("systemd-run baton guard --reboot");
    within(120, "web1 boots", || web1.boot().is_some_and(|now| Some(now) != boot));
    shop.lab["web2"].wait_for("baton status -o json | grep -F '\"maintenance\":[]'");
    assert!(!typed(&shop.lab, "baton group set web --second-port 8001", 0).contains(" 0/2 "));
    shop.await_well();

    // Notifications come in their order, so any earlier one is there before this one.
    within(60, "nginx's line in the logs", || {
        typed(&shop.lab, "curl -sk 'https://shop.example/cookies?[1-3]'; sleep 6; baton logs", 0)
            .contains("nginx: [error]")
    });
    shop.follow_advice("web2", "nginx on lb1 fails requests: upstream sent too big header");
    assert_eq!(
        [
            shop.count("problem", ""),
            shop.count("server-lost", ""),
            shop.count("rollout-waiting", "")
        ],
        [1, 0, 0]
    );
}
