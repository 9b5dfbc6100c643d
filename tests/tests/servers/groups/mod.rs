//! Group settings, variables and secrets, which are set once for all servers of a group.

mod data;
mod effects;
mod growth;
mod kinds;
mod like;
mod prepared;
mod proxies;
mod retries;
mod stops;

use baton_tests::lab::{Lab, LabImage, LabServer};

const GROUPS_GUIDE: &str = include_str!("../../../steps/groups.txt");
const ENV_GUIDE: &str = include_str!("../../../steps/env.txt");

const RELEASE: &str = r#"
service = "shop"
[run]
command = ["gunicorn", "--threads", "8", "--bind", "0.0.0.0:${port}", "shop:app"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

/// Service that shows a variable at `/env/NAME`. If `STRIPE_KEY` starts with `fatal`, it does not
/// start; with `expired`, it fails at `/pay`.
const SHOP: &str = r#"
import os
KEY = os.environ.get("STRIPE_KEY", "")
if KEY.startswith("fatal"):
    raise RuntimeError("cannot use " + KEY)

def app(request, answer):
    request["wsgi.input"].read()
    path = request["PATH_INFO"]
    body = os.environb.get(path[5:].encode(), b"") if path.startswith("/env/") else b"ok"
    answer("500 Error" if path == "/pay" and KEY.startswith("expired") else "200 OK", [("Content-Length", str(len(body)))])
    return [body]
"#;

fn put_shop(server: &LabServer, more: &str) {
    server.put_file("/root/shop/baton.toml", format!("{RELEASE}{more}"));
    server.put_file("/root/shop/shop.py", SHOP);
}

/// Returns the value of a variable as the service on `server` sees it, from whichever slot
/// responds.
fn env_value(server: &LabServer, name: &str) -> String {
    server
        .shell(&format!("curl -sf localhost:8000/env/{name} || curl -sf localhost:8001/env/{name}"))
        .stdout
}

/// Runs a shell command, prints it with its output, and returns the output. The command must exit
/// with `code`.
#[track_caller]
pub(crate) fn run_logged(server: &LabServer, line: &str, code: i32) -> String {
    let output = server.shell(&format!("({line}) 2>&1")).assert_code(code).stdout;
    println!("$ {line}\n{output}");
    output
}

/// Starts a laptop and a mesh of `web1`, `web2` and the witness `lb1`, which runs nginx. The
/// machines in `more` stay outside the mesh.
pub(crate) fn start_with_laptop(system: LabImage, more: &[&str]) -> Option<Lab> {
    let lab =
        Lab::start_with(system, ["laptop", "web1", "web2", "lb1"].iter().chain(more).copied())?;
    lab.set_up_laptop_with_servers(&["web1", "web2", "lb1"]);
    lab["lb1"].output("systemctl start nginx");
    run_on_laptop(
        &lab,
        "baton init acme --with dev@web1,dev@web2 --witness dev@lb1 >~/init.log",
        0,
    );
    Some(lab)
}

/// Runs a shell command as the laptop's user, and returns stdout and stderr. The command must exit
/// with `code`.
#[track_caller]
pub(crate) fn run_on_laptop(lab: &Lab, line: &str, code: i32) -> String {
    lab["laptop"].run_as_user(&format!("({line}) 2>&1")).assert_code(code).stdout
}
