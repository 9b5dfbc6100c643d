//! Adopts existing systemd services, deploys to them, and unadopts them, using the commands of
//! docs/reference/adopt.md.

use std::path::Path;
use std::time::Instant;

use baton_tests::client::{LoadClient, LoadStats};
use baton_tests::guide::{GuideStep, all_steps};
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;
use baton_tests::package::debian_package;

const GUIDE: &str = include_str!("../../steps/adopt.txt");

/// A test service and its runtime. The service responds with its version and the settings that it
/// gets from its unit, and records each POST request as an order.
struct ShopService {
    /// Command that starts the service.
    command: &'static str,
    file: &'static str,
    source: &'static str,
}

const GUNICORN: ShopService = ShopService {
    command: "/usr/bin/gunicorn --workers 2 --bind 0.0.0.0:8080 shop",
    file: "shop.py",
    source: r#"
import os, pwd, resource, sys
VERSION = "0"
SEES = " ".join([
    pwd.getpwuid(os.getuid()).pw_name, os.environ["COLOR"], open("/srv/shop/.env").read().strip(),
    str(resource.getrlimit(resource.RLIMIT_NOFILE)[0])])
print("the shop sees", VERSION, SEES, file=sys.stderr, flush=True)
def application(environ, start_response):
    if environ["REQUEST_METHOD"] == "POST":
        with open("/srv/shop/uploads/orders", "a") as orders:
            orders.write("order\n")
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [(VERSION + " " + SEES).encode()]
"#,
};

const NODE_JS: ShopService = ShopService {
    command: "/usr/bin/node shop.js",
    file: "shop.js",
    source: r#"
const fs = require("fs"), http = require("http"), os = require("os");
const VERSION = "0";
const files = fs.readFileSync("/proc/self/limits", "utf8").match(/Max open files +(\d+)/)[1];
const SEES = [os.userInfo().username, process.env.COLOR, fs.readFileSync(".env", "utf8").trim(), files].join(" ");
console.log("the shop sees", VERSION, SEES);
const server = http.createServer((request, response) => {
    if (request.method === "POST") fs.appendFileSync("uploads/orders", "order\n");
    setTimeout(() => response.end(VERSION + " " + SEES), request.method === "POST" ? 1000 : 0);
}).listen(8080);
process.on("SIGTERM", () => { server.close(); server.closeIdleConnections(); });
"#,
};

/// The admin's unit file, up to the command of `ExecStart=`.
const UNIT: &str = "[Service]\nUser=shop\nWorkingDirectory=/srv/shop\nEnvironmentFile=/etc/shop.env\n\
    LimitNOFILE=4321\nPrivateTmp=yes\nRestart=always\n\
    [Install]\nWantedBy=multi-user.target\n[Service]\nExecStart=";

/// Task of the second release.
const TASK: &str =
    "\n[[task]]\nname = \"check\"\ncommand = [\"sh\", \"-c\", \"echo $COLOR task of $(id -un)\"]\n";

/// Returns the expected response body of a version.
fn expected_page(version: &str) -> String {
    format!("{version} shop blue SECRET=1 4321")
}

/// The HAProxy configuration before baton is installed.
const HAPROXY: &str = "\nfrontend public\n    bind :80\n    default_backend shop\n\
    backend shop\n    server web1 web1:8080 check\n    server web2 web2:8080 check\n";

