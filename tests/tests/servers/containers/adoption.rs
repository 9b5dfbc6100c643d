//! Adoption of running containers, following the guide.

use baton_tests::guide::steps;

use super::{CONTAINERS, assert_version, start, web_servers};

fn adopt_update_and_roll_back(engine: &str, network: &str) {
    let Some(lab) = start(&["web1", "web2"], "") else { return };
    let (web, has_bridge) = (&lab["web1"], network.contains("--ip"));
    lab.allow_ssh("web1");
    web_servers(&lab).for_each(|server| server.start_engine(engine, has_bridge));
    ["v1", "v2"].iter().for_each(|version| web.build_image(engine, version));
    web.output(&format!("{engine} save shop:v1 | ssh web2 {engine} load"));
    for server in web_servers(&lab) {
        if has_bridge {
            server.output("docker network create --subnet 172.30.0.0/24 back");
        }
        let options = r#"-it --oom-score-adj 321 --restart always -v uploads:/uploads -v /unnamed -v /srv:/srv:ro --tmpfs /tmp -e 'KEY=a "$b" %c'"#;
        server.output(&format!(
            "{engine} run -d --name shop {network} {options} shop:v1 sh -c 'exec ${{NONE}} ./serve'"
        ));
        server.output(&format!(
            "{engine} exec shop sh -c 'echo one >/uploads/a; echo two >/unnamed/a'"
        ));
        server.wait_for("curl -sf localhost:8000");
    }
    let start_time =
        || web.output(&format!("{engine} inspect --format '{{{{.State.StartedAt}}}}' shop"));
    let (before, steps) = (start_time(), steps(CONTAINERS, "Adopt a running container"));
    assert_eq!(steps.len(), 3);
    let output = web.output("baton adopt --container shop -g web --dry-run");
    assert!(
        output.contains("later containers will not have: --interactive, --tty. See"),
        "{output}"
    );
    for (step, (version, is_untouched)) in
        steps.iter().zip([("v1", true), ("v2", false), ("v1", false)])
    {
        step.follow(&lab, 0);
        assert_version(&lab, version);
        assert_eq!(start_time() == before, is_untouched);
        for server in web_servers(&lab) {
            let kept = server.output(&format!(
                "{engine} exec shop sh -c 'cat /uploads/a /unnamed/a; echo $KEY; ! ls >/srv/a'"
            ));
            assert_eq!(kept, "one\ntwo\na \"$b\" %c");
            assert_eq!(
                server.output(&format!("{engine} exec shop cat /proc/1/oom_score_adj")),
                "321"
            );
            assert!(!has_bridge || server.output("curl -sf -m 30 172.30.0.9") == version);
        }
    }
    let other = &lab["web2"];
    other.output("baton unadopt -g web && systemctl disable baton");
    other.cut_power();
    other.power_on();
    other.wait_for("curl -sf localhost:8000");
}

#[test]
fn adopted_docker_container_keeps_its_volumes_and_address() {
    adopt_update_and_roll_back("docker", "--network back --ip 172.30.0.9 -p 8000:80");
}

#[test]
fn adopted_podman_container_keeps_its_volumes_and_address() {
    adopt_update_and_roll_back("podman", "--network host -e PORT=8000");
}
