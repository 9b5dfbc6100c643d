//! An admin's nginx sites that `include` the files which baton writes.

use baton_tests::client::LoadClient;
use baton_tests::lab::{Lab, LabServer};

use crate::shop::assert_none_failed;

const DJANGO: &str = r#"
service = "shop"
[run]
command = ["gunicorn", "--threads", "4", "--bind", "0.0.0.0:${port}", "shop.wsgi"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

/// Creates a default Django project with one page, which shows the request's URL and its
/// `X-Forwarded-For`.
const PROJECT: &str = r#"
mkdir build && cd build && django-admin startproject shop .
printf '%s\n' 'DEBUG = False' 'ALLOWED_HOSTS = ["shop.example", "127.0.0.1"]' >>shop/settings.py
cat >shop/urls.py <<'END'
from django.http import HttpResponse
from django.urls import path
urlpatterns = [path("", lambda it: HttpResponse(f"{it.build_absolute_uri()} {it.headers.get('X-Forwarded-For')}"))]
END
"#;

/// Sites that nginx had before baton.
const SITES: &str = "
upstream shop {
    server web1:8000; # the old one
    server web2:8000;
    keepalive 8;
}
server {
    listen 80;
    listen 8080;
    server_name shop.example;
    access_log /var/log/nginx/shop.log;
    add_header X-Site shop;
    location / { proxy_pass http://shop; proxy_set_header Host $host; }
}
server {
    listen 80;
    server_name other.example;
    location / { proxy_pass http://shop; proxy_set_header Host $host; }
}
";

const CHAT: &str = r#"
service = "chat"
[run]
command = ["node", "server.js", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/"
[drain]
timeout = "20s"
"#;

/// Service that listens only on loopback, and replies on each WebSocket with its version and the
/// `Host` header.
const CHAT_SERVER: &str = r#"
const version = require("fs").readFileSync("VERSION", "utf8");
const server = require("http").createServer((request, response) => request.resume().on("end", () => response.end(version)));
new (require("ws").Server)({ server }).on("connection", (socket, request) =>
  socket.on("message", () => socket.send(`${version} ${request.headers.host}`)));
server.listen(process.argv[2], "127.0.0.1");
"#;

/// Opens one WebSocket, and sends on it as soon as the file `/root/ask` exists.
const CHAT_CLIENT: &str = r#"
const fs = require("fs"), socket = new (require("ws"))("ws://127.0.0.1/", { headers: { Host: "chat.example" } });
socket.on("open", () => { fs.writeFileSync("/root/open", ""); setInterval(() => fs.existsSync("/root/ask") && socket.send("?"), 100); });
socket.on("message", (text) => { fs.writeFileSync("/root/heard", text); process.exit(); });
"#;

pub(super) fn start_mesh(names: &[&str], settings: &str) -> Option<Lab> {
    let lab = Lab::start(names.iter().copied())?;
    lab.install_baton();
    let webs = Vec::from_iter(lab.servers().iter().filter(|it| it.name != "lb1"));
    webs.iter().for_each(|server| {
        server.put_file(
            "/etc/baton/node.toml",
            format!("[groups.web]\nvars = {{ port = '8000' }}\n{settings}"),
        )
    });
    lab.form_mesh();
    lab["web1"].wait_for(&format!(
        "baton group show web -o json | grep -E '\"members\": ?{}\\b'",
        webs.len()
    ));
    lab["web1"].output("baton group set web --min-healthy 2s");
    Some(lab)
}

pub(super) fn deploy(server: &LabServer, version: &str, options: &str) -> String {
    server.put_file("/root/build/VERSION", version);
    server.output(&format!("baton deploy ./build --version {version} --timeout 3m {options} 2>&1"))
}

#[test]
fn django_site_keeps_its_upstream_host_header_and_logs() {
    let Some(lab) = start_mesh(&["web1", "web2", "lb1"], "") else { return };
    let (web1, lb1, file) = (&lab["web1"], &lab["lb1"], "/etc/nginx/sites-enabled/default");
    web1.output(PROJECT);
    web1.put_file("/root/build/baton.toml", DJANGO);
    deploy(web1, "v1", "");
    web1.put_file("/root/build/VERSION", "v2");
    assert!(
        web1.output("baton plan ./build 2>&1").contains("baton is not connected to a balancer")
    );
    web1.put_file("/root/build/baton.toml", format!("{DJANGO}[drain]\nbalancer_delay = '1s'\n"));
    assert!(
        !web1.output("baton plan ./build 2>&1").contains("baton is not connected to a balancer")
    );
    web1.put_file("/root/build/baton.toml", DJANGO);

    lb1.put_file(file, SITES);
    assert!(
        lb1.shell("baton lb nginx -g web --apply")
            .assert_code(2)
            .stderr
            .contains("nginx does not run")
    );
    lb1.output("systemctl start nginx");
    let output = lb1.output("baton lb nginx -g web --apply");
    assert!(
        output.contains("upstream shop") && output.contains("include /etc/nginx/baton/web.count;"),
        "{output}"
    );
    assert!(!lb1.output(&format!("cat {file}")).contains("web1"));
    lb1.output(&format!("sed -i 's|proxy_pass.*;|include /etc/nginx/baton/web.conf;|' {file} && systemctl reload nginx"));
    lb1.wait_for("grep shop.log /etc/nginx/baton/web.conf && sleep 1");
    let get =
        |host: &str| web1.output(&format!("curl -si --connect-to ::lb1: http://{host}/?{host}"));
    let page = get("shop.example:8080");
    assert!(
        page.ends_with(&format!("http://shop.example:8080/?shop.example:8080 {}", web1.address)),
        "{page}"
    );
    assert!(page.contains("X-Site: shop") && get("other.example").starts_with("HTTP/1.1 400"));
    let logged = lb1.output("cd /var/log/nginx && grep -o '?[a-z]*.example' access.log shop.log");
    assert_eq!(logged, "access.log:?other.example\nshop.log:?shop.example");

    // An admin's syntax error keeps nginx from reloading, so no server may be taken out of service.
    lb1.output(&format!("echo unfinished >>{file}"));
    web1.wait_for("baton doctor | grep 'nginx -t fails'");
    web1.shell("baton deploy ./build --version v2 --timeout 8s").assert_code(7);
    assert_eq!(lb1.output("grep -c weight=100 /etc/nginx/baton/web.servers"), "2");
    lb1.output(&format!("sed -i /unfinished/d {file}"));
    web1.output("baton rollout show -g web --wait");
    assert!(get("shop.example").starts_with("HTTP/1.1 200"));
}

#[test]
fn single_server_with_two_slots_fails_no_request_and_drains_its_websockets() {
    let Some(lab) = start_mesh(&["web1"], "second_port = 8001\n") else { return };
    let web1 = &lab["web1"];
    web1.put_file("/root/build/baton.toml", CHAT);
    web1.put_file("/root/build/server.js", CHAT_SERVER);
    deploy(web1, "v1", "");
    web1.output("systemctl start nginx && baton lb nginx -g web --apply");
    web1.put_file(
        "/etc/nginx/sites-enabled/default",
        "server { listen 80; location / { include /etc/nginx/baton/web.conf; } }",
    );
    web1.output("systemctl reload nginx");
    web1.wait_for("curl -s localhost | grep v1");
    let users = LoadClient::browse((web1.address, 80).into(), 50);
    web1.put_file("/root/client.js", CHAT_CLIENT);
    web1.output("systemd-run --property=RuntimeMaxSec=300 node /root/client.js");
    web1.wait_for("test -e open");

    deploy(web1, "v2", "--no-wait");
    web1.wait_for("sleep 1 && ! curl -s 'localhost/?[1-10]' | grep v1");
    web1.output("sleep 4 && touch ask");
    web1.wait_for("grep -x 'v1 chat.example' heard");
    web1.output("baton rollout show -g web --wait");

    // nginx passes an upload on only when it has all of it.
    web1.output("head -c 600K /dev/zero >upload");
    web1.output("systemd-run sh -c 'curl -s --limit-rate 40K --data-binary @/root/upload localhost >/root/answer'");
    deploy(web1, "v3", "");
    web1.wait_for("test -s answer");
    assert_eq!(web1.output("cat answer"), "v2");
    web1.output("baton rollback");
    assert_eq!(web1.output("curl -s localhost"), "v2");
    assert_none_failed(users);

    // The shutdown takes the only server out. nginx must serve after the boot although the daemon
    // does not start.
    web1.output("systemctl enable nginx");
    deploy(web1, "v4", "");
    web1.output("echo 'typo = 1' >>/etc/baton/node.toml");
    web1.reboot();
    web1.wait_for("curl -s localhost | grep -x v4");
    assert_eq!(
        web1.output("curl -s 'localhost/?[1-4]'; grep -c weight= /etc/nginx/baton/web.servers"),
        "v4v4v4v41"
    );
}
