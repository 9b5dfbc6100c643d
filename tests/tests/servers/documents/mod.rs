//! The group document, which holds all settings of a group. These tests change and remove each
//! setting under load.

mod frontends;
mod in_service;
mod newcomers;
mod sites;
mod tools;
mod troubles;

use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;

use crate::groups::run_on_laptop;

const RELEASE: &str = r#"
service = "shop"
[run]
command = ["node", "shop.js", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

/// Service that answers with its group, its server and its port. At `/save`, it writes a file.
const SHOP: &str = r#"
require("http").createServer((request, answer) => request.resume().on("end", () => {
  if (request.url == "/save") require("fs").writeFileSync("uploads/photo", "kept");
  answer.end(`ok ${process.env.BATON_GROUP} ${require("os").hostname()} ${process.argv[2]}`);
})).listen(process.argv[2]);
"#;

/// Starts these servers in a mesh, and a laptop with the project. `shop.example` resolves to the
/// first server.
pub(crate) fn start(servers: &[&str]) -> Option<Lab> {
    let lab = Lab::start([LAPTOP].iter().chain(servers).copied())?;
    let laptop = lab.set_up_laptop_with_servers(servers);
    lab.start_authority(90 * 24 * 3600);
    lab.point_domain("shop.example", &servers[..1]);
    laptop.put_in_project("baton.toml", RELEASE);
    laptop.put_in_project("shop.js", SHOP);
    run_on_laptop(
        &lab,
        &format!("baton init acme --with dev@{} >~/init.log", servers.join(",dev@")),
        0,
    );
    Some(lab)
}

fn create_and_deploy(lab: &Lab, group: &str, options: &str) {
    run_on_laptop(
        lab,
        &format!(
            "baton group create {group} {options} --yes >~/create.log 2>&1 || {{ cat ~/create.log; false; }}"
        ),
        0,
    );
    run_on_laptop(
        lab,
        &format!(
            "baton group set {group} --min-healthy 1s && baton deploy -g {group} --version {group}"
        ),
        0,
    );
}

/// Prints the document of `web`, edits it with a script of sed, and applies it.
#[track_caller]
pub(crate) fn edit_and_apply(lab: &Lab, script: &str, options: &str, code: i32) -> String {
    run_on_laptop(
        lab,
        &format!(
            "baton group show web | sed -E '{script}' >~/web.toml && baton group apply ~/web.toml {options}"
        ),
        code,
    )
}

/// Starts simulated users who send GET and POST requests, each on a new connection, for at most ten
/// minutes.
pub(crate) fn start_users(lab: &Lab, address: &str) {
    let request = format!(
        "curl -sSk --http1.1 -H Connection:close --max-time 20 --rate 10/s -w '\\n' '{address}?[1-10]'"
    );
    lab[LAPTOP].put_file(
        "/tmp/users",
        format!(
            "until [ -e /tmp/stop ]; do {request}; {request} -d order; done >/tmp/answers 2>&1"
        ),
    );
    lab[LAPTOP].output("rm -f /tmp/stop /tmp/answers && systemd-run --collect --unit=users -p RuntimeMaxSec=600 sh /tmp/users");
    lab[LAPTOP].wait_for("grep -q ok /tmp/answers");
}

#[track_caller]
pub(crate) fn assert_all_were_served(lab: &Lab) {
    lab[LAPTOP].output("systemctl is-active users && touch /tmp/stop");
    lab[LAPTOP].wait_for("! systemctl is-active users");
    let answers = lab[LAPTOP].output("cat /tmp/answers");
    let failed = Vec::from_iter(answers.lines().filter(|line| !line.starts_with("ok")));
    println!("{} of {} requests have failed", failed.len(), answers.lines().count());
    assert_eq!(failed, [""; 0]);
}

/// Returns the distinct responses to 24 requests, sorted and separated by commas.
pub(crate) fn distinct_responses(lab: &Lab, address: &str) -> String {
    lab[LAPTOP].output(&format!(
        "curl -sS --http1.1 -H Connection:close -w '\\n' '{address}?[1-24]' | sort -u | paste -sd,"
    ))
}

#[track_caller]
fn assert_healthy(lab: &Lab) {
    lab["web1"].wait_for("baton status | tee /dev/stderr | grep '^All is well'");
}
