//! Services in scripting languages: Django from PyPI, Express from npm, and Sinatra from Debian.

use baton_tests::lab::LabServer;

use super::{GalleryApp, start, web_servers};

const DJANGO_PACKAGES: &str =
    "django==4.2.16\ngunicorn==23.0.0\ncelery==5.4.0\nkombu==5.4.2\nredis==5.2.0\nasync-timeout\n";

const SETTINGS: &str = r#"
import os
SECRET_KEY, DEBUG, ALLOWED_HOSTS = os.environ["SECRET_KEY"], False, ["shop.example", "test"]
DATABASES["default"]["NAME"] = ":memory:"
STATIC_ROOT, STATICFILES_DIRS, MEDIA_ROOT = BASE_DIR / "staticfiles", [BASE_DIR / "static"], BASE_DIR / "media"
"#;

const URLS: &str = r#"
from django.http import HttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from .celery import store
from .version import VERSION
def page(request):
    assert VERSION != "xx" and request.body is not None
    return HttpResponse(f"shop {VERSION}")
def upload(request):
    store.delay(request.body.decode())
    return HttpResponse()
urlpatterns = [path("", csrf_exempt(page)), path("upload", csrf_exempt(upload))]
"#;

/// Each server has a queue of its own, so that its own worker stores its upload.
const CELERY: &str = r#"
import pathlib, socket, celery
app = celery.Celery(broker="redis://lb1", task_default_queue=socket.gethostname())
@app.task
def store(text):
    pathlib.Path("media/note").write_text(text)
"#;

#[test]
fn django_with_celery_fails_no_request() {
    let Some(lab) = start() else { return };
    let web1 = &lab["web1"];
    lab["lb1"].output("systemd-run --unit=queue redis-server --protected-mode no --save ''");
    for server in web_servers(&lab) {
        server.output(
            "systemctl start nginx && install -m 600 <(echo SECRET_KEY=not-for-real) /etc/shop.env",
        );
    }
    // The lab's servers cannot reach a package registry.
    let download = "python3 -m venv ../venv && ../venv/bin/pip download --quiet";
    web1.fetch(&format!("{download} {}", DJANGO_PACKAGES.replace('\n', " ")), "/srv/wheels");
    web1.put_file("/etc/pip.conf", "[global]\nno-index = true\nfind-links = /srv/wheels\n");
    web1.output("python3 -m venv own && own/bin/pip install --quiet django && own/bin/django-admin startproject shop");
    web1.put_file("/root/settings", SETTINGS);
    web1.output(
        "cat settings >>shop/shop/settings.py && baton new shop --dry-run | grep 'found Django'",
    );
    for (path, text) in
        [("requirements.txt", DJANGO_PACKAGES), ("shop/urls.py", URLS), ("shop/celery.py", CELERY)]
    {
        web1.put_file(&format!("/root/shop/{path}"), text);
    }
    let edit = |server: &LabServer, version: &str| {
        server.put_file("/root/shop/shop/version.py", format!("VERSION = '{version}'"));
        server.put_file("/root/shop/static/version.txt", format!("shop {version}"));
    };
    GalleryApp {
        guide: include_str!("../../../steps/applications/django.txt"),
        port: 80,
        edit,
        page: "/",
        file: "/static/version.txt",
        upload: Some(("-d cat $AT/upload", "/media/note")),
        is_drained: true,
    }
    .follow_guide(&lab);
}

const EXPRESS: &str = r#"
const express = require("express"), fs = require("fs"), app = express(), version = fs.readFileSync("VERSION", "utf8");
app.use(express.static("public"), express.static("uploads"), express.text({ type: "*/*" }));
app.all(["/", "/healthz"], (_, response) => {
  if (version === "xx") throw new Error("no database");
  response.send(`shop ${version}`);
});
app.post("/upload", (request, response) => response.send(fs.writeFileSync("uploads/note", request.body)));
const server = app.listen(process.env.PORT), sockets = new (require("ws").Server)({ server });
sockets.on("connection", (socket) => socket.send(version));
setInterval(() => sockets.clients.forEach((socket) => socket.ping()), 20000).unref();
process.on("SIGTERM", () => {
  sockets.clients.forEach((socket) => socket.close(1012));
  server.close();
  server.closeIdleConnections();
});
"#;

/// Two WebSocket clients that reconnect as the guide describes. They record each version, and each
/// unexpected close code.
const LISTENERS: &str = r#"
const record = (line) => require("fs").appendFileSync("/tmp/heard", `${line}\n`);
function listen() {
  let was_open = false;
  new (require("/root/shop/node_modules/ws"))("ws://lb1/").on("error", () => {})
    .on("message", (version) => (was_open = true, record(version)))
    .on("close", (code) => (was_open && code !== 1012 && record(code), setTimeout(listen, 500)));
}
listen(), listen();
"#;

fn edit_version(server: &LabServer, version: &str) {
    server.put_file("/root/shop/VERSION", version);
    server.put_file("/root/shop/public/version.txt", format!("shop {version}"));
}

#[test]
fn express_with_websockets_fails_no_request() {
    let Some(lab) = start() else { return };
    let web1 = &lab["web1"];
    web1.fetch(
        "echo {} >package.json && npm install --silent express@4.21.1 ws@8.18.0",
        "/root/shop",
    );
    web1.put_file("/root/shop/server.js", EXPRESS);
    web1.put_file("/root/listeners.js", LISTENERS);
    web1.output("systemd-run --property=RuntimeMaxSec=600 node /root/listeners.js");
    GalleryApp {
        guide: include_str!("../../../steps/applications/node.txt"),
        port: 8000,
        edit: edit_version,
        page: "/",
        file: "/version.txt",
        upload: Some(("-d cat $AT/upload", "/note")),
        is_drained: true,
    }
    .follow_guide(&lab);
    assert_eq!(web1.output("sort -u /tmp/heard"), "v1\nv2");
}

const SINATRA: &str = r#"
require "sinatra/base"
class Shop < Sinatra::Base
  VERSION = File.read("VERSION")
  set :public_folder, "public"
  [:get, :post].each { |verb| send(verb, "/") { VERSION == "xx" ? raise("no database") : "shop #{VERSION}" } }
  post("/upload") { File.write("uploads/note", params[:text]).to_s }
  get("/note") { File.read("uploads/note") }
end
run Shop
"#;

#[test]
fn sinatra_with_puma_fails_no_request() {
    let Some(lab) = start() else { return };
    lab["web1"].put_file("/root/shop/config.ru", SINATRA);
    GalleryApp {
        guide: include_str!("../../../steps/applications/ruby.txt"),
        port: 8000,
        edit: edit_version,
        page: "/",
        file: "/version.txt",
        upload: Some(("-d text=cat $AT/upload", "/note")),
        is_drained: true,
    }
    .follow_guide(&lab);
}
