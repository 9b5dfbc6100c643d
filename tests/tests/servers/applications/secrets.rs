//! Failure reports quote the output of services, probes, hooks and tasks. They must redact secrets.

use super::{allow_quick_restarts, deploy, start_mesh};

const SETTINGS: &str = r#"
env_file = "/etc/shop.env"
env_command = ["sh", "-c", "echo LEASE=s3cr3t-$(date +%N)"]
credentials = { tls-key = "/etc/shop.key" }
[groups.web.hooks]
before_start = ["sh", "-c", "! grep -q hook $BATON_RELEASE_DIR/VERSION || { grep STRIPE /etc/shop.env; exit 1; }"]
"#;

/// systemd ignores the first two lines, and quotes them in its log. The second value is too short
/// to be redacted.
const VARIABLES: &str = "my.token=s3cr3t-token\nmy.pin=s3cr3\nSTRIPE_KEY='s3cr3t stripe'\n";

/// Prints all secrets. The padding makes reports truncate a probe's line in the middle of the first
/// secret.
const LEAK: &str =
    "printf '%0190d %s %s ' 0 \"$STRIPE_KEY\" $LEASE; cat $CREDENTIALS_DIRECTORY/tls-key";

/// Service that answers each request with an error that has the secrets.
const LEAKING_SERVICE: &str = r#"
import http.server, subprocess
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(500); self.end_headers(); self.wfile.write(subprocess.check_output(["sh", "leak"]))
http.server.HTTPServer(("", 8000), Handler).serve_forever()
"#;

#[test]
fn no_report_quotes_a_secret() {
    let Some(lab) = start_mesh(&["web1"], SETTINGS) else { return };
    let server = &lab["web1"];
    allow_quick_restarts(server);
    server.put_file("/etc/shop.env", VARIABLES);
    server.put_file("/etc/shop.key", "-----BEGIN KEY-----\ns3cr3t-line-of-a-key\n");
    server.put_file("/root/build/leak", LEAK);
    server.put_file("/root/build/errors.py", LEAKING_SERVICE);
    let fails = |version: &str, script: &str, more: &str, code: i32, expected: &[&str]| {
        // Only the release that never gets ready must wait for its deadline.
        let deadline = if version == "probe" { "10s" } else { "60s" };
        let ready = format!(
            "[ready]\nhttp = 'http://127.0.0.1:${{port}}/'\ninterval = '200ms'\ndeadline = '{deadline}'"
        );
        let text =
            format!("service = 'shop'\n[run]\ncommand = ['sh', '-c', '{script}']\n{ready}\n{more}");
        server.put_file("/root/build/baton.toml", text);
        let output = deploy(server, version, code);
        assert!(!output.contains("s3cr3"), "{output}");
        assert!(expected.iter().all(|part| output.contains(part)), "{output}");
    };
    let (good, all) =
        ("exec python3 -m http.server 8000", ["${STRIPE_KEY} ${LEASE}", "${tls-key}"]);
    fails("good", good, "", 0, &["done"]);
    fails("silent", "exit 1", "", 3, &["the service has ended"]);
    fails("loud", ". ./leak; exit 1", "", 3, &all);
    fails("probe", "exec python3 errors.py", "", 3, &["status 500", "0 ${STRIPE_"]);
    fails("hook", good, "", 3, &["STRIPE_KEY=${STRIPE_KEY}"]);
    let task = "[[task]]\nname = 'migrate'\ncommand = ['sh', '-c', '. ./leak; sleep 1; exit 1']";
    fails("task", good, task, 4, &all);

    server.output("sed -i '1i web_sign_in = false' /etc/baton/node.toml && baton config reload");
    server.wait_for("curl -sf localhost:7403/groups/web | grep -q shop");
    let everything = "baton audit; baton status; baton rollout list -g web -o json; baton doctor; \
                      curl --silent localhost:7403/ localhost:7403/groups/web; cat /var/lib/baton/events/*";
    let shown = server.shell(everything).stdout;
    assert!(shown.contains("${STRIPE_KEY}") && !shown.contains("s3cr3"), "{shown}");
    server.shell("grep -c s3cr3 /var/lib/baton/state.redb").assert_code(1);
    assert!(server.output("baton logs -g web --lines 300").contains("s3cr3t stripe"));

    // The output of `env_command` is deleted when the service stops.
    server.output("systemctl stop baton-web");
    server.wait_for("! ls /run/baton-env/baton-web*");
}
