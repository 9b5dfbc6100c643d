//! Long scenarios that combine features as new users do, on booted servers with the Debian package.

use std::process::Command;

mod backup;
mod bad_evening;
mod frozen;
mod growth;
mod handover;
mod levels;
mod migration;
mod nginx;
mod upgrade;
mod users_data;

use baton_tests::binaries::run;
use baton_tests::client::LoadClient;
use baton_tests::github::FakeGithub;
use baton_tests::guide::{exact_steps, steps};
use baton_tests::lab::{Lab, LabServer};
use baton_tests::package::debian_package;

const OPERATION: &str = include_str!("../../../steps/operation.txt");
const UPGRADES: &str = include_str!("../../../steps/upgrades.txt");
const RELEASES: &str = include_str!("../../../steps/releases.txt");

const SHOP: &str = "const version = require('fs').readFileSync('VERSION');
require('http').createServer((_, response) => response.end(version)).listen(process.argv[2]);";

const RELEASE: &str = "service = 'shop'\n[run]\ncommand = ['node', 'shop.js', '${port}']\n[ready]\nhttp = 'http://127.0.0.1:${port}/'\n";

/// Forms a mesh of `web1`, `web2` and `lb1`, after `prepare` has run for each web server. `web3` is
/// not in it yet.
fn start(prepare: impl Fn(&LabServer)) -> Option<Lab> {
    let package = debian_package();
    let lab = Lab::start(["web1", "web2", "web3", "lb1"])?;
    lab.allow_ssh("web1");
    lab["web1"].install_package(&package);
    lab.servers()[..3].iter().for_each(prepare);
    lab["web1"].output(
        "baton init acme --with web2 --witness lb1 && baton group set web --min-healthy 1s",
    );
    Some(lab)
}

fn put_shop(server: &LabServer, directory: &str, version: &str) {
    server.put_file(&format!("{directory}/shop.js"), SHOP);
    server.put_file(&format!("{directory}/VERSION"), version);
}

#[track_caller]
fn json(server: &LabServer, command: &str) -> serde_json::Value {
    serde_json::from_str(&server.output(&format!("baton {command} -o json"))).unwrap()
}

fn add_to_haproxy(lab: &Lab, text: &str) {
    lab["lb1"].put_file("/tmp/more.cfg", text);
    lab["lb1"].output("cat /tmp/more.cfg >>/etc/haproxy/haproxy.cfg");
}

#[test]
fn team_moves_from_its_own_scripts_to_baton_grows_and_uninstalls_it() {
    let unit = "[Service]\nWorkingDirectory=/srv/shop\nExecStart=node shop.js 8000\n";
    let Some(lab) = start(|server| {
        put_shop(server, "/srv/shop", "v1");
        server.put_file("/etc/systemd/system/shop.service", unit);
        server.output(
            "mkdir /srv/shop/uploads && echo secret >/srv/shop/.env && systemctl start shop",
        );
    }) else {
        return;
    };
    let (web, balancer) = (&lab["web1"], &lab["lb1"]);
    // Retries are off, so that HAProxy cannot hide a restart that was not drained.
    add_to_haproxy(
        &lab,
        &format!(
            "listen shop\n bind :80\n retries 0\n server app1 {}:8000\n server app2 web2:8000\n",
            web.address
        ),
    );
    balancer.output("systemctl start haproxy");
    web.output("baton adopt shop.service -g web --persist uploads,.env --with web2 --balancer lb1");
    web.output("baton group set web --separate-files");
    balancer.output("sed -i 's/^listen shop/listen store/' /etc/haproxy/haproxy.cfg && systemctl reload haproxy");
    balancer.output("baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg");
    let client = LoadClient::browse((balancer.address, 80).into(), 20);

    for server in &lab.servers()[..2] {
        server.output("printf v2 >/srv/shop/VERSION && baton guard -- systemctl restart shop");
    }
    put_shop(web, "/root/build", "v3");
    let rejection = web.shell("baton deploy ./build -g web").assert_code(2).stderr;
    assert!(rejection.contains("baton deploy /srv/shop -g web"), "{rejection}");
    web.output("baton release seed /srv/shop --service shop --version own");
    web.output("touch /srv/shop/uploads/cat && baton plan /srv/shop -g web --version own");
    web.output("baton deploy /srv/shop -g web && baton plan ./build -g web");
    lab["web3"].output("systemctl stop shop && rm /srv/shop/shop.js");
    lab["web3"].put_file("/etc/baton/node.toml", web.output("cat /etc/baton/node.toml"));
    for step in steps(OPERATION, "Add a server") {
        step.follow(&lab, 0);
        lab["web3"].wait_for("curl -sf localhost:8000");
    }
    assert_eq!(lab["lb1"].output("curl -sf 'web[1-3]:8000'"), "v2v2v2");
    web.output("baton deploy ./build -g web --version v3");

    web.output("dpkg --install baton*.deb"); // an upgrade takes the same steps
    let removal = web.output("apt-get remove --yes baton 2>&1 | tr -d '\\r'");
    let served = client.finish();
    assert_eq!(served.failed, 0, "{served:?}");
    let commands: Vec<_> =
        removal.split_once("with one restart:\n").unwrap().1.lines().take(4).collect();
    web.output(&commands.join("\n"));
    web.output("apt-get purge --yes baton && test ! -e /var/lib/baton && systemctl restart shop");
    web.wait_for("curl -sf localhost:8000 | grep v3 && grep secret /srv/shop/.env");
}

