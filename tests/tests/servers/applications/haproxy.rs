//! `baton lb haproxy --apply` with Debian's HAProxy and its unit.

use baton_tests::client::LoadClient;
use baton_tests::lab::{Lab, LabServer};

use super::{deploy, start_mesh};

const CONFIG: &str = "/etc/haproxy/haproxy.cfg";
const APPLY: &str = "baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg";
const DIFF: &str = "baton lb haproxy -g web --diff /etc/haproxy/haproxy.cfg";

/// Creates a Django project, which responds with 400 unless the host name is in `ALLOWED_HOSTS`.
/// The load client sends `test`.
const DJANGO: &str = r#"set -e
mkdir -p build && cd build && python3 -m django startproject shop .
printf 'DEBUG = False\nALLOWED_HOSTS = ["shop.example", "127.0.0.1", "test"]\n' >>shop/settings.py
printf 'from django.http import HttpResponse\nurlpatterns += [path(it, lambda _: HttpResponse("shop")) for it in ("", "healthz")]\n' >>shop/urls.py
"#;

const DJANGO_RELEASE: &str = r#"
service = "shop"
[run]
command = ["gunicorn", "--bind", "0.0.0.0:${port}", "shop.wsgi"]
[ready]
http = "http://127.0.0.1:${port}/healthz"
"#;

const FILES_RELEASE: &str = r#"
service = "shop"
[run]
command = ["python3", "-m", "http.server", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

/// Service that takes some seconds to start.
const SLOW_SERVICE: &str = r#"
import http.server, sys, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200); self.send_header("Content-Length", "0"); self.end_headers()
    do_POST = do_GET
time.sleep(4)
http.server.ThreadingHTTPServer(("", int(sys.argv[1])), Handler).serve_forever()
"#;

/// Configuration that is not based on Debian's: no stats socket, a mode only in the frontend, and a
/// check in `defaults`.
const CUSTOM_CONFIG: &str = "global
    zero-warning
defaults
    option httpchk GET /of-another-service
    timeout connect 5s
    timeout client 30s
    timeout server 30s
frontend public
    mode http
    bind \":${PUBLIC_PORT}\"
    default_backend web
";

/// Asserts that HAProxy has both servers in use, and that they answer.
#[track_caller]
fn assert_up(balancer: &LabServer, path: &str) {
    let page =
        format!("curl --silent --fail --header 'Host: shop.example' 'http://lb1/{path}?[1-4]'");
    balancer.output(&page);
    balancer.wait_for("baton status -o json | grep '\"serving\":2'");
}

#[test]
fn apply_keeps_django_up_and_reverts_a_check_that_takes_it_down() {
    let Some(lab) = start_mesh(&["web1", "web2", "lb1"], "") else { return };
    let (web1, balancer) = (&lab["web1"], &lab["lb1"]);
    web1.output(DJANGO);
    web1.put_file("/root/build/baton.toml", DJANGO_RELEASE);
    deploy(web1, "v1", 0);
    lab.start_balancer();
    let client = LoadClient::browse((balancer.address, 80).into(), 20);
    // Longer than three checks take.
    balancer.output("sleep 4");
    assert_up(balancer, "");

    // The admin's check, which sends the right host name, is preserved when the backend is written
    // again.
    let check = "option httpchk GET /healthz\\n    http-check send hdr Host shop.example";
    balancer.output(&format!("sed -i 's|^backend web$|&\\n    {check}|' {CONFIG}"));
    assert!(balancer.output(APPLY).contains("was written and loaded"));
    balancer.output(&format!("grep 'hdr Host shop.example' {CONFIG}"));
    balancer.output(&format!(
        "sed -i '/httpchk/d; /http-check/d' {CONFIG} && systemctl reload haproxy"
    ));
    assert_up(balancer, "");
    let served = client.finish_after(100);
    eprintln!("{served:?}");
    assert_eq!(served.failed, 0, "{served:?}");

    let before = balancer.output(&format!("cat {CONFIG}"));
    let stderr = balancer.shell(&format!("{APPLY} --httpchk /healthz")).assert_code(2).stderr;
    eprintln!("{stderr}");
    assert!(
        stderr.contains("wrong status 400") && stderr.contains("is restored and loaded"),
        "{stderr}"
    );
    assert_eq!(balancer.output(&format!("cat {CONFIG}")), before);
    assert_up(balancer, "");

    // The running HAProxy has a backend that the file no longer has, so the old file cannot be
    // loaded.
    balancer.output(&format!("sed -i '/# baton: begin/,/# baton: end/d' {CONFIG}"));
    let stderr = balancer.shell(&format!("{APPLY} --httpchk /healthz")).assert_code(2).stderr;
    assert!(stderr.contains("is written without --httpchk and loaded"), "{stderr}");
    assert_up(balancer, "");

    // A frontend names the group, and another backend has its servers.
    let rename = format!("sed -i '/# baton: /d; s/^backend web$/backend old/' {CONFIG}");
    assert!(balancer.output(&format!("{rename} && {DIFF}")).contains("backend web"));
    assert!(balancer.output(APPLY).contains("backend web was written and loaded"));
    assert_up(balancer, "");

    // The admin adds the same failing check by hand.
    let break_it = format!("sed -i 's|^backend web$|&\\n    option httpchk|' {CONFIG}");
    balancer.output(&format!("{break_it} && systemctl reload haproxy"));
    web1.wait_for("baton doctor | grep 'web2: the service is ready, but .* wrong status 400'");
}

