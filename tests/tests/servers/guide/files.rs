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

/// Server that loads its model at its start, and answers with it.
const LLM_SERVER: &str = "FROM scratch\nCOPY busybox /\nCOPY --chown=1000 www /www\n\
    CMD [\"/busybox\", \"sh\", \"-c\", \"trap exit TERM; /busybox cp /model/model.gguf /www/health || exit; \
    /busybox httpd -f -p 8080 -h /www & wait\"]";

fn follow_container_sections(lab: &Lab, reader: &mut PageReader<'_>) {
    let page = read_guide_page("files");
    let create = page.split("```").find_map(|block| block.strip_prefix("sh\n")).unwrap();
    for server in [&lab["gpu1"], &lab["gpu2"]] {
        server.start_engine("docker", false);
        server.put_file("/root/image/Dockerfile", LLM_SERVER);
        server.output("cd /root/image && mkdir www && touch www/health && cp /bin/busybox . && docker build -q -t llm-server .");
        server.output(create);
    }
    let loaded = || lab[LAPTOP].output("for n in 1 2; do curl -s gpu$n:8080/health; done");
    run_on_laptop(
        lab,
        "mkdir snapshot && printf C >blob && chmod 600 blob && ln -s ../blob snapshot/model.gguf",
        0,
    );
    reader.run_through("deploy ./snapshot");
    assert_eq!(loaded(), "CC");

    lab["gpu3"].output("mkdir /srv/www && printf D >/srv/www/model.gguf && systemd-run busybox httpd -f -p 81 -h /srv/www");
    let variables = "MODEL_URL='http://gpu3:81/model.gguf?signature=hunter2' MODEL_SHA256=$(printf D | sha256sum | cut -c-64)";
    reader
        .advance_to("MODEL_URL")
        .run_wrapped(lab, &format!("{variables}; {{}} 2>&1"))
        .assert_code(0);
    assert_eq!(loaded(), "DD");
    for name in ["gpu1", "gpu2", "gpu3"] {
        lab[name].output(
            "! { journalctl; grep -rsa '' /var/lib/baton; } | grep -a 'signature=hunter[2]'",
        );
    }

    lab["gpu2"].output("printf X >/srv/llm/model.gguf");
    reader.run_through("release scrub");
    assert_eq!(lab["gpu2"].output("docker exec llm /busybox cat /model/model.gguf"), "D");
}

/// Its reload succeeds at once, and it dies two seconds later if the model is bad.
const LATE_FAILURE: &str = "trap 'sleep 2; grep -q good /srv/model/model || { echo unknown tensor layout; sleep 1; exit 1; }' HUP
while :; do sleep 0.2; done";

#[test]
fn consumer_that_dies_after_its_reload_or_keeps_the_old_file_rolls_the_group_back() {
    let Some(lab) = Lab::start([LAPTOP, "gpu1"]) else { return };
    lab.set_up_laptop_with_servers(&["gpu1"]);
    let server = &lab["gpu1"];
    server.put_file("/opt/infer", LATE_FAILURE);
    server.put_file(
        "/etc/systemd/system/infer.service",
        "[Service]\nExecStart=bash /opt/infer\nExecReload=kill -HUP $MAINPID\n",
    );
    server.output("systemctl start infer");
    let deploy = |version: &str, code| {
        run_on_laptop(
            &lab,
            &format!("echo {version} >model; baton deploy model -g models --version {version}"),
            code,
        )
    };
    run_on_laptop(
        &lab,
        "baton init acme --with dev@gpu1 &&
        baton group create models --servers gpu1 --directory /srv/model --activate 'systemctl reload infer' --yes",
        0,
    );
    deploy("good", 0);
    for (content, version, code, expected) in [
        ("echo good", "good", 0, "already on this release"),
        ("echo evil", "good", 2, "exists with other contents"),
        ("true", "empty", 2, "--intended empty-file:model"),
    ] {
        let plan = format!("{content} >model; baton plan model -g models --version {version}");
        assert!(run_on_laptop(&lab, &plan, code).contains(expected), "{plan}");
    }
    let output = deploy("bad", 3);
    assert!(
        output.contains("infer.service has failed") && output.contains("unknown tensor layout"),
        "{output}"
    );
    server.output("systemctl is-active infer && grep good /srv/model/model");

    server.output("systemd-run -u mounter -p BindReadOnlyPaths=/srv/model/model:/opt/infer -p Type=exec sleep 600");
    let output = deploy("good-2", 3);
    assert!(output.contains("has mounted /srv/model/model of the previous release"), "{output}");

    server.output("systemctl stop infer");
    server.wait_for("baton status | grep 'infer.service has ended'");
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

    follow_container_sections(&lab, &mut reader);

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
