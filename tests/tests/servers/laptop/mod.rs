//! Using baton from a laptop: a machine outside the mesh, with a user who is not root.

mod builds;
mod channel;
mod commands;
mod lost_connections;
pub(crate) mod readme;
mod runtimes;
mod team;

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabServer};

const GUIDE: &str = include_str!("../../../../docs/guide/laptop.md");

/// Project whose build waits while the server has the file `/srv/hold`. Its worker counts, and its
/// service logs each request.
const RELEASE: &str = r#"
service = "shop"
exclude = [".env"]
[build]
command = ["sh", "-ec", "echo building; for i in $(seq 1200); do test -e /srv/hold || break; sleep 0.1; done; cp VERSION built"]
[run]
command = ["gunicorn", "--threads", "4", "--bind", "0.0.0.0:${port}", "shop:app"]
[[worker]]
name = "count"
command = ["sh", "-c", "for i in $(seq 3000); do echo tick $i; sleep 0.2; done"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

const SHOP: &str = r#"
VERSION = open("built", "rb").read()
def app(request, answer):
    request["wsgi.input"].read()
    if request["PATH_INFO"] != "/":
        print("asked for", request["PATH_INFO"], flush=True)
    answer("200 OK", [("Content-Length", str(len(VERSION)))])
    return [VERSION]
"#;

/// Starts these machines and a laptop with the project, and founds a mesh of `web1`, `web2` and
/// `lb1` from it.
fn start(more: &[&'static str]) -> Option<Lab> {
    let lab = Lab::start(["web1", "web2", "lb1", LAPTOP].into_iter().chain(more.iter().copied()))?;
    let laptop = lab.set_up_laptop_with_servers(&["web1", "web2", "lb1"]);
    for (path, text) in
        [("baton.toml", RELEASE), ("shop.py", SHOP), ("VERSION", "v1"), (".env", "KEY=s3cr3t")]
    {
        laptop.put_in_project(path, text);
    }
    assert!(run_as_user(laptop, "baton status", 1).contains("baton connect USER@SERVER"));
    run_as_user(laptop, "baton init acme --with dev@web1,dev@web2 --witness dev@lb1", 0);
    Some(lab)
}

/// Runs a shell command as the laptop's user, and returns stdout and stderr. The command must exit
/// with `code`.
#[track_caller]
fn run_as_user(laptop: &LabServer, line: &str, code: i32) -> String {
    laptop.run_as_user(&format!("({line}) 2>&1")).assert_code(code).stdout
}

#[track_caller]
pub(crate) fn assert_contains_all(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|it| text.contains(it)), "{parts:?} are not all in:\n{text}");
}