#[test]
fn apply_adapts_to_a_custom_haproxy_setup() {
    let Some(lab) = start_mesh(&["web1", "web2", "lb1"], "") else { return };
    let (web1, balancer) = (&lab["web1"], &lab["lb1"]);
    web1.put_file("/root/build/baton.toml", FILES_RELEASE);
    web1.wait_for("baton group set web --min-healthy 1s");
    deploy(web1, "v1", 0);
    check_unusable_configs_are_rejected(balancer);
    check_stopped_haproxy_is_not_started(balancer);
    assert_up(balancer, "VERSION");
    check_unreachable_agent_warning(&lab);
    check_only_balancer_reboot(&lab);
    assert_up(balancer, "VERSION");
}

#[test]
fn no_request_fails_through_a_second_backend_of_the_same_servers() {
    let Some(lab) = start_mesh(&["web1", "web2", "lb1"], "") else { return };
    let (web1, balancer) = (&lab["web1"], &lab["lb1"]);
    web1.put_file("/root/build/slow.py", SLOW_SERVICE);
    web1.put_file(
        "/root/build/baton.toml",
        FILES_RELEASE.replace(r#""-m", "http.server""#, r#""slow.py""#),
    );
    web1.wait_for("baton group set web --min-healthy 2s");
    deploy(web1, "v1", 0);
    // The names are swapped, and no request gets a second try.
    let config = format!(
        "global\n stats socket /run/haproxy/admin.sock level user\ndefaults\n mode http\n retries 0\n timeout connect 5s\n timeout client 30s\n \
         timeout server 30s\nfrontend public\n bind :80\n use_backend shop if {{ path /shop }}\n default_backend api\nbackend shop\n \
         server web2 \"{0}:8000\" check\n server web1 ipv4@{1}:8000 check\nbackend api\n cookie S insert\n server a {0}:8000 track shop/web2 cookie a\n \
         server b {1}:8000 track shop/web1 cookie b\n",
        web1.address, lab["web2"].address
    );
    balancer.put_file(
        "/srv/haproxy.cfg",
        [b"# Gr\xf6\xdfe\r\n", config.replace('\n', "\r\n").as_bytes()].concat(),
    );
    balancer.output(&format!("cp /srv/haproxy.cfg before && ln -sf /srv/haproxy.cfg {CONFIG} && systemctl restart haproxy"));
    let shown = balancer.output(DIFF);
    let output = balancer.output(APPLY);
    assert!(
        output.contains("backend api has the same servers") && output.contains("has level user"),
        "{output}"
    );
    let changed = "diff -a before /srv/haproxy.cfg | sed -n 's/\\r$//; s/^< /-/p; s/^> /+/p'";
    assert_eq!(balancer.output(&format!("test -L {CONFIG} && {changed}")), shown);
    assert_eq!(balancer.output(DIFF), "");

    let client = LoadClient::browse((balancer.address, 80).into(), 20);
    web1.output("baton restart -g web");
    let served = client.finish_after(100);
    assert_eq!(served.failed, 0, "{served:?}");
}

fn check_unusable_configs_are_rejected(balancer: &LabServer) {
    let other = "/etc/haproxy/conf.d/web.cfg";
    balancer
        .put_file("/etc/default/haproxy", "EXTRAOPTS=\"-f /etc/haproxy/conf.d\"\nPUBLIC_PORT=80\n");
    balancer.put_file(other, "backend web # ours\n    mode http\n");
    let rejected = |config: &str, expected: &str| {
        balancer.put_file(CONFIG, config);
        let stderr = balancer.shell(APPLY).assert_code(2).stderr;
        assert!(stderr.contains(expected), "{stderr}");
        assert_eq!(balancer.shell(&format!("cat {CONFIG}")).stdout, config);
    };
    rejected(CUSTOM_CONFIG, "has no stats socket");
    rejected(
        &CUSTOM_CONFIG.replace("global", "global\n    stats socket /var/run/shop.sock level admin"),
        other,
    );
    balancer.output(&format!("rm {other}"));
}

fn check_stopped_haproxy_is_not_started(balancer: &LabServer) {
    for _ in 0..2 {
        let stderr = balancer.shell(APPLY).assert_code(1).stderr;
        assert!(stderr.contains("Start or reload HAProxy yourself"), "{stderr}");
        balancer
            .shell("systemctl is-active haproxy || grep balancer /etc/baton/node.toml")
            .assert_code(1);
    }
    balancer.output("systemctl enable --now haproxy");
    assert!(balancer.output(APPLY).contains("baton reads this HAProxy"));
    balancer.output("grep 'haproxy = \"/var/run/shop.sock\"' /etc/baton/node.toml");
}

/// Applies the configuration for canaries while a firewall blocks one server's agent port.
fn check_unreachable_agent_warning(lab: &Lab) {
    let firewall = "table inet test { chain input { type filter hook input priority 0; tcp dport 7401 reject with tcp reset; }; }";
    lab["web2"].output(&format!("echo '{firewall}' | nft -f -"));
    lab["web1"].output("baton group set web --strategy canary --stages 5,100 --soak 1m");
    lab["lb1"].wait_for("baton lb haproxy -g web | grep server-state-file");
    let output = lab["lb1"].output(APPLY);
    assert!(
        output.contains("and loaded\nwarning: HAProxy cannot reach the agent of web2"),
        "{output}"
    );
    lab["web2"].output("nft delete table inet test");
}

/// The only balancer reboots only with consent. HAProxy must start with `zero-warning`, even if the
/// daemon is not running yet.
fn check_only_balancer_reboot(lab: &Lab) {
    let (balancer, outage) = (&lab["lb1"], "lb1 is the only load balancer of web");
    let timer = include_str!("../../../../packaging/baton-reboot.timer");
    balancer.put_file("/etc/systemd/system/baton-reboot.timer", timer);
    balancer.output("systemctl enable baton-reboot.timer");
    balancer.wait_for(&format!("baton doctor | grep 'baton-reboot.timer .*{outage}'"));
    balancer.output("systemctl disable baton-reboot.timer");

    let at_terminal = "script --quiet --return --command 'baton guard --reboot' /dev/null";
    let asked = balancer.shell(&format!("echo | {at_terminal}"));
    assert!(asked.stdout.contains(outage) && asked.stdout.contains("[y/N]"), "{asked:?}");
    asked.assert_code(2);
    let reboot_by = |command: &str| {
        let (boot, output) = (balancer.boot_id(), balancer.shell(command).stderr);
        baton_tests::mesh::wait(&format!("it boots after: {output}"), || {
            balancer.boot_id().filter(|new| Some(*new) != boot)
        });
        balancer.power_on();
        output
    };
    // Ansible gives its commands a terminal at which nobody answers.
    balancer.shell(&format!("sleep 35 | {at_terminal}")).assert_code(2);
    assert!(balancer.shell("baton guard --reboot").assert_code(2).stderr.contains(outage));
    reboot_by("systemd-run baton guard --reboot --allow-downtime");
    // This is refused until the server has returned from its reboot.
    balancer.wait_for("baton guard --timeout 20s -- true");
    balancer.output("systemctl disable baton");
    reboot_by("baton guard --reboot --allow-downtime");
    balancer.output("systemctl is-active haproxy && systemctl start baton");
}
