//! Test fixture with the README's setup: a laptop, two servers, a balancer, and default settings.

use baton_tests::client::LoadClient;
use baton_tests::lab::{Lab, LabServer};

const RELEASE: &str = r#"
service = "shop"
[run]
command = ["python3", "app.py", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/up"
"#;

/// Service whose probe always passes. Its release defines `front` for `/`, and `page` for all other
/// pages. Each returns a status, and perhaps the target of a redirect.
const APP: &str = r#"
import os, random, sys, time
from http.server import *
began, asked, ADDRESS, STYLE = time.time(), [], os.getenv("ADDRESS", "0.0.0.0"), 200
front = lambda it: 500 if os.getenv("KEY") == "wrong" or os.path.exists("/etc/down") else 200
page = lambda it: time.sleep(0.06) or (500 if os.getenv("PAY") == "wrong" or os.path.exists("/etc/incident") else 200)
exec(open("release.py").read())

class Shop(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        fixed = {"/up": 200, "/login": 200, "/static/site.css": STYLE}
        answer = fixed.get(self.path) or (front if self.path == "/" else page)(self)
        status, target = answer if isinstance(answer, tuple) else (answer, None)
        body = f"<link rel=stylesheet href=/static/site.css>{VERSION}".encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/css" if self.path.endswith(".css") else "text/html")
        self.send_header("Content-Length", len(body))
        if target:
            self.send_header("Location", target)
        self.end_headers()
        self.wfile.write(body)
    do_POST = do_GET

ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer((ADDRESS, int(sys.argv[1])), Shop).serve_forever()
"#;

const NGINX: &str = "server { listen 80; server_name shop.example; location / { include /etc/nginx/baton/web.conf; } }";

/// Balancer in front of the site.
#[derive(Clone, Copy)]
pub enum TestBalancer {
    Nginx,
    HaProxy,
}

pub struct SiteFixture(pub Lab);

impl SiteFixture {
    /// Creates the group with these options. It has no release yet, and the balancer does not route
    /// to it.
    pub fn without_release(front: TestBalancer, options: &str) -> Option<Self> {
        let site = Self(Lab::start(["laptop", "web1", "web2", "lb1"])?);
        site.0.set_up_laptop_with_servers(&["web1", "web2", "lb1"]);
        site.0["lb1"].output(match front {
            TestBalancer::Nginx => "systemctl start nginx",
            TestBalancer::HaProxy => "systemctl start haproxy",
        });
        site.baton("init acme --with dev@web1,dev@web2 --witness dev@lb1", 0);
        site.baton(&format!("group create web --port 8000 --balancer lb1 {options}"), 0);
        Some(site)
    }

    /// Deploys `v1` to two servers, and lets the balancer serve it.
    pub fn start(front: TestBalancer) -> Option<Self> {
        let site = Self::without_release(front, "--servers web1,web2")?;
        site.connect_balancer(front);
        site.deploy("v1", "", 0);
        Some(site)
    }

    pub fn connect_balancer(&self, front: TestBalancer) {
        self.0["lb1"].output(&match front {
            TestBalancer::Nginx => format!("echo '{NGINX}' >/etc/nginx/sites-enabled/default && systemctl reload nginx"),
            TestBalancer::HaProxy => r"printf 'frontend public\n bind :80\n default_backend web\n' >>/etc/haproxy/haproxy.cfg && systemctl reload haproxy".to_owned(),
        });
    }

    pub fn laptop(&self) -> &LabServer {
        &self.0["laptop"]
    }

    /// Runs `baton` on the laptop, and returns all output. The command must end with this exit
    /// code.
    #[track_caller]
    pub fn baton(&self, args: &str, code: i32) -> String {
        self.laptop().run_as_user(&format!("baton {args} 2>&1")).assert_code(code).stdout
    }

    /// Writes a release whose `release.py` contains `python`, and whose `baton.toml` ends with
    /// `toml`.
    pub fn write_release(&self, version: &str, python: &str, toml: &str) {
        self.laptop().put_in_project("baton.toml", &format!("{RELEASE}{toml}"));
        self.laptop().put_in_project("app.py", APP);
        self.laptop().put_in_project("release.py", &format!("VERSION = '{version}'\n{python}\n"));
    }

    #[track_caller]
    pub fn deploy(&self, version: &str, python: &str, code: i32) -> String {
        self.write_release(version, python, "");
        self.baton(&format!("deploy --version {version} --timeout 5m"), code)
    }

    pub fn start_load(&self, path: &'static str, per_second: u32) -> LoadClient {
        LoadClient::browse_at((self.0["lb1"].address, 80).into(), path, per_second)
    }

    /// Returns the versions that the two servers serve, separated by a space.
    pub fn running_versions(&self) -> String {
        self.0["lb1"]
            .output("for n in 1 2; do curl -s web$n:8000/up | sed 's/.*>//'; echo; done | xargs")
    }
}
