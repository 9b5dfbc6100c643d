//! A team grows from two servers, and runs its commands on the servers, not on a laptop.

use baton_tests::client::LoadClient;
use baton_tests::guide::{GuideStep, all_steps};
use baton_tests::lab::Lab;
use baton_tests::package::debian_package;

use super::{add_to_haproxy, put_shop};

const STEPS: &str = r#"```
web1$ baton init acme --with web2 --witness lb1
web1$ baton adopt shop.service -g web --persist uploads,.env --with web2
lb1$ baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg
web1$ baton guard -- systemctl restart shop
web2$ baton guard -- systemctl restart shop
web1$ baton group set web --separate-files
web1$ baton deploy /srv/shop -g web --version v1
web1$ baton deploy ./build -g web --version v2
web1$ baton rollback -g web
web1$ sed -i '/^\[groups.web\]/a group_env = true' /etc/baton/node.toml && systemctl reload baton
web2$ sed -i '/^\[groups.web\]/a group_env = true' /etc/baton/node.toml && systemctl reload baton
web1$ baton group create web --servers web1,web2 --port 8000
web1$ baton env import -g web <.env.production
web1$ baton key new github --service shop --deploy web
web1$ sed -i '1i remote_listen = "0.0.0.0:7402"' /etc/baton/node.toml && systemctl reload baton
web1$ ssh web2 cat /etc/baton/node.toml | ssh web3 'mkdir -p /etc/baton && cat >/etc/baton/node.toml'
web1$ baton server add web3 -g web
web1$ baton group set web --strategy canary --stages 5,100 --gates approval
lb1$ baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg
web1$ baton deploy ./build -g web --version v3
web1$ baton rollout promote -g web
web1$ baton rollout show -g web --wait
```"#;

const UNIT: &str = "[Service]\nWorkingDirectory=/srv/shop\nExecStart=node shop.js 8000\n[Install]\nWantedBy=multi-user.target\n";

/// Retries are off, so that HAProxy cannot hide a restart that was not drained.
const HAPROXY: &str = "frontend public\n bind :80\n default_backend shop\nbackend shop\n balance roundrobin\n retries 0\n \
                       server web1 web1:8000 check\n server web2 web2:8000 check\n";

#[test]
fn a_team_goes_from_its_script_to_canaries_with_no_failed_request() {
    let Some(lab) = Lab::start(["web1", "web2", "web3", "lb1"]) else { return };
    let (web, balancer) = (&lab["web1"], &lab["lb1"]);
    lab.allow_ssh("web1");
    web.install_package(&debian_package());
    for server in &lab.servers()[..3] {
        server.put_file("/etc/systemd/system/shop.service", UNIT);
        server.output(
            "mkdir -p /srv/shop/uploads && echo secret >/srv/shop/.env && systemctl enable shop",
        );
    }
    for server in &lab.servers()[..2] {
        put_shop(server, "/srv/shop", "v1");
        server.wait_for("systemctl start shop && curl -sf localhost:8000");
    }
    web.put_file("/root/.env.production", "STRIPE_KEY=sk_1\n");
    add_to_haproxy(&lab, HAPROXY);
    balancer.wait_for("systemctl start haproxy && curl -sf lb1");
    let client = LoadClient::browse((balancer.address, 80).into(), 20);

    for step in all_steps(STEPS) {
        let GuideStep::Run { command, .. } = step else { panic!("{step:?} is no command") };
        if let Some((_, version)) = command.split_once("./build -g web --version ") {
            put_shop(web, "/root/build", version);
        }
        step.follow(&lab, if command.ends_with("--version v3") { 4 } else { 0 });
        if command.starts_with("baton init") {
            web.output("baton group set web --min-healthy 1s");
        } else if command.starts_with("baton rollback") {
            assert_eq!(balancer.output("curl -sf 'web[1-2]:8000'"), "v1v1");
        }
    }
    assert_eq!(balancer.output("curl -sf 'web[1-3]:8000'"), "v3v3v3");
    for server in &lab.servers()[..3] {
        server.output(
            "grep -z STRIPE_KEY=sk_1 /proc/$(systemctl show --value -p MainPID shop)/environ",
        );
    }
    web.output("curl -s --max-time 5 web1:7402; test $? != 7");
    let served = client.finish();
    assert_eq!(served.failed, 0, "{served:?}");
}
