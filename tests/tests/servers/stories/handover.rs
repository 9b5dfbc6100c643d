//! Groups that the last release has set up are closed by their next deployment, under load.

use baton_tests::client::LoadClient;
use baton_tests::lab::{Lab, LabImage};
use baton_tests::package::debian_package;
use baton_tests::released;

/// Stores an upload, a row and a session, and fails if it cannot.
const PAGE: &str = r#"<?php
set_error_handler(function ($_, $message) { throw new Exception($message); });
if (!isset($_GET['store'])) exit('shop');
$top = dirname(__DIR__);
if (isset($_GET['user'])) { session_id('known'); session_start(); exit((string) ($_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1)); }
(new PDO("sqlite:$top/site.sqlite"))->exec('create table if not exists visits (at); insert into visits values (1)');
file_put_contents("$top/public/uploads/" . uniqid('', true) . '.txt', 'upload');
file_put_contents("$top/public/uploads/old/7/last.txt", 'upload');
file_put_contents("$top/cache/page", 'cached');
"#;

const APP: &str = r#"import http.server, sqlite3, sys
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        with sqlite3.connect("app.db", timeout=30) as database:
            database.executescript("create table if not exists visits (at); insert into visits values (1)")
        self.send_response(200); self.send_header("Content-Length", "0"); self.end_headers()
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"])); self.do_GET()
http.server.ThreadingHTTPServer(("", int(sys.argv[1])), Page).serve_forever()
"#;

const READY: &str = "[ready]\nhttp = 'http://127.0.0.1:${port}/'\n";

const SET_UP: &str = "set -e; baton init acme --with web2 --with box1 --witness lb1; create='baton group create --balancer lb1 --yes'
    $create site --servers web1,web2 --port 8000 --kind php --persist public/uploads,site.sqlite --separate-files
    $create app --servers web1 --port 8100 --second-port 8101 --persist app.db
    $create box --servers box1 --port 8200 --second-port 8201 --kind docker --persist /data
    for group in site app box; do baton group set $group --min-healthy 2s; done";

const UPLOADS: &str = "/var/lib/baton-groups/site/public/uploads";

fn deploy(lab: &Lab, version: &str) -> String {
    lab["web1"].output(&format!(
        "set -e; exec 2>&1; for group in site app box; do echo {version} >$group/index.html; done
        baton deploy ./site -g site --version {version}; baton deploy ./app -g app --version {version}
        baton deploy ./box --build -g box --version {version}"
    ))
}

