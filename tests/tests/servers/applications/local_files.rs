//! Files that belong to one server or one release: caches, pid files, and a socket that systemd
//! holds.

use super::{allow_quick_restarts, deploy, start_mesh};

/// Refuses to start beside a pid file, as Rails does, and counts its starts in its cache.
const START_SCRIPT: &str = "set -e; [ ! -e tmp/pids/server.pid ]; echo $$ >tmp/pids/server.pid; cat VERSION >>.next/cache/starts
exec python3 -m http.server 8000";

const RELEASE: &str = "service = 'shop'\n[run]\ncommand = ['sh', 'start']\n[ready]\nhttp = 'http://127.0.0.1:${port}/'\ninterval = '200ms'\n";

#[test]
fn each_release_has_its_own_cache_and_starts_again_after_a_kill() {
    let Some(lab) = start_mesh(&["web1"], "directory = '/srv/shop'\npersist = ['tmp/pids']\n")
    else {
        return;
    };
    let web = &lab["web1"];
    allow_quick_restarts(web);
    web.put_file("/root/build/start", START_SCRIPT);
    web.put_file("/root/build/.next/cache/starts", "built ");
    web.put_file("/root/build/baton.toml", format!("writable = ['.next/cache']\n{RELEASE}"));
    let output = deploy(web, "v1", 0);
    assert!(!output.contains("blocked") && !output.contains("out of service"), "{output}");
    web.output("systemd-run --uid baton-web --unit worker sleep 300 && systemctl show -P MainPID worker >/srv/shop/tmp/pids/worker.pid");
    web.output("kill -9 $(cat /srv/shop/tmp/pids/server.pid)");
    web.wait_for("curl -sf localhost:8000/.next/cache/starts | grep -x 'built v1v1'");
    web.output("test -e /srv/shop/tmp/pids/worker.pid");

    // Simulates a browser that has cached the previous version's file, and sends a conditional
    // request.
    let version = || {
        web.output(
            "curl -sf --remote-time -z cached -o cached localhost:8000/VERSION && cat cached",
        )
    };
    assert_eq!(version(), "v1");
    deploy(web, "v2", 0);
    assert_eq!(web.output("curl -sf localhost:8000/.next/cache/starts"), "built v2");
    assert_eq!(version(), "v2");
    web.output("baton rollback -g web");
    assert_eq!(version(), "v1");

    web.put_file("/root/build/baton.toml", RELEASE);
    let output = deploy(web, "v3", 3);
    assert!(output.contains("`writable`") && output.contains("`persist`"), "{output}");

    web.output("baton group set web --min-healthy 1m && systemctl restart baton");
    web.wait_for("baton status | grep 'web1 is ready, but'");
    web.output("! baton status | grep 'out of service'");
}

const SOCKET_ACTIVATED_SERVICE: &str = "import http.server as h, socket
server = h.HTTPServer(None, h.SimpleHTTPRequestHandler, False)
server.socket = socket.socket(fileno=3)
server.get_request = lambda: (server.socket.accept()[0], ('local', 0))
server.serve_forever()";

#[test]
fn a_service_is_probed_at_the_socket_that_systemd_holds_for_it() {
    let settings = "unit = 'shop.service'\ndirectory = '/srv/shop'\n";
    let Some(lab) = start_mesh(&["web1"], settings) else { return };
    let web = &lab["web1"];
    web.put_file("/usr/local/lib/shop.py", SOCKET_ACTIVATED_SERVICE);
    web.put_file("/srv/shop/VERSION", "v0");
    web.put_file("/etc/systemd/system/shop.socket", "[Socket]\nListenStream=/run/shop.sock\n");
    web.put_file(
        "/etc/systemd/system/shop.service",
        "[Unit]\nRequires=shop.socket\n[Service]\nUser=www-data\nWorkingDirectory=/srv/shop\nExecStart=python3 /usr/local/lib/shop.py\n",
    );
    web.output("systemctl daemon-reload && systemctl start shop.socket && systemctl restart baton");
    allow_quick_restarts(web);
    web.put_file("/root/build/baton.toml", "service = 'shop'\n[ready]\nhttp = 'http://localhost/VERSION'\nsocket = '/run/shop.sock'\ndeadline = '20s'\n");
    deploy(web, "v1", 0);
    assert_eq!(web.output("curl -sf --unix-socket /run/shop.sock localhost/VERSION"), "v1");
}
