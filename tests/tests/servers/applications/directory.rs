//! The group's `directory`: what other processes see there, persistent files, and releases that run
//! no process.

use baton_tests::lab::Lab;

use super::{allow_quick_restarts, deploy, start_mesh};

/// Service that counts its requests in a SQLite database, and writes into its home directory. It
/// rejects every host name but `shop.example`.
const SHOP: &str = r#"
import http.server, pathlib, sqlite3, ssl, sys
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        with sqlite3.connect("db.sqlite3") as database:
            database.execute("create table if not exists visits (version)")
            database.execute("insert into visits values (?)", [open("VERSION").read()])
        pathlib.Path.home().joinpath("cache").touch()
        self.send_response(200 if self.headers["Host"] == "shop.example" else 400)
        self.end_headers()
server, tls = http.server.HTTPServer(("", int(sys.argv[1])), Page), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("tls.pem")
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"#;

const PROCESS_RELEASE: &str = r#"
service = "shop"
exclude = ["*.sqlite3", "tests/"]
[run]
command = ["python3", "shop.py", "${port}"]
[ready]
http = "https://127.0.0.1:${port}/"
host = "shop.example"
deadline = "15s"
"#;

const FILES_RELEASE: &str = r#"
service = "shop"
exclude = ["*.sqlite3", "tests/"]
[files]
[ready]
command = ["sh", "-c", "[ $(id -un) = baton-web ] && ! grep bad VERSION"]
deadline = "2s"
[[task]]
name = "note"
command = ["sh", "-c", "cat VERSION >>storage/tasks"]
"#;

#[test]
fn directory_shows_the_current_release_and_keeps_persistent_files() {
    let settings = "directory = '/srv/shop'\npersist = ['storage', 'db.sqlite3']\n";
    let staging = "[groups.staging]\nvars = { port = '8001' }\ndirectory = '/srv/shop/storage/staging'\npersist = ['files']\n";
    let Some(lab) = start_mesh(&["web1"], settings) else { return };
    let web = &lab["web1"];
    allow_quick_restarts(web);
    let files = [
        ("shop.py", SHOP),
        ("baton.toml", PROCESS_RELEASE),
        ("db.sqlite3", "no database"),
        ("tests/a", ""),
        ("storage/views/terms", "terms"),
    ];
    files.iter().for_each(|(path, text)| web.put_file(&format!("/root/build/{path}"), text));
    web.output("openssl req -x509 -newkey ed25519 -nodes -subj /CN=a -keyout - >build/tls.pem");
    let output = deploy(web, "v1", 0);
    assert!(output.contains("left out: db.sqlite3, tests/"), "{output}");
    let seen = || {
        web.output(
            "cd /srv/shop && ! test -e baton.toml -o -e tests && cat VERSION storage/views/terms",
        )
    };
    assert_eq!(seen(), "v1terms");

    web.put_file("/root/build/storage/new", "");
    web.put_file("/root/build/storage/views/terms", "other terms");
    let refusal = deploy(web, "v2", 2);
    assert!(
        refusal.contains("hides these files of the release, which this server lacks: storage/new."),
        "{refusal}"
    );
    web.output("baton group set web --intended hidden-files:storage");
    let output = deploy(web, "v2", 0);
    assert!(output.contains("has changed: storage/new, storage/views/terms."), "{output}");
    assert_eq!(seen(), "v2terms");

    web.put_file("/root/build/baton.toml", FILES_RELEASE);
    deploy(web, "v3", 0);
    web.output("! pgrep -f 'shop[.]py' && ! test -e /etc/systemd/system/baton-web.service");
    deploy(web, "bad", 3);
    web.output("systemctl restart baton");
    web.wait_for("baton rollout show -g web | grep available");
    assert_eq!(seen(), "v3terms");
    web.output("rm /srv/shop");
    web.wait_for("cat /srv/shop/VERSION && baton rollout show -g web | grep available");
    assert_eq!(web.output("baton run -g web -- cat storage/tasks"), "v3bad");

    web.output("baton rollback -g web --to v2");
    assert_eq!(seen(), "v2terms");
    let query = "import sqlite3; print(*sqlite3.connect('/srv/shop/db.sqlite3').execute('select distinct * from visits'))";
    assert_eq!(web.output(&format!("python3 -c \"{query}\"")), "('v1',) ('v2',)");

    // A symlink that the service has created must not trick root into creating the next database
    // elsewhere.
    web.output(
        "sudo -u baton-web ln -s /etc/systemd /srv/shop/storage/db && cp /etc/baton/node.toml .",
    );
    web.output("sed -i \"s|'storage'|&, 'storage/db/new.db'|\" /etc/baton/node.toml && systemctl restart baton");
    web.wait_for("baton rollout show -g web | grep available");
    web.shell("baton restart -g web --timeout 15s");
    web.output("baton rollout show -g web | grep 'db is a link of another user' && ! ls /etc/systemd/new.db");
    web.output("cp node.toml /etc/baton && systemctl restart baton");
    web.wait_for("baton rollout abort -g web; ! baton permit -o json | grep web1");

    web.put_file("/root/staging", staging);
    web.output("cat staging >>/etc/baton/node.toml && systemctl restart baton");
    web.wait_for("baton plan v2 -g staging");
    let rejected = web.shell("baton deploy v2 -g staging --timeout 15s");
    assert!(
        rejected.code != 0 && rejected.stdout.contains("`persist` of the group web"),
        "{rejected:?}"
    );
}