#[test]
fn php_sqlite_and_a_container_are_closed_without_a_failed_request_or_a_lost_file() {
    let package = debian_package();
    let Some(mut lab) = Lab::start_with(LabImage::Applications, ["web1", "web2", "lb1"]) else {
        return;
    };
    lab.switch_to(LabImage::Standard).unwrap();
    lab.add(["box1"]).unwrap();
    let (web1, web2, lb1) = (&lab["web1"], &lab["web2"], &lab["lb1"]);
    web1.copy_file(&package, "/root/new.deb");
    web1.install_package(&released::package());
    lab.allow_ssh("web1");
    lb1.output("systemctl enable --now nginx");
    web1.output(SET_UP);
    web1.put_file("/root/site/baton.toml", "service = 'site'\nwritable = ['cache']\n[files]\n");
    web1.put_file("/root/site/public/index.php", PAGE);
    web1.put_file("/root/site/public/tls.key", "made-up");
    web1.put_file(
        "/root/app/baton.toml",
        format!("service = 'app'\nrun.command = ['python3', 'app.py', '${{port}}']\n{READY}"),
    );
    web1.put_file("/root/app/app.py", APP);
    web1.put_file(
        "/root/box/baton.toml",
        format!(
            "service = 'box'\nbuild.dockerfile = 'Dockerfile'\n[container]\nport = 80\n{READY}"
        ),
    );
    web1.put_file(
        "/root/box/Dockerfile",
        "FROM scratch\nCOPY . /\nEXPOSE 80\nCMD [\"/busybox\", \"httpd\", \"-f\"]\n",
    );
    web1.put_file(
        "/root/box/cgi-bin/page",
        "#!/busybox sh\n/busybox cat >/dev/null; printf 'Connection: close\\r\\nContent-Length: 3\\r\\n\\r\\nbox'\n",
    );
    web1.output("scp box1:/bin/busybox box/ && chmod +x box/cgi-bin/page");
    deploy(&lab, "v1");
    web1.output("mkdir /mnt/shared/uploads; cd /mnt/shared/uploads; for n in $(seq 100); do mkdir -p old/$n; touch $(seq -f old/$n/%g 200); done; chown -R www-data: .; chmod -R o= old");
    for server in [web1, web2] {
        server.output(&format!("mount --bind /mnt/shared/uploads {UPLOADS}"));
    }
    for (group, port) in [("site", 81), ("app", 82), ("box", 83)] {
        let site = format!(
            "server {{ listen {port}; location / {{ include /etc/nginx/baton/{group}.conf; }} }}"
        );
        lb1.put_file(&format!("/etc/nginx/sites-enabled/{group}"), site);
    }
    lb1.output("systemctl reload nginx");
    lb1.wait_for("curl -sf localhost:81 localhost:82 localhost:83");
    lab["box1"].output("baton run -g box -- /busybox sh -c 'echo kept >/data/a'");
    assert_eq!(web1.output("curl -s 'localhost:8000/?store&user'"), "1");
    let paths = [(81, "/?store"), (82, "/"), (83, "/cgi-bin/page")];
    let users =
        paths.map(|(port, path)| LoadClient::browse_at((lb1.address, port).into(), path, 20));

    web1.output("baton upgrade new.deb");
    assert_eq!(web1.output("curl -s localhost:8000/tls.key"), "made-up");
    // Both daemons die as soon as the first file has its new owner.
    let kill = format!(
        "until [ $(stat -c %u {UPLOADS}/old/1) != 33 ]; do sleep 0.01; done; systemctl kill -s KILL --kill-who=main baton"
    );
    for server in [web1, web2] {
        server.put_file("/root/kill", &kill);
        server.output("systemd-run --unit=kill -p RuntimeMaxSec=300 sh /root/kill");
    }
    println!("{}", deploy(&lab, "v2"));
    web1.output("baton rollback -g site");
    deploy(&lab, "v3");

    let stats = users.map(LoadClient::finish);
    assert!(stats.iter().all(|it| it.failed == 0 && it.requests > 100), "{stats:?}");
    let count = |server: &baton_tests::lab::LabServer, line: &str| {
        server.output(line).parse::<u64>().unwrap()
    };
    let rows = |file: &str| {
        format!(
            "python3 -c \"import sqlite3; print(sqlite3.connect('{file}').execute('select count(*) from visits').fetchone()[0])\""
        )
    };
    let site_rows =
        [web1, web2].map(|it| count(it, &rows("/var/lib/baton-groups/site/site.sqlite")));
    let stored = site_rows[0] + site_rows[1];
    assert!(stored >= stats[0].requests, "{stored} rows for {stats:?}");
    assert_eq!(
        count(web1, &format!("find {UPLOADS}/ -type f -user baton-site | wc -l")),
        stored + 20_001
    );
    assert!(count(web1, &rows("/var/lib/baton-groups/app/app.db")) >= stats[1].requests);
    assert_eq!(
        lab["box1"].output("curl -sf localhost:8200/data/a || curl -sf localhost:8201/data/a"),
        "kept"
    );
    assert_eq!(
        web1.output("curl -s 'localhost:8000/?store&user' localhost:8000/uploads/old/7/last.txt"),
        "2upload"
    );
    for server in [web1, web2] {
        server.output("! systemctl is-active kill && ! curl -sf localhost:8000/tls.key && ! curl -sm 1 box1:8200 box1:8201");
        assert_eq!(server.output("systemctl show -P User baton-site:php"), "baton-site");
        for line in [
            format!("touch {UPLOADS}/old/a"),
            "cat /var/lib/baton-groups/site/site.sqlite".to_owned(),
        ] {
            server
                .shell(&format!("setpriv --reuid=www-data --regid=www-data --clear-groups {line}"))
                .assert_code(1);
        }
    }
}
