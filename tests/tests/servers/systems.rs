//! Checks that the lab's servers behave like real ones: they reboot, lose power and network, serve
//! behind a balancer, and form a mesh.

use std::time::{Duration, Instant};

use baton_tests::client::LoadClient;
use baton_tests::lab::Lab;
use baton_tests::mesh::wait;
use serde_json::Value;

/// Web service on gunicorn.
const SHOP: &str = r#"
import os
def application(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [os.uname().nodename.encode()]
"#;

const SHOP_UNIT: &str = "\
[Service]
User=www-data
WorkingDirectory=/srv/shop
ExecStart=gunicorn --bind 0.0.0.0:8000 --workers 2 --threads 4 shop
[Install]
WantedBy=multi-user.target
";

/// Lines that an administrator adds to Debian's own haproxy.cfg.
const BALANCER: &str = "
frontend public
    bind :80
    default_backend shop
backend shop
    option httpchk GET /
    server web1 web1:8000 check
    server web2 web2:8000 check
";

/// All steps share one lab, as each boot takes seconds.
#[test]
fn servers_behave_like_real_ones() {
    let started = Instant::now();
    let Some(lab) = Lab::start_three() else { return };
    let step = |name: &str, run: fn(&Lab)| {
        run(&lab);
        eprintln!("{:.1} s: {name}", started.elapsed().as_secs_f32());
    };
    step("the servers have booted", |_| ());
    step("they reach each other", check_connectivity);
    step("a cut network is silent", check_network_cut);
    step("a mesh forms", check_mesh_forms);
    step("no request fails", check_no_request_fails);
    step("services are back after a reboot", check_services_return_after_reboot);
    step("a server without power is silent", check_power_cut);
}

fn check_connectivity(lab: &Lab) {
    for server in lab.servers() {
        assert_eq!(server.shell("hostname").assert_code(0).stdout.trim(), server.name);
        for other in lab.servers() {
            server.shell(&format!("ping -c 1 -W 5 {}", other.name)).assert_code(0);
        }
    }
}

fn check_network_cut(lab: &Lab) {
    lab["web2"].cut_network();
    lab["web1"].shell("ping -c 1 -W 1 web2").assert_code(1);
    lab["web1"].shell("ping -c 1 -W 5 lb1").assert_code(0);
    lab["web2"].restore_network();
    wait("web2 answers again", || {
        (lab["web1"].shell("ping -c 1 -W 1 web2").code == 0).then_some(())
    });
}

fn check_mesh_forms(lab: &Lab) {
    lab.install_baton();
    for server in lab.servers() {
        let advertise = format!("advertise = [\"{}:7400\"]\n", server.address);
        server.put_file("/etc/baton/node.toml", advertise);
    }
    let founder = &lab["web1"];
    founder.shell("baton init acme && systemctl enable --now baton").assert_code(0);
    let token = wait("a token", || {
        let ended = founder.shell("baton token --uses 2");
        (ended.code == 0).then(|| ended.stdout.trim().to_owned())
    });
    for name in ["web2", "lb1"] {
        lab[name]
            .shell(&format!("echo {token} | baton join && systemctl enable --now baton"))
            .assert_code(0);
    }
    wait_for_three_voters(lab);
}

fn wait_for_three_voters(lab: &Lab) {
    wait("a mesh of three voters", || {
        let status = lab["web2"].shell("baton status -o json");
        let status: Value = serde_json::from_str(&status.stdout).ok()?;
        (status["members"] == 3 && status["voters"].as_array()?.len() == 3).then_some(())
    });
}

fn check_no_request_fails(lab: &Lab) {
    for name in ["web1", "web2"] {
        lab[name].put_file("/srv/shop/shop.py", SHOP);
        lab[name].put_file("/etc/systemd/system/shop.service", SHOP_UNIT);
        lab[name].shell("systemctl daemon-reload && systemctl enable --now shop").assert_code(0);
        let page = format!("curl --silent --fail http://{name}:8000/");
        let served = wait("the shop answers", || {
            let ended = lab["lb1"].shell(&page);
            (ended.code == 0).then_some(ended.stdout)
        });
        assert_eq!(served, name);
    }
    lab["lb1"].put_file("/tmp/balancer.cfg", BALANCER);
    lab["lb1"].shell("cat /tmp/balancer.cfg >>/etc/haproxy/haproxy.cfg").assert_code(0);
    lab["lb1"].shell("systemctl enable --now haproxy").assert_code(0);

    let client = LoadClient::browse((lab["lb1"].address, 80).into(), 250);
    wait("requests before the reload", || (client.requests() > 500).then_some(()));
    lab["lb1"].shell("systemctl reload haproxy").assert_code(0);
    wait("enough requests", || (client.requests() > 1_000).then_some(()));
    let served = client.finish();
    assert!(served.requests > 900, "{served:?} is no load");
    assert_eq!(served.failed, 0, "{served:?}");
}

fn check_services_return_after_reboot(lab: &Lab) {
    let boot =
        |name: &str| lab[name].shell("cat /proc/sys/kernel/random/boot_id").assert_code(0).stdout;
    let before = [boot("web1"), boot("web2")];
    lab["web2"].reboot();
    assert_eq!(boot("web1"), before[0]);
    assert_ne!(boot("web2"), before[1]);
    wait("the shop is back", || {
        (lab["lb1"].shell("curl --silent --fail http://web2:8000/").code == 0).then_some(())
    });
    wait_for_three_voters(lab);
}

fn check_power_cut(lab: &Lab) {
    let took = lab["web1"].power_off();
    assert!(took < Duration::from_secs(85), "systemd has given up after its 90 s: {took:?}");
    lab["lb1"].cut_power();
    assert!(!lab["web1"].is_on() && !lab["lb1"].is_on() && lab["web2"].is_on());
    lab["web2"].shell("ping -c 1 -W 1 web1").assert_code(1);
    lab["web1"].power_on();
    lab["web2"].shell("ping -c 1 -W 5 web1").assert_code(0);
}