#[test]
fn service_with_capistrano_layout_is_adopted_and_deployed() {
    let Some(lab) = Lab::start(["web1"]) else { return };
    let web = &lab["web1"];
    lab.install_baton();
    lab.form_mesh();
    web.put_file("/srv/shop/releases/7/VERSION", "v0");
    web.put_file("/srv/shop/shared/system/cat", "cat");
    web.output("cd /srv/shop && ln -s releases/7 current && mkdir current/public && ln -s ../../../shared/system current/public");
    let unit =
        "[Service]\nWorkingDirectory=/srv/shop/current\nExecStart=python3 -m http.server 8000\n";
    web.put_file("/etc/systemd/system/shop.service", unit);
    web.output("systemctl start shop");
    web.wait_for("curl -sf localhost:8000");
    allow_quick_restarts(web);
    let output = web.output("baton adopt shop.service -g web");
    assert!(output.contains("paths that stay on the server: public/system"), "{output}");
    deploy(web, "v1", 0);
    assert_eq!(web.output("curl -sf localhost:8000/{VERSION,public/system/cat}"), "v1cat");
}

#[test]
fn next_server_copies_the_release_while_the_previous_waits_for_min_healthy() {
    let Some(lab) = start_mesh(&["web1", "web2"], "directory = '/srv/shop'\n") else { return };
    let first = &lab["web1"];
    first.put_file("/root/build/baton.toml", "service = 'shop'\n[files]\n");
    deploy(first, "v1", 0);
    first.output("baton group set web --min-healthy 20s");
    first.wait_for("[ $(baton rollout show -g web | grep -cw available) = 2 ]");
    first.put_file("/root/build/VERSION", "v2");
    first.output("baton deploy ./build -g web --version v2 --no-wait");

    // The first server's draft exists only for a moment, before the rollout reaches it.
    baton_tests::mesh::wait("the first switch", || {
        lab.servers().iter().find(|it| it.shell("grep -x v2 /srv/shop/VERSION").code == 0)
    });
    let has_draft = "grep -x v1 /srv/shop/VERSION && grep -x v2 /srv/.shop.baton/new/VERSION";
    let next = baton_tests::mesh::wait("a server has a draft", || {
        lab.servers().iter().find(|it| it.shell(has_draft).code == 0)
    });
    // The hard link keeps the inode from being reused by another file.
    next.output("ln /srv/.shop.baton/new/VERSION /srv/drafted");
    first.output("baton rollout show -g web --wait");
    next.output("[ /srv/shop/VERSION -ef /srv/drafted ] && ! test -e /srv/.shop.baton/new");
}
