//! Test fixture: a shop that runs in gunicorn behind HAProxy, with baton's default settings unless
//! a test says otherwise.

pub mod visits;

use std::thread::sleep;
use std::time::{Duration, Instant};

use baton_tests::client::{LoadClient, LoadStats};
use baton_tests::lab::{Lab, LabServer};

pub const SCALING_GUIDE: &str = include_str!("../../../steps/scaling.txt");

/// The names of the web servers, followed by the balancer.
pub const EIGHT_SERVERS: [&str; 9] =
    ["web1", "web2", "web3", "web4", "web5", "web6", "web7", "web8", "lb1"];
pub const FOUR_SERVERS: [&str; 5] = ["web1", "web2", "web3", "web4", "lb1"];
pub const THREE_SERVERS: [&str; 4] = ["web1", "web2", "web3", "lb1"];

const RELEASE: &str = r#"
service = "shop"
[run]
command = ["gunicorn", "--threads", "8", "--bind", "0.0.0.0:${port}", "shop:app"]
[ready]
http = "http://127.0.0.1:${port}/ready"
"#;

/// Service whose `/ready` and `/cart` need Redis, and whose other pages do not. Its release sets
/// the variables.
const SHOP: &str = r#"
import os, random, socket, threading, time
FAILS, FAILS_LATE, CRASHES_AFTER, HANGS, NEEDS_DATABASE = 0, False, None, False, True
exec(open("settings.py").read())
if CRASHES_AFTER:
    timer = threading.Timer(CRASHES_AFTER, os.kill, [os.getppid(), 9])
    timer.daemon = True
    timer.start()

def has_database():
    try:
        socket.create_connection(("lb1", 6379), 1).close()
        return True
    except OSError:
        return False

def app(request, answer):
    request["wsgi.input"].read()
    if HANGS and os.path.exists("/etc/hang"):
        time.sleep(3600)
    path = request["PATH_INFO"]
    lacks = NEEDS_DATABASE and path in ("/ready", "/cart") and not has_database()
    share = 1 if FAILS_LATE and os.path.exists("/etc/late") else FAILS
    fails = lacks or (path not in ("/ready", "/") and random.random() < share)
    answer("500 Error" if fails else "200 OK", [("Content-Length", str(len(VERSION))), ("X-Server", socket.gethostname())])
    return [VERSION.encode()]
"#;

/// Servers that run the shop.
pub struct Shop(pub Lab);

impl Shop {
    /// Deploys `v1`, whose `settings.py` contains `settings`, and starts the balancer. `config`
    /// returns the first lines of each server's `node.toml`.
    pub fn with_settings(
        names: &[&str],
        settings: &str,
        config: impl FnOnce(&Lab) -> String,
    ) -> Option<Self> {
        let shop = Self::without_balancer(names, settings, config)?;
        shop.0.start_balancer();
        shop.0["web1"].wait_for("baton status | grep '^All is well ('");
        Some(shop)
    }

    pub fn without_balancer(
        names: &[&str],
        settings: &str,
        config: impl FnOnce(&Lab) -> String,
    ) -> Option<Self> {
        let shop = Self(Lab::start(names.iter().copied())?);
        shop.0.install_baton();
        let config = config(&shop.0);
        shop.0["lb1"].put_file("/etc/baton/node.toml", &config);
        for server in shop.web_servers() {
            let group = "[groups.web]\nvars = { port = '8000' }\n";
            server.put_file("/etc/baton/node.toml", format!("{config}{group}"));
        }
        shop.0.form_mesh();
        let members = shop.web_servers().count();
        shop.0["web1"].wait_for(&format!(
            "baton group show web -o json | grep -E '\"members\": ?{members}\\b'"
        ));
        shop.start_database();
        shop.deploy("v1", settings, "", 0);
        Some(shop)
    }

    pub fn new(names: &[&str]) -> Option<Self> {
        Self::with_settings(names, "", |_| String::new())
    }

    pub fn web_servers(&self) -> impl Iterator<Item = &LabServer> {
        self.0.servers().iter().filter(|it| it.name != "lb1" && it.is_on())
    }

    pub fn start_database(&self) {
        self.0["lb1"].output(
            "systemd-run --unit database --collect redis-server --protected-mode no --save ''",
        );
    }

    pub fn stop_database(&self) {
        self.0["lb1"].output("systemctl stop database");
    }

    /// Sends 50 requests per second to a page that needs no database, and that baton's visit does
    /// not request.
    pub fn start_load(&self) -> LoadClient {
        LoadClient::browse_at((self.0["lb1"].address, 80).into(), "/page", 50)
    }