/// Sets up servers that run the service without baton, then forms a mesh from one shell on `web1`.
fn set_up(lab: &Lab, shop: &ShopService, package: &Path) {
    for server in ["web1", "web2"].map(|name| &lab[name]) {
        server.put_file(&format!("/srv/shop/{}", shop.file), shop.source);
        server.put_file("/srv/shop/.env", "SECRET=1\n");
        server.put_file("/srv/shop/uploads/orders", "");
        server.put_file("/etc/shop.env", "COLOR=blue\n");
        server.put_file("/etc/systemd/system/shop.service", format!("{UNIT}{}\n", shop.command));
        server
            .shell("useradd --system shop && chown -R shop /srv/shop/uploads /srv/shop/.env")
            .assert_code(0);
        server.shell("chmod 600 /srv/shop/.env && systemctl enable --now shop").assert_code(0);
    }
    let balancer = &lab["lb1"];
    balancer.put_file("/tmp/shop.cfg", HAPROXY);
    balancer.shell("cat /tmp/shop.cfg >>/etc/haproxy/haproxy.cfg").assert_code(0);
    balancer.shell("systemctl enable --now haproxy").assert_code(0);
    lab.allow_ssh("web1");
    lab["web1"].install_package(package);
    lab["web1"].shell("baton init acme --with web2 --witness lb1").assert_code(0);
    // The default of 10 s is for services that fail late.
    lab["web1"].shell("baton group set web --min-healthy 2s").assert_code(0);
}

/// Fetches the page from the server itself, bypassing the balancer.
fn local_page(server: &LabServer) -> String {
    server.shell("curl --silent --fail http://127.0.0.1:8080/").stdout
}

fn invocation_id(server: &LabServer) -> String {
    server.shell("systemctl show --property=InvocationID --value shop").assert_code(0).stdout
}

fn order_count(lab: &Lab) -> u64 {
    let count = |name: &str| {
        let counted = lab[name].shell("cat /srv/shop/uploads/orders | wc -l").assert_code(0).stdout;
        counted.trim().parse::<u64>().unwrap()
    };
    count("web1") + count("web2")
}

#[test]
fn gunicorn_service_is_adopted_updated_and_unadopted_without_a_failed_request() {
    follow_the_guide(&GUNICORN);
}

#[test]
fn node_js_service_is_adopted_updated_and_unadopted_without_a_failed_request() {
    follow_the_guide(&NODE_JS);
}

fn follow_the_guide(shop: &ShopService) {
    let package = debian_package();
    let Some(lab) = Lab::start_three() else { return };
    set_up(&lab, shop, &package);
    let web = ["web1", "web2"].map(|name| &lab[name]);
    web.iter().for_each(|server| {
        wait("the shop serves", || (local_page(server) == expected_page("0")).then_some(()));
    });
    let before = web.map(invocation_id);
    let started = Instant::now();
    let visitors = || LoadClient::browse((lab["lb1"].address, 80).into(), 50);
    let mut client = Some(visitors());
    let mut served = Vec::new();

    for step in all_steps(GUIDE) {
        let GuideStep::Run { server, command } = step else { panic!("{step:?}") };
        if let Some(version) = command.strip_prefix("baton deploy ./build -g web --version ") {
            let version = version.trim();
            let source =
                shop.source.replace("VERSION = \"0\"", &format!("VERSION = \"{version}\""));
            lab[server].put_file(&format!("/root/build/{}", shop.file), source);
            if version == "v2" {
                web.iter().for_each(|server| server.put_file("/srv/shop/pulled.txt", ""));
                // The first deployment has copied the service definition here.
                lab[server].put_file("/tmp/task", TASK);
                lab[server].shell("cat /tmp/task >>/root/build/baton.toml").assert_code(0);
            }
        }
        if command.starts_with("baton unadopt") && served.is_empty() {
            eprintln!("{:.1} s: web1 reboots", started.elapsed().as_secs_f32());
            lab["web1"].reboot();
            wait_until_both_serve_v1(&lab);
            served.push(client.take().unwrap().finish());
            lab["web2"].shell("systemctl disable baton").assert_code(0);
            lab["web2"].cut_power();
            lab["web2"].power_on();
            wait("it starts without baton", || {
                (local_page(web[1]) == expected_page("v1")).then_some(())
            });
            lab["web2"]
                .shell("! systemctl is-active baton && systemctl enable --now baton")
                .assert_code(0);
            wait_until_both_serve_v1(&lab);
            client = Some(visitors());
            eprintln!("{:.1} s: both servers were off", started.elapsed().as_secs_f32());
        }
        let ended = step.run(&lab);
        eprintln!("{:.1} s: the command has ended", started.elapsed().as_secs_f32());
        let is_warned = command.ends_with("--version v2") || command.starts_with("baton unadopt");
        assert_eq!(ended.stdout.contains("since the adoption"), is_warned, "{command}");
        assert_eq!(ended.assert_code(0).stdout.contains("pulled.txt"), is_warned, "{command}");
        if command.starts_with("baton adopt") {
            assert_eq!(web.map(invocation_id), before, "an adoption restarts nothing");
        }
        let version = command.split(' ').next_back().unwrap();
        if command.starts_with("baton deploy") || command.contains("rollback") {
            assert_eq!(
                web.map(local_page),
                [expected_page(version), expected_page(version)],
                "{command}"
            );
        }
    }
    served.push(client.take().unwrap().finish());
    let log = "journalctl --output=cat --grep='^blue task of'";
    let output: String = web.iter().map(|server| server.shell(log).stdout).collect();
    assert_eq!(output, "blue task of shop\n");
    check_units_work_without_baton(&lab);
    eprintln!("{:.1} s: {served:?}", started.elapsed().as_secs_f32());
    let failed: Vec<&LoadStats> = served.iter().filter(|served| served.failed > 0).collect();
    if !failed.is_empty() {
        // HAProxy names the server of each failed request, and where it failed.
        let log = "journalctl --unit=haproxy --output=short-precise | grep -v ' 200 ' | tail -n 60";
        eprintln!("{}", lab["lb1"].shell(log).stdout);
    }
    assert!(failed.is_empty(), "{failed:?}");
    let posted: u64 = served.iter().map(|served| served.requests / 5).sum();
    assert!(
        order_count(&lab) >= posted && posted > 100,
        "{} orders of {posted}",
        order_count(&lab)
    );
}

