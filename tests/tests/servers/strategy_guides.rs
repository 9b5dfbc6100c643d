//! Follows the guides to side-by-side instances, rolling and blue-green deployments verbatim, with
//! gunicorn.

use baton_tests::client::LoadClient;
use baton_tests::guide::{GuideStep, first_steps, steps};
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;

const SIDE_BY_SIDE: &str = include_str!("../../steps/side-by-side.txt");
const ROLLING: &str = include_str!("../../steps/rolling.txt");
const BLUE_GREEN: &str = include_str!("../../steps/blue-green.txt");

/// Web service that answers with its version, or with a static file.
const SHOP: &str = r#"
from pathlib import Path
def application(environ, start_response):
    environ["wsgi.input"].read()
    body = Path(environ["PATH_INFO"][1:] or "VERSION").read_bytes()
    start_response("503 Broken" if body == b"bad" else "200 OK", [("Content-Length", str(len(body)))])
    return [body]
"#;

const RELEASE: &str = r#"
service = "shop"
assets = ["static"]
[run]
command = ["gunicorn", "--threads", "4", "--bind", "0.0.0.0:${port}", "shop"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

fn build(server: &LabServer, version: &str) {
    server.shell("rm -rf /root/build").assert_code(0);
    let deadline = if version == "bad" { "deadline = \"3s\"" } else { "" };
    server.put_file("/root/build/baton.toml", format!("{RELEASE}{deadline}"));
    server.put_file("/root/build/shop.py", SHOP);
    server.put_file("/root/build/VERSION", version);
    server.put_file(&format!("/root/build/static/{version}.css"), version);
}

fn deploy(server: &LabServer, version: &str, code: i32) {
    build(server, version);
    server.shell(&format!("baton deploy /root/build -g web --version {version}")).assert_code(code);
}

/// Forms a mesh whose group runs v1 in one slot.
fn start(names: &[&str]) -> Option<Lab> {
    let lab = Lab::start(names.iter().copied())?;
    lab.install_baton();
    for name in names.iter().filter(|name| name.starts_with("web")) {
        lab[name].put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = \"8000\" }\n");
    }
    lab.form_mesh();
    lab["web1"].shell("baton group set web --min-healthy 1s").assert_code(0);
    deploy(&lab["web1"], "v1", 0);
    Some(lab)
}

/// Follows the steps that add a second slot. Like an admin, it waits for the daemon to start before
/// it runs the next command.
fn add_slots(lab: &Lab, section: &str) {
    for step in steps(SIDE_BY_SIDE, section) {
        step.follow(lab, 0);
        if let GuideStep::Run { server, command: "systemctl restart baton" } = step {
            let shows =
                format!("baton rollout show -g web | grep '^{server} .* active  *available'");
            wait("the mesh knows the slot", || (lab[server].shell(&shows).code == 0).then_some(()));
        }
    }
}

fn get(server: &LabServer, address: &str) -> String {
    server.shell(&format!("curl --silent --fail --max-time 30 '{address}'")).stdout
}

#[test]
fn two_ports_allow_rolling_and_blue_green_without_a_failed_request() {
    let Some(lab) = start(&["web1", "web2", "lb1"]) else { return };
    let (web, balancer) = (&lab["web1"], &lab["lb1"]);
    lab.start_balancer();
    let client = LoadClient::browse((balancer.address, 80).into(), 20);
    add_slots(&lab, "By port");
    build(web, "v2");
    first_steps(ROLLING).iter().for_each(|step| step.follow(&lab, 0));
    build(web, "v3");
    let mut served = Vec::new();
    for step in first_steps(BLUE_GREEN) {
        let GuideStep::Run { command, .. } = step else { panic!("{step:?}") };
        let waits = command.starts_with("baton deploy");
        step.follow(&lab, if waits { 4 } else { 0 });
        if waits || command.ends_with("--wait") || command.contains("rollback") {
            served.push(get(balancer, "http://lb1/?[1-4]"));
            assert_eq!(get(balancer, "http://lb1/static/v{2,3}.css"), "v2v3");
        }
    }
    assert_eq!(served, ["v2", "v3", "v2"].map(|version| version.repeat(4)));
    let served = client.finish();
    assert_eq!(served.failed, 0, "{served:?}");
}

#[test]
fn template_unit_is_adopted_with_two_slots_and_plan_warns_of_low_memory() {
    let Some(lab) = Lab::start(["web1"]) else { return };
    let web = &lab["web1"];
    lab.install_baton();
    lab.form_mesh();
    web.put_file("/srv/shop/shop.py", SHOP);
    web.put_file("/srv/shop/VERSION", "v1");
    let unit = "[Service]\nWorkingDirectory=/srv/shop\nExecStart=gunicorn --bind :%i shop\n";
    web.put_file("/etc/systemd/system/shop@.service", unit);
    web.output("systemctl start shop@8000");
    web.wait_for("curl -sf localhost:8000");
    web.output("baton adopt shop@8000.service -g web && cp -r /srv/shop build");
    web.output(r#"printf '[drain]\nbalancer_delay = "1s"\n' >>build/baton.toml"#);
    web.output("sed 's/^MemAvailable:.*/MemAvailable: 1 kB/' /proc/meminfo >meminfo && mount --bind meminfo /proc/meminfo");
    web.output("echo 'second_port = 8001' >>/etc/baton/node.toml && systemctl restart baton");
    web.wait_for("baton plan ./build -g web | grep 'web1 may lack memory for a second instance'");
    web.output("baton group set web --min-healthy 1s");
    for (version, new, old) in [("v2", 8001, 8000), ("v3", 8000, 8001)] {
        web.put_file("/root/build/VERSION", version);
        web.output(&format!("baton deploy ./build -g web --version {version}"));
        assert_eq!(get(web, &format!("http://web1:{new}/")), version);
        web.wait_for(&format!(
            "systemctl is-active shop@{new} && ! systemctl is-active shop@{old}"
        ));
    }
}

#[test]
fn a_socket_and_static_files_are_handed_to_each_release() {
    let Some(lab) = start(&["web1"]) else { return };
    let web = &lab["web1"];
    add_slots(&lab, "By socket");
    let socket = || web.output("ss -Hlte 'sport = 8000' | grep -o 'ino:[0-9]*'");
    deploy(web, "v2", 0);
    let before = socket();
    deploy(web, "v3", 0);
    assert_eq!(get(web, "http://web1:8000/?[1-9]"), "v3".repeat(9));
    assert_eq!(get(web, "http://web1:8000/static/v{2,3}.css"), "v2v3");
    assert_eq!(socket(), before, "the port was closed in between");
}

#[test]
fn a_socket_lets_one_server_deploy_without_a_failed_request() {
    let Some(lab) = start(&["web1"]) else { return };
    let web = &lab["web1"];
    add_slots(&lab, "By socket");
    let client = LoadClient::browse((web.address, 8000).into(), 150);
    for (version, code) in [("v2", 0), ("bad", 3), ("v3", 0)] {
        deploy(web, version, code);
    }
    let served = client.finish_after(2_000);
    eprintln!("{served:?}");
    assert_eq!(served.failed, 0, "{served:?}");
    web.shell("systemctl disable baton").assert_code(0);
    web.reboot();
    wait("only v3 starts without baton", || {
        (get(web, "http://web1:8000/?[1-9]") == "v3".repeat(9)).then_some(())
    });
}
