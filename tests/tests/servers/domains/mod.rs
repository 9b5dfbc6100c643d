//! Domains with HTTPS, on one balancer or two. The certificate authority is Pebble, an ACME test
//! server that runs on the laptop.

mod certificates;
mod pairs;

use std::time::Duration;

use crate::laptop::assert_contains_all;
use baton_tests::guide::command;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;

use crate::groups::run_on_laptop;

const DOMAINS_GUIDE: &str = include_str!("../../../../docs/guide/domains.md");
const TWO_BALANCERS_GUIDE: &str = include_str!("../../../../docs/guide/two-balancers.md");

const NINETY_DAYS: u32 = 90 * 24 * 3600;

const RELEASE: &str = r#"
service = "shop"
[run]
command = ["node", "shop.js", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

/// Service that responds with its version, the requested URL, and the size of the request's body.
/// It echoes on a WebSocket.
const SHOP: &str = r#"
const version = require("fs").readFileSync("VERSION", "utf8");
const server = require("http").createServer((request, answer) => {
  let bytes = 0;
  request.on("data", it => bytes += it.length);
  request.on("end", () => answer.end(`${version} ${request.headers["x-forwarded-proto"]}://${request.headers.host} ${bytes}`));
});
new (require("/usr/share/nodejs/ws").Server)({ server }).on("connection", socket => socket.on("message", it => socket.send(`echo ${it}`)));
server.listen(process.argv[2]);
"#;

/// Starts `web1`, `web2`, these witnesses, and a laptop with the project. Certificates are valid
/// for `certificate_seconds`.
fn start(witnesses: &[&str], certificate_seconds: u32) -> Option<Lab> {
    let lab = Lab::start([LAPTOP, "web1", "web2"].iter().chain(witnesses).copied())?;
    let laptop = lab.set_up_laptop_with_servers(&[&["web1", "web2"], witnesses].concat());
    lab.start_authority(certificate_seconds);
    laptop.put_in_project("baton.toml", RELEASE);
    laptop.put_in_project("shop.js", SHOP);
    run_on_laptop(
        &lab,
        &format!(
            "baton init acme --with dev@web1,dev@web2 --witness dev@{}",
            witnesses.join(",dev@")
        ),
        0,
    );
    run_on_laptop(&lab, "baton group set web --min-healthy 1s", 0);
    Some(lab)
}

/// Runs the guide's command that starts with `prefix`, with `--yes`.
#[track_caller]
fn run_guide_command(lab: &Lab, page: &str, prefix: &str) -> String {
    command(page, prefix).run_wrapped(lab, "{} --yes 2>&1").assert_code(0).stdout
}

#[track_caller]
fn deploy(lab: &Lab, version: &str) -> String {
    lab[LAPTOP].put_in_project("VERSION", version);
    run_on_laptop(lab, &format!("baton deploy -g web --version {version}"), 0)
}

/// Returns a curl command that requests `shop.example` from one balancer.
fn curl_through(balancer: &LabServer) -> String {
    format!(
        "curl -sSf --max-time 20 --resolve shop.example:443:{} https://shop.example/",
        balancer.address
    )
}

/// Returns the serial number of the certificate that a balancer presents for `shop.example`.
fn certificate_serial(balancer: &LabServer) -> String {
    balancer.output("openssl s_client -connect localhost:443 -servername shop.example </dev/null 2>/dev/null | openssl x509 -noout -serial")
}

/// Repeats a shell command as the laptop's user until it succeeds.
#[track_caller]
fn wait_for(lab: &Lab, line: &str) {
    wait(line, || {
        std::thread::sleep(Duration::from_millis(500));
        (lab[LAPTOP].run_as_user(line).code == 0).then_some(())
    });
}