/// Waits until both servers serve v1 again after a restart, and HAProxy sends requests to both.
fn wait_until_both_serve_v1(lab: &Lab) {
    for server in ["web1", "web2"].map(|name| &lab[name]) {
        wait("the installed version", || (local_page(server) == expected_page("v1")).then_some(()));
    }
    wait("HAProxy sends to both", || (states_in_haproxy(lab) == ["UP 100"; 2]).then_some(()));
}

/// Returns the state and the weight of both servers, as HAProxy itself reports them.
fn states_in_haproxy(lab: &Lab) -> Vec<String> {
    let script = "import socket; s = socket.socket(socket.AF_UNIX); s.connect('/run/haproxy/admin.sock'); \
               s.send(b'show stat shop 4 -1\\n'); print(s.makefile().read())";
    let table = lab["lb1"].shell(&format!("python3 -c \"{script}\"")).assert_code(0).stdout;
    let servers = table.lines().filter(|line| line.starts_with("shop,"));
    let state = |line: &str| {
        let fields: Vec<_> = line.split(',').collect();
        format!("{} {}", fields[17], fields[18])
    };
    servers.map(state).collect()
}

/// Removes baton, and checks that each unit works as before the adoption, with the files of the
/// last release.
fn check_units_work_without_baton(lab: &Lab) {
    for server in ["web1", "web2"].map(|name| &lab[name]) {
        server
            .shell("systemctl disable --now baton && rm -r /var/lib/baton /usr/bin/baton")
            .assert_code(0);
        server.shell("! ls /etc/systemd/system/shop.service.d").assert_code(0);
        server.shell("systemctl restart shop").assert_code(0);
        wait("the shop serves", || (local_page(server) == expected_page("v1")).then_some(()));
        let log = server.shell("journalctl --unit=shop --output=cat --grep 'the shop sees'").stdout;
        for version in ["0", "v1", "v2"] {
            assert!(log.contains(&format!("the shop sees {}", expected_page(version))), "{log}");
        }
    }
}
