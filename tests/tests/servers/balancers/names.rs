//! The longest valid names, and names that differ in one sign, in nginx, HAProxy and systemd.

use baton_base::limits::NAME_BYTES_MAX;
use baton_tests::lab::{Lab, LabImage, LabServer};
use baton_traffic::site::domain::DOMAIN_BYTES_MAX;

const PROCESS: &str = r#"
run.command = ["node", "-e", "require('http').createServer((_, it) => it.end(fs.readFileSync('index.php'))).listen(process.argv[1])", "${port}"]
ready.http = "http://127.0.0.1:${port}/"
[[worker]]
name = "mail"
command = ["sleep", "600"]
"#;

const PHP: &str = "ready.http = 'http://127.0.0.1:${port}/'\n[files]\n";

fn longest(beginning: &str) -> String {
    format!("{beginning:x<NAME_BYTES_MAX$}")
}

/// Starts a mesh of one server with the longest name. Returns the options that make it a group's
/// server and balancer.
fn start() -> Option<(Lab, String)> {
    let (lab, name) = (Lab::start_with(LabImage::Applications, ["web1"])?, longest("Web_1."));
    lab.install_baton();
    lab["web1"].put_file("/etc/baton/node.toml", format!("name = '{name}'\n"));
    lab.form_mesh();
    Some((lab, format!("--servers {name} --balancer {name} --yes")))
}

/// Deploys a release that answers with the group's name, twice.
fn deploy(server: &LabServer, group: &str, definition: &str) {
    server.put_file("/root/shop/baton.toml", format!("service = '{group}'\n{definition}"));
    server.put_file("/root/shop/index.php", group);
    server.output(&format!(
        "baton group set {group} --min-healthy 1s --allow-downtime && \
         for version in 1 2; do echo $version >shop/VERSION; baton deploy ./shop -g {group} --version v$version || exit; done"
    ));
}

#[test]
fn longest_and_similar_names_work_behind_nginx_and_a_failed_create_can_be_repeated() {
    let Some((lab, roles)) = start() else { return };
    let (web1, php_group, process_group) = (&lab["web1"], longest("web-1"), longest("web_1"));
    let label = "a".repeat(61);
    let long_domain = format!("{:x<DOMAIN_BYTES_MAX$}", format!("{label}.{label}.{label}.example"));
    web1.output(&format!(
        "openssl req -x509 -days 90 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop \
         -addext 'subjectAltName=DNS:{long_domain},DNS:shop.example' -keyout key.pem -out chain.pem"
    ));
    let create = |group: &str, options: &str, domain: &str| {
        web1.shell(&format!(
            "baton group create {group} {options} {roles} --domain {domain} --certificate chain.pem,key.pem 2>&1"
        ))
    };
    create(&php_group, "--kind php --port 8000", &long_domain).assert_code(0);

    // Only the second group's site includes this file, so the command fails after it has defined the group.
    let snippet = format!("/etc/nginx/baton-domain/{process_group}/own.conf");
    web1.put_file(&snippet, "no_such_directive on;");
    let create_process =
        || create(&process_group, "--port 8100 --second-port 8101", "shop.example");
    let failure = create_process().assert_code(1).stdout;
    assert!(failure.contains("no_such_directive") && failure.contains("repeat"), "{failure}");
    web1.output(&format!("rm {snippet}"));
    create_process().assert_code(0);
    web1.output(&format!("baton group set {process_group} --affinity"));

    for (group, definition, domain) in
        [(&php_group, PHP, long_domain.as_str()), (&process_group, PROCESS, "shop.example")]
    {
        deploy(web1, group, definition);
        let page =
            format!("curl -sSf --cacert chain.pem --connect-to ::127.0.0.1: https://{domain}/");
        assert_eq!(&web1.output(&page), group);
    }
    web1.output("nginx -t");
    web1.wait_for("baton status | grep '^All is well'");
}

#[test]
fn longest_and_similar_names_work_behind_haproxy() {
    let Some((lab, roles)) = start() else { return };
    let web1 = &lab["web1"];
    web1.output("systemctl enable --now haproxy");
    for (group, port) in [(longest("web-1"), 8000), (longest("web_1"), 8100)] {
        web1.output(&format!(
            "baton group create {group} --port {port} --second-port {} {roles}",
            port + 1
        ));
        web1.output(&format!(
            "printf 'frontend f{port}\\n bind :{}\\n default_backend {group}\\n' >>/etc/haproxy/haproxy.cfg && systemctl reload haproxy",
            port + 2
        ));
        deploy(web1, &group, PROCESS);
        assert_eq!(web1.output(&format!("curl -sSf localhost:{}", port + 2)), group);
    }
    web1.wait_for("baton status | grep '^All is well'");
}
