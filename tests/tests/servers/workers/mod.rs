//! Workers that run once in their group, and the maintenance of a whole group. A database on the
//! laptop records who reaches it.

mod maintenance;
mod once;

use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;

use crate::groups::run_on_laptop;

const RELEASE: &str = r#"
service = "shop"
[run]
command = ["node", "shop.js", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/health"
[[worker]]
name = "mail"
command = ["node", "shop.js", "mail"]
[[worker]]
name = "beat"
command = ["node", "shop.js", "beat"]
once = true
[[task]]
name = "migrate"
command = ["node", "shop.js", "migrate"]
"#;

/// Each process writes its role, its server, its version and an id of its own. A worker goes on for
/// a second after its signal.
const SHOP: &str = r#"
const http = require("http"), role = process.argv[2], id = Math.random();
const write = (what, then = () => {}) => http.get(`http://laptop:5432/${what}/${require("os").hostname()}/${process.env.BATON_VERSION}/${id}`,
  answer => answer.resume().on("end", then)).on("error", then);
const work = () => write(role, () => setTimeout(work, 200));
if (+role) http.createServer((request, answer) => request.url == "/health" ? answer.end() : write("page", () => answer.end("ok"))).listen(role);
else if (role == "migrate") write(role, () => process.exit());
else { work(); process.on("SIGTERM", () => setTimeout(() => process.exit(), 1000)); }
"#;

const DATABASE: &str = r#"
require("http").createServer((request, answer) => { require("fs").appendFileSync("/tmp/record", request.url + "\n"); answer.end(); }).listen(5432);
"#;

/// Starts three servers, and deploys `v1` to a group with these options.
fn start(options: &str) -> Option<Lab> {
    let lab = crate::documents::start(&["web1", "web2", "web3"])?;
    lab[LAPTOP].put_file("/tmp/database.js", DATABASE);
    lab[LAPTOP].output("systemd-run -p RuntimeMaxSec=900 node /tmp/database.js");
    lab[LAPTOP].put_in_project("baton.toml", RELEASE);
    lab[LAPTOP].put_in_project("shop.js", SHOP);
    run_on_laptop(
        &lab,
        &format!("baton group create web --port 8000 {options} --yes >~/create.log 2>&1"),
        0,
    );
    run_on_laptop(&lab, "baton group set web --min-healthy 1s && baton deploy --version v1", 0);
    Some(lab)
}

/// Waits for a new record from the `once` worker that matches `pattern`, and returns the server
/// that wrote it.
#[track_caller]
fn wait_for_beat(lab: &Lab, pattern: &str) -> String {
    let known = lab[LAPTOP].output("wc -l </tmp/record");
    let last = format!("sed 1,{known}d /tmp/record | grep '^/beat/{pattern}'");
    lab[LAPTOP].wait_for(&last);
    lab[LAPTOP].output(&format!("{last} | tail -1 | cut -d/ -f3"))
}
