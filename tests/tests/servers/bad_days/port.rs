//! Another process on the server listens on the port of a group.

use baton_tests::lab::Lab;

/// Release that binds its port only after the first probes.
const SLOW_RELEASE: &str = r#"
service = "shop"
[run]
command = ["sh", "-c", "sleep 4; exec python3 -m http.server ${port}"]
[ready]
http = "http://127.0.0.1:${port}/"
deadline = "15s"
"#;

#[test]
fn rollout_does_not_finish_while_another_process_has_the_port() {
    let Some(lab) = Lab::start(["web1"]) else { return };
    let web = &lab["web1"];
    lab.install_baton();
    web.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = '8000' }\n");
    web.put_file("/srv/old/index.html", "old");
    web.output("systemd-run --unit old busybox httpd -f -p 8000 -h /srv/old && baton init acme");
    web.wait_for("baton group set web --allow-downtime --min-healthy 1s");
    let deploy = |version: &str, release: &str, code| {
        web.put_file("/root/build/baton.toml", release);
        web.put_file("/root/build/index.html", version);
        web.shell(&format!("baton deploy ./build --version {version} 2>&1"))
            .assert_code(code)
            .stdout
    };
    let idle = SLOW_RELEASE.replace("exec python3 -m http.server ${port}", "exec sleep 600");
    let output = deploy("v1", &idle, 4);
    assert!(output.contains("port 8000 belongs to busybox (process"), "{output}");
    assert!(output.contains("old.service"), "{output}");

    // A fixed release replaces the rollout that never became ready.
    web.output("systemctl stop old");
    deploy("v2", SLOW_RELEASE, 0);
    assert_eq!(web.output("curl -s localhost:8000"), "v2");

    // A daemon that starts while the service is running must not take the service out of the
    // balancer.
    web.output("sed -i s/8000/8001/ /etc/baton/node.toml");
    web.output("systemd-run --unit front busybox httpd -f -p 8001 -h /srv/old");
    web.output("systemctl restart baton");
    web.wait_for("baton status | grep 'port 8001 belongs to busybox'");
    assert!(web.output("baton status").contains("1/1"));

    web.output("echo \"port_owner = 'front'\" >>/etc/baton/node.toml && systemctl restart baton");
    web.wait_for("baton group show web");
    assert!(!deploy("v3", &idle, 0).contains("belongs to"));
}