    /// Runs `baton` on `web1`, and returns all output. The command must end with this exit code.
    #[track_caller]
    pub fn baton(&self, args: &str, code: i32) -> String {
        let output = self.0["web1"].shell(&format!("baton {args} 2>&1")).assert_code(code).stdout;
        println!("$ baton {args}\n{output}");
        output
    }

    #[track_caller]
    pub fn deploy(&self, version: &str, settings: &str, options: &str, code: i32) -> String {
        self.put_release(version, settings);
        self.baton(&format!("deploy ./{version} --version {version} --timeout 8m {options}"), code)
    }

    /// Writes a release into a directory of its name on `web1`.
    pub fn put_release(&self, version: &str, settings: &str) {
        let put =
            |name, text: &str| self.0["web1"].put_file(&format!("/root/{version}/{name}"), text);
        put("baton.toml", RELEASE);
        put("shop.py", SHOP);
        put("settings.py", &format!("VERSION = '{version}'\n{settings}\n"));
    }

    /// Boots new machines with the package, and runs the guide's user data script on each, as
    /// cloud-init does.
    pub fn grow(&mut self, names: &[&str], token: &str) {
        let script = SCALING_GUIDE.split("```sh\n").nth(1).unwrap().split("```").next().unwrap();
        self.0.add(names.iter().copied()).unwrap();
        for server in names.iter().map(|name| &self.0[name]) {
            Lab::install_baton_on(server);
            server.put_file("/root/user-data", script.replace("TOKEN", token.trim()));
            server.output("chmod +x user-data && systemd-run --wait --pipe /root/user-data");
        }
    }

    /// Starts a `baton` command in the background. `name` identifies it for `wait_for_command`.
    pub fn start_in_background(&self, name: &str, args: &str) {
        let line = format!("baton {args} --timeout 5m >{name}.log 2>&1; echo $? >{name}.code");
        self.0["web1"].put_file(&format!("/root/{name}.sh"), line);
        self.0["web1"].output(&format!("systemd-run --working-directory /root sh {name}.sh"));
    }

    /// Waits until the background command `name` has succeeded, and returns its output.
    #[track_caller]
    pub fn wait_for_command(&self, name: &str) -> String {
        let read = |kind| self.0["web1"].shell(&format!("cat {name}.{kind}")).stdout;
        wait_until(330, name, || !read("code").is_empty());
        println!("{}", read("log"));
        assert_eq!(read("code").trim(), "0");
        read("log")
    }

    #[track_caller]
    pub fn wait_for_status(&self, server: &str, expected: &str) {
        wait_until(120, expected, || {
            self.0[server].shell("baton status 2>&1").stdout.contains(expected)
        });
    }

    /// Returns the servers on which the service answers with this version.
    pub fn servers_running(&self, version: &str) -> Vec<String> {
        let version_on = |name: &str| {
            self.0["lb1"].shell(&format!("curl -s --max-time 1 {name}:8000/ready")).stdout
        };
        self.web_servers()
            .map(|it| it.name.clone())
            .filter(|name| version_on(name) == version)
            .collect()
    }

    #[track_caller]
    pub fn assert_all_run(&self, version: &str) {
        assert_eq!(
            self.servers_running(version),
            Vec::from_iter(self.web_servers().map(|it| it.name.clone()))
        );
    }

    /// Returns the servers that HAProxy sends to, by its own statistics.
    pub fn servers_in_balancer(&self) -> Vec<String> {
        let script = "import socket; s = socket.socket(socket.AF_UNIX); s.connect('/run/haproxy/admin.sock'); \
                   s.send(b'show stat -1 4 -1\\n'); print(s.makefile().read())";
        let stats = self.0["lb1"].output(&format!("python3 -c \"{script}\""));
        let rows = stats.lines().map(|line| Vec::from_iter(line.split(',')));
        let used = rows.filter(|row| row.len() > 18 && row[17].starts_with("UP") && row[18] != "0");
        used.map(|it| it[1].to_owned()).collect()
    }
}

/// Polls a condition, and panics after `seconds`. For conditions that take longer than the default
/// timeout of `wait`.
#[track_caller]
pub fn wait_until(seconds: u64, what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(seconds);
    while !condition() {
        assert!(Instant::now() < end, "not within {seconds} s: {what}");
        sleep(Duration::from_millis(500));
    }
}

#[track_caller]
pub fn assert_none_failed(users: LoadClient) -> LoadStats {
    let served = users.finish();
    println!("{} requests, {} of them sent again", served.requests, served.retried);
    assert_eq!(served.failed, 0, "{served:?}");
    served
}
