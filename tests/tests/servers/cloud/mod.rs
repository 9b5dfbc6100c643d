//! Groups behind an external balancer: HAProxy on the machine `cloud`, which does not run baton. It
//! never retries a request, so each failure reaches the client.

mod external_balancer;
mod health_path;

use std::collections::BTreeMap;

use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;

use crate::groups::run_on_laptop;

const CLOUD_GUIDE: &str = include_str!("../../../../docs/guide/cloud.md");

const RELEASE: &str = r#"
service = "shop"
[run]
command = ["node", "shop.js", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/ready"
"#;

/// Service that answers with its version, and at `/who` with what it knows of the client. The
/// version `bad` fails one order in five.
const SHOP: &str = r#"
const version = require("fs").readFileSync("VERSION", "utf8");
let orders = 0;
const server = require("http").createServer((request, answer) => request.resume().on("end", () => {
  if (version == "bad" && request.url == "/order" && ++orders % 5 == 0) answer.statusCode = 500;
  answer.end(request.url == "/who" ? `${request.headers["x-forwarded-proto"]} ${request.headers["x-forwarded-for"]}` : version);
}));
server.keepAliveTimeout = 600000;
server.listen(process.argv[2]);
"#;

/// Four simulated users who send GET and POST requests for at most ten minutes. They write a count
/// for each distinct response to `/tmp/counts`.
const USERS: &str = r#"
const http = require("http"), fs = require("fs"), agent = new http.Agent({ keepAlive: true }), counts = {};
const ask = method => new Promise(done => http.request("http://127.0.0.1/order", { method, agent }, answer => {
  let text = "";
  answer.on("data", it => text += it).on("end", () => done(answer.statusCode == 200 ? text : `failed ${answer.statusCode}`));
}).on("error", it => done(`failed ${it.code}`)).end(method == "POST" ? "socks" : undefined));
for (const method of ["GET", "POST", "GET", "POST"]) (async () => {
  for (;;) { const it = await ask(method); counts[it] = (counts[it] ?? 0) + 1; await new Promise(it => setTimeout(it, 15)); }
})();
setInterval(() => { fs.writeFileSync("/tmp/counts.new", JSON.stringify(counts)); fs.renameSync("/tmp/counts.new", "/tmp/counts"); }, 200);
"#;

/// Starts a mesh of `servers`, the machine `cloud`, the `extra` machines outside the mesh, and a
/// laptop with the project.
fn start(servers: &[&str], extra: &[&str]) -> Option<Lab> {
    let lab = Lab::start([LAPTOP, "cloud"].iter().chain(servers).chain(extra).copied())?;
    let laptop = lab.set_up_laptop_with_servers(servers);
    laptop.put_in_project("baton.toml", RELEASE);
    laptop.put_in_project("shop.js", SHOP);
    run_on_laptop(&lab, &format!("baton init acme --with dev@{}", servers.join(",dev@")), 0);
    run_on_laptop(&lab, "baton group set web --min-healthy 1s", 0);
    Some(lab)
}

/// Configures HAProxy to send to `port` of these servers over keep-alive connections. `path` and
/// `options` define its health check.
///
/// A second backend, `alert`, gets no traffic. It checks five times a second and marks a server
/// down at the first failure, so that `times_unhealthy` sees even short outages.
fn configure_balancer(lab: &Lab, (servers, port): (&[&str], u16), [path, options]: [&str; 2]) {
    let lines =
        |options: &str| {
            String::from_iter(servers.iter().map(|name| {
                format!(" server {name} {}:{port} check {options}\n", lab[*name].address)
            }))
        };
    let config = format!(
        "global\n stats socket /run/stats\ndefaults\n mode http\n retries 0\n http-reuse always\n option forwardfor\n timeout connect 5s\n timeout client 60s\n \
         timeout server 60s\n timeout check 10s\n option httpchk GET {path}\nlisten web\n bind :80\n balance roundrobin\n http-request set-header X-Forwarded-Proto https\n{}\
         backend alert\n{}listen stats\n bind :81\n stats uri /\n",
        lines(options),
        lines("inter 200ms fall 1")
    );
    lab["cloud"].put_file("/etc/haproxy/haproxy.cfg", config);
    lab["cloud"].output("systemctl restart haproxy");
}

/// Returns how often the backend `alert` has taken a server out.
fn times_unhealthy(lab: &Lab) -> String {
    lab["cloud"].output("curl -sf 'http://127.0.0.1:81/;csv' | awk -F, '$1 == \"alert\" && $2 != \"BACKEND\" { n += $23; rows++ } END { if (rows) printf n }'")
}

fn start_users(lab: &Lab) {
    lab["cloud"].put_file("/tmp/users.js", USERS);
    lab["cloud"].output("systemctl stop users; rm -f /tmp/counts; systemd-run --collect --unit=users -p RuntimeMaxSec=600 node /tmp/users.js");
    response_counts(lab, 20);
}

/// Waits for at least `min_responses` responses, and returns the count of each distinct response.
fn response_counts(lab: &Lab, min_responses: u32) -> BTreeMap<String, u32> {
    for step in (0..min_responses).step_by(1000).chain([min_responses]) {
        lab["cloud"].wait_for(&format!("sleep 0.3; test $(($(grep -o ':[0-9]*' /tmp/counts | tr -d '\\n' | tr : +))) -ge {step}"));
    }
    serde_json::from_str(&lab["cloud"].output("cat /tmp/counts")).unwrap()
}

#[track_caller]
fn assert_none_failed(lab: &Lab, min_responses: u32) {
    let counts = response_counts(lab, min_responses);
    println!("{counts:?}");
    assert!(counts.keys().all(|it| !it.starts_with("failed")), "{counts:?}");
}

#[track_caller]
fn deploy(lab: &Lab, version: &str, code: i32) -> String {
    lab[LAPTOP].put_in_project("VERSION", version);
    run_on_laptop(lab, &format!("baton deploy -g web --version {version}"), code)
}

/// Repeats a shell command as the laptop's user until it succeeds.
#[track_caller]
fn wait_for(lab: &Lab, line: &str) {
    baton_tests::mesh::wait(line, || {
        (lab[LAPTOP].run_as_user(&format!("sleep 0.5; {line}")).code == 0).then_some(())
    });
}
