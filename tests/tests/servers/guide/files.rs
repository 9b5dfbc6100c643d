//! The guide's pages on distributing a file, and on joining by configuration.

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabServer};

use super::{PageReader, read_guide_page};
use crate::groups::run_on_laptop;

/// Daemon that answers with its model, and loads it again at `/reload`.
const INFER: &str = "const file = '/srv/model/model.safetensors';
let model = 'none';
require('http').createServer(({ url }, response) => {
  if (url == '/reload') {
    const text = require('fs').readFileSync(file, 'utf8');
    if (text.includes('garbage')) { console.error('unknown tensor layout'); response.statusCode = 500; }
    else model = text;
  }
  response.end(model);
}).listen(9000);";

const UNIT: &str = "[Service]\nDynamicUser=yes\nExecStart=node /opt/infer.js\n\
    ExecReload=curl -fs -o /dev/null localhost:9000/reload\n";

fn start_infer(server: &LabServer) {
    server.put_file("/opt/infer.js", INFER);
    server.put_file("/etc/systemd/system/infer.service", UNIT);
    server.output("systemctl start infer");
    server.wait_for("curl -s localhost:9000");
}

#[test]
fn model_is_activated_in_stages_and_a_fourth_server_joins_by_configuration() {
    let servers = ["gpu1", "gpu2", "gpu3", "gpu4"];
    let Some(lab) = Lab::start([LAPTOP].into_iter().chain(servers)) else { return };
    let laptop = lab.set_up_laptop_with_servers(&servers);
    servers.iter().for_each(|name| start_infer(&lab[*name]));
    let loaded = || laptop.output("for n in 1 2 3; do curl -s gpu$n:9000; done");

    let mut reader = PageReader::new(&lab, "files");
    let create = reader.advance_to("group create");
    let prompt = create.run_wrapped(&lab, "echo y | script -qec \"{}\" /dev/null").assert_code(0);
    assert!(prompt.stdout.contains("own /srv/model, and run `systemctl reload infer` as root"));
    laptop.put_in_project("model.safetensors", "A");
    let mut output = reader.run_through("--version v2");
    assert_eq!(loaded(), "AAA");

    laptop.put_in_project("model.safetensors", "garbage");
    output += &reader.advance_to("v3").run_wrapped(&lab, "{} 2>&1").assert_code(3).stdout;
    assert_eq!(lab["gpu1"].output("cat /srv/model/*") + &loaded(), "AAAA");

    laptop.put_in_project("model.safetensors", "B");
    output += &reader.run_through("release seed");
    assert_eq!(loaded(), "AAA");
    output += &reader.run_through("baton deploy");
    assert_eq!(loaded(), "BBB");

    let mut reader = PageReader::new(&lab, "join");
    let token = reader.advance_to("baton token").run(&lab).assert_code(0).stdout;
    let page = read_guide_page("join");
    let script = page.split("```").find_map(|block| block.strip_prefix("sh\n")).unwrap();
    lab["gpu4"].put_file("/root/user-data", script.replace("TOKEN", token.trim()));
    lab["gpu4"].output("sh -e /root/user-data");
    lab["gpu4"].wait_for("curl -s localhost:9000 | grep B && test ! -e /etc/baton/token");
    reader.run_through("server list");

    output += &run_on_laptop(&lab, "baton status; baton rollout show -g models", 0);
    for word in ["page", " port", "balancer"] {
        assert!(!output.contains(word), "{word}: {output}");
    }
}

#[test]
fn small_disk_holds_the_rollout_before_any_switch_and_no_key_alone_changes_the_command() {
    let servers = ["gpu1", "gpu2", "gpu3"];
    let Some(lab) = Lab::start([LAPTOP].into_iter().chain(servers)) else { return };
    lab.set_up_laptop_with_servers(&servers);
    lab["gpu2"].output("mount -t tmpfs -o size=1m tmpfs /srv");
    run_on_laptop(
        &lab,
        "baton init acme --with dev@gpu1,dev@gpu2,dev@gpu3 && head -c 3000000 /dev/urandom >model &&
        baton group create models --servers gpu1,gpu2 --directory /srv/model --activate 'touch /run/activated' --yes &&
        baton group set models --min-healthy 1s",
        0,
    );
    let output = run_on_laptop(&lab, "baton deploy model -g models --version v1", 4);
    assert!(output.contains("gpu2 cannot take the release") && output.contains("too small"));
    lab["gpu1"].output("test ! -e /run/activated && test ! -e /srv/model/model");
    lab["gpu2"].output("mount -o remount,size=20m /srv");
    lab["gpu1"].wait_for("test -e /run/activated");
    run_on_laptop(&lab, "baton deploy v1 -g models", 0);

    let rejection = run_on_laptop(&lab, "baton server add dev@gpu3 -g models --yes", 2);
    lab["gpu3"].output("! grep -s activated /etc/baton/node.toml");
    let option = rejection.trim().rsplit_once("add --").unwrap().1;
    run_on_laptop(&lab, &format!("baton server add dev@gpu3 -g models --yes --{option}"), 0);
    lab["gpu3"].output("test -e /run/activated && test -s /srv/model/model");
}
