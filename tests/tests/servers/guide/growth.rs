//! Follows the page "From two servers to twenty", behind HAProxy and behind nginx.

use baton_tests::client::LoadClient;
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::package::debian_package;

use super::{
    PageReader, SHOP, commit, direct_response, distinct_responses, put_shop, wait_for_deployment,
};
use crate::groups::run_on_laptop;
use crate::shop::{assert_none_failed, wait_until};

const UNIT: &str = "[Service]\nWorkingDirectory=/srv/shop\nExecStart=/usr/bin/node shop.js 8000\n[Install]\nWantedBy=multi-user.target\n";

/// Retries are off, so that the balancer cannot hide a restart that was not drained.
const HAPROXY: &str = "frontend public\n bind :80\n default_backend shop\nbackend shop\n balance roundrobin\n retries 0\n \
                       server web1 web1:8000 check\n server web2 web2:8000 check\n";
const NGINX: &str = "upstream shop { server web1:8000; server web2:8000; }\n\
                     server { listen 80 default_server; location / { proxy_pass http://shop; proxy_next_upstream off; } }\n";

fn grow(balancer: &str, configuration: &str, redirection: &str, servers: usize) {
    let further = Vec::from_iter((5..=servers).map(|number| format!("web{number}")));
    let Some(lab) = Lab::start(
        [LAPTOP, "web1", "web2", "web3", "web4", "lb1"]
            .into_iter()
            .chain(further.iter().map(String::as_str)),
    ) else {
        return;
    };
    lab.set_up_laptop(&debian_package());
    for server in [&lab["web1"], &lab["web2"]] {
        server.put_file("/etc/systemd/system/shop.service", UNIT);
        server.put_file("/srv/shop/shop.js", SHOP);
        server.output("cd /srv/shop && mkdir uploads && printf v1 >VERSION && echo A=1 >.env && systemctl enable --now shop");
        server.wait_for("curl -sf localhost:8000");
    }
    lab["lb1"].put_file("/tmp/site", configuration);
    lab["lb1"].output(&format!("cat /tmp/site {redirection} && systemctl start {balancer}"));
    lab["lb1"].wait_for("curl -sf lb1");
    put_shop(&lab);
    let users = LoadClient::browse((lab["lb1"].address, 80).into(), 20);

    let mut reader = PageReader::new(&lab, "two-to-twenty");
    reader.run_through("adopt");
    if further.is_empty() {
        run_on_laptop(&lab, "baton group set web --min-healthy 1s", 0);
    }
    commit(&lab, "v2");
    reader.run_through("baton deploy");
    assert_eq!(distinct_responses(&lab, "lb1"), "v2");
    reader.run_through("server add");
    assert_eq!(distinct_responses(&lab, "lb1 lb1/GREETING"), "v1hello");
    assert_eq!(direct_response(&lab, "web4:8000/GREETING"), "hello");
    if !further.is_empty() {
        run_on_laptop(
            &lab,
            &format!("baton server add dev@{} --like web2 --yes >~/add.log", further.join(" dev@")),
            0,
        );
        assert_max_lines(&run_on_laptop(&lab, "printf v2b >VERSION && baton deploy", 0), 30);
        run_on_laptop(&lab, "baton group set web --max-unavailable 4 --min-healthy 2s", 0);
    }
    commit(&lab, "v3");
    reader.advance_to("follow").run_wrapped(&lab, "{} --every 5s").assert_code(0);
    wait_for_deployment(&lab);
    assert_eq!(distinct_responses(&lab, "lb1"), "v3");

    let apply = reader.advance_to("lb haproxy");
    if balancer == "haproxy" {
        apply.follow(&lab, 0);
    }
    push_for_approval(&lab, "v4");
    let versions = "rm -f /tmp/jar; curl -sf -b /tmp/jar -c /tmp/jar -w '\\n' 'lb1/?[1-100]' | sort -u | wc -l";
    assert_eq!(
        lab[LAPTOP].output(&format!("for client in 1 2 3 4; do {versions}; done | xargs")),
        "1 1 1 1"
    );
    reader.advance_to("rollout show").run(&lab);
    reader.run_through("--wait");
    assert_eq!(distinct_responses(&lab, "lb1"), "v4");

    reader.run_through("group convert");
    push_for_approval(&lab, "v5");
    run_on_laptop(&lab, "baton rollout promote && baton rollout show --wait", 0);
    reader.run_through("blue-green");
    run_on_laptop(&lab, "baton group set web --keep 1s", 0);
    push_for_approval(&lab, "v6");
    assert!(
        run_on_laptop(&lab, "baton rollout show || true", 0)
            .contains(&format!("{servers} of {servers} have green ready"))
    );
    assert_eq!(distinct_responses(&lab, "lb1"), "v5");
    assert_max_lines(&reader.run_through("--wait"), 30);
    assert_max_lines(&reader.run_through("--reboot"), 60);
    assert_eq!(distinct_responses(&lab, "lb1 lb1/GREETING"), "v6hello");
    assert_none_failed(users);
}

fn push_for_approval(lab: &Lab, version: &str) {
    commit(lab, version);
    wait_until(400, "the question", || {
        lab["web1"].shell("sleep 1; baton status").stdout.contains("awaits your approval")
    });
}

#[track_caller]
fn assert_max_lines(output: &str, max: usize) {
    println!("{} lines", output.lines().count());
    assert!(output.lines().count() <= max, "{output}");
}

#[test]
fn a_team_with_haproxy_grows_with_no_failed_request() {
    grow("haproxy", HAPROXY, ">>/etc/haproxy/haproxy.cfg", 4);
}

#[test]
fn a_team_with_nginx_grows_with_no_failed_request() {
    grow("nginx", NGINX, ">/etc/nginx/sites-enabled/default", 4);
}

#[test]
#[ignore = "a measurement with twenty servers"]
fn a_team_grows_to_twenty() {
    grow("nginx", NGINX, ">/etc/nginx/sites-enabled/default", 20);
}
