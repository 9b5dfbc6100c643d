//! The error guard's checks for single routes: releases that break one route, and good releases
//! that look bad. Two servers run behind baton's nginx site, with default settings.

mod bad;
mod good;

use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;

use crate::groups::run_on_laptop;

const RELEASE: &str = r#"
service = "shop"
run.command = ["node", "shop.js", "${port}"]
ready.http = "http://127.0.0.1:${port}/up"
"#;

/// Service template. Each release inserts its own code at `CHANGE`.
const SHOP: &str = r#"
const exists = require("fs").existsSync;
require("http").createServer((request, response) => {
  const { url, method, headers } = request;
  let style = "/static/a.css", served = style;
  const answer = (status, more) => response.writeHead(status, { "content-type": "text/html", ...more }).end(`<link rel=stylesheet href=${style}>`);
  if (url == "/up") return response.end("VERSION");
  CHANGE;
  if (url == served) return response.writeHead(200, { "content-type": "text/css" }).end("p {}");
  answer(url.includes(".") ? 404 : 200);
}).listen(process.argv[2]);
"#;

/// Simulates 7 new visitors per second for ten minutes. They follow redirects, and time out after
/// 30 s. The file `mix` has the weight of each request.
const USERS: &str = r#"
const fs = require("fs"), pick = (count) => Math.floor(Math.random() * count);
const ask = (method, path, agent, cookie, hops) => new Promise((end) => {
  const headers = { "user-agent": agent, cookie };
  const request = require("https").request({ host: "shop.example", method, path, headers, agent: false, rejectUnauthorized: false, timeout: 30000 }, (answer) => {
    const { location, "set-cookie": set } = answer.resume().headers;
    end(location && hops < 5 ? ask("GET", location, agent, set || cookie, hops + 1) : answer.statusCode);
  });
  request.on("timeout", () => request.destroy()).on("error", () => end("none")).end();
});
setInterval(async () => {
  const mix = fs.readFileSync("/root/mix", "utf8").split(", ").flatMap((entry) => Array(parseInt(entry)).fill(entry));
  const [, method, path, agent = "person"] = mix[pick(mix.length)].split(" ");
  const status = await ask(method, path.replace("N", pick(1e6)).replace("W", () => [1, 2, 3, 4].map(() => "abcdefghijk"[pick(11)]).join("")), agent, "", 0);
  fs.appendFileSync("/root/answers", `${agent} ${method} ${path} ${status}\n`);
}, 1000 / 7);
setTimeout(process.exit, 600000);
"#;

struct Shop(Lab);

impl Shop {
    fn start() -> Option<Self> {
        Self::start_with("")
    }

    /// Deploys `v1` with this code. Only that first rollout is shortened.
    fn start_with(change: &str) -> Option<Self> {
        let shop = Self(Lab::start([LAPTOP, "web1", "web2", "lb1"])?);
        let laptop = shop.0.set_up_laptop_with_servers(&["web1", "web2", "lb1"]);
        laptop.output(&format!("echo {} shop.example >>/etc/hosts", shop.0["lb1"].address));
        laptop.put_file("/root/users.js", USERS);
        shop.write_release("v1", "", "");
        shop.run_on_laptop(
            "openssl req -x509 -days 90 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.example \
             -addext subjectAltName=DNS:shop.example -keyout ~/key.pem -out ~/chain.pem && \
             baton init acme --with dev@web1,dev@web2 --witness dev@lb1 && \
             baton group create web --servers web1,web2 --port 8000 --balancer lb1 --domain shop.example --certificate $HOME/chain.pem,$HOME/key.pem --yes",
            0,
        );
        shop.run_on_laptop("baton group set web --min-healthy 1s", 0);
        shop.deploy("v1", change, "", 0);
        shop.run_on_laptop("baton group set web --min-healthy 10s", 0);
        Some(shop)
    }

    #[track_caller]
    fn run_on_laptop(&self, line: &str, code: i32) -> String {
        run_on_laptop(&self.0, line, code)
    }

    fn write_release(&self, version: &str, change: &str, toml: &str) {
        self.0[LAPTOP].put_in_project("baton.toml", &format!("{RELEASE}{toml}"));
        self.0[LAPTOP]
            .put_in_project("shop.js", &SHOP.replace("VERSION", version).replace("CHANGE", change));
    }

    #[track_caller]
    fn deploy(&self, version: &str, change: &str, toml: &str, code: i32) -> String {
        self.write_release(version, change, toml);
        self.run_on_laptop(&format!("baton deploy --version {version} --timeout 5m"), code)
    }

    /// Starts or changes the traffic, with a mix such as `9 GET /item/N, 1 POST /pay bot`. `N`
    /// stands for a random number, and `W` for a random word.
    fn set_traffic(&self, mix: &str) {
        self.0[LAPTOP].output(&format!(
            "printf '{mix}' >/root/next && mv /root/next /root/mix && touch /root/answers"
        ));
        self.0[LAPTOP]
            .output("systemctl is-active users || systemd-run --unit users node /root/users.js");
    }

    /// Returns the number of responses that match a pattern, such as `POST .* 200`.
    fn count_responses(&self, pattern: &str) -> u32 {
        self.0[LAPTOP]
            .output(&format!("grep -E '{pattern}' /root/answers | wc -l"))
            .parse()
            .unwrap()
    }

    fn wait_for_responses(&self, pattern: &str, count: u32) {
        crate::shop::wait_until(240, pattern, || {
            self.0[LAPTOP].output("sleep 1").is_empty() && self.count_responses(pattern) >= count
        });
    }

    fn running_versions(&self) -> [String; 2] {
        ["web1", "web2"].map(|server| self.0[server].shell("curl -s localhost:8000/up").stdout)
    }
}