#[test]
fn a_new_server_starts_its_adopted_unit_although_the_daemon_dies_just_before() {
    let Some(lab) = Lab::start(["web1"]) else { return };
    let web = &lab["web1"];
    lab.install_baton();
    let unit = "[Service]\nWorkingDirectory=/srv/shop\nExecStart=node shop.js 8000\n";
    web.put_file("/etc/systemd/system/shop.service", unit);
    let settings = "[groups.web]\nunit = 'shop.service'\ndirectory = '/srv/shop'\n[groups.web.hooks]\n\
        before_start = ['sh', '-c', 'mkdir /srv/killed && kill -9 $PPID; true']\n";
    web.put_file("/etc/baton/node.toml", settings);
    web.output("mkdir /srv/shop && systemctl daemon-reload");
    put_shop(web, "/root/build", "v1");
    web.put_file(
        "/root/build/baton.toml",
        "service = 'shop'\n[ready]\nhttp = 'http://127.0.0.1:8000/'\n",
    );
    lab.form_mesh();
    web.output("baton group set web --min-healthy 1s --allow-downtime");
    web.shell("baton deploy ./build -g web --no-wait");
    web.wait_for("test -d /srv/killed && curl -sf localhost:8000 && baton rollout list -g web | grep -w done");

    web.output("systemctl stop shop && systemctl restart baton");
    web.wait_for("baton status | grep 'stopped, and not by baton'");
}

#[test]
fn two_groups_follow_one_branch_one_after_the_other_behind_one_balancer() {
    let groups = "[groups.web]\nvars = { port = '8000' }\n[groups.api]\nvars = { port = '9000' }\n";
    let Some(lab) = start(|server| server.put_file("/etc/baton/node.toml", groups)) else { return };
    let (web, balancer) = (&lab["web1"], &lab["lb1"]);
    put_shop(web, "/root/shop", "v1");
    web.put_file("/root/shop/baton.toml", RELEASE);
    web.output("cd shop && git init -b main && git add . && git -c user.name=test -c user.email=test@example.org commit -m v1");
    web.output(
        "git config --global url.file:///root/shop.insteadOf https://github.com/acme/shop.git",
    );
    let follow = "baton follow github:acme/shop#main --every 2s";
    web.output(&format!("baton group set api --min-healthy 1s && {follow} -g api --after web"));
    web.wait_for("baton status | grep 'api: this server follows main .* waits until web runs it'");
    web.output("! curl -s web1:9000");
    let [follow_pushes] = exact_steps(RELEASES, "Each push to a branch");
    follow_pushes.follow(&lab, 0);
    for group in ["web", "api"] {
        web.wait_for(&format!("baton rollout list -g {group} | grep -w done"));
    }
    // The guide's command polls only once a minute.
    web.output(&format!("{follow} -g web"));

    balancer.output("systemctl enable --now haproxy");
    add_to_haproxy(
        &lab,
        "frontend public\n bind :80\n default_backend web\nfrontend api\n bind :81\n default_backend api\n",
    );
    steps(OPERATION, "Add a server").iter().for_each(|step| step.follow(&lab, 0));
    balancer.output("baton lb haproxy -g api --apply /etc/haproxy/haproxy.cfg");
    balancer.wait_for("[ $(curl -sf lb1:80 lb1:81 web3:8000) = v1v1v1 ]");
    web.output("mv shop gone");
    balancer.wait_for("baton doctor | grep 'web1: cannot deploy what it follows for web'");
    assert!(web.output("baton logs -g web --server web3").contains("Started"));

    let github = FakeGithub::start_for(web);
    publish(&github, "v2", RELEASE);
    let [follow_releases] = exact_steps(RELEASES, "Each GitHub release");
    follow_releases.follow(&lab, 0);
    balancer.wait_for("[ $(curl -sf 'web[1-3]:8000' lb1:81) = v2v2v2v1 ]");
}

/// Publishes a version of the shop as a release with an archive. `definition` is its `baton.toml`.
fn publish(github: &FakeGithub, version: &str, definition: &str) {
    let directory = tempfile::tempdir().unwrap();
    let files = [("shop.js", SHOP), ("VERSION", version), ("baton.toml", definition)];
    for (name, text) in files {
        std::fs::write(directory.path().join(name), text).unwrap();
    }
    let archive = directory.path().join(format!("shop-{version}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.current_dir(&directory).arg("-czf").arg(&archive).args(files.map(|(name, _)| name));
    run(&mut tar).assert_code(0);
    github.publish(version, &"a".repeat(40));
    github.attach(&archive);
}
