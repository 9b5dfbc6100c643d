//! HAProxy's server list: the servers that baton adds automatically, and those that it must not
//! add.

use baton_tests::guide::command;

use super::{PAGE, TWO_SERVERS};
use crate::shop::{Shop, wait_until};

const HAPROXY_CONFIG: &str = "/etc/haproxy/haproxy.cfg";

/// Reload after which HAProxy does not reach `web2`, if its file has `web4`.
const HARMFUL_RELOAD: &str = r#"
web2=$(getent hosts web2 | cut -d ' ' -f 1)
nft add table ip harm && nft flush table ip harm
if grep -q 'server web4' /etc/haproxy/haproxy.cfg; then
    nft 'add chain ip harm out { type filter hook output priority 0; }'
    nft add rule ip harm out ip daddr "$web2" tcp dport 8000 reject with tcp reset
fi
systemctl reload haproxy
"#;

impl Shop {
    #[track_caller]
    fn wait_for_problem(&self, expected: &str) {
        wait_until(90, expected, || self.0["web1"].shell("baton doctor").stdout.contains(expected));
    }
}

#[test]
fn only_allowed_servers_are_added_and_a_harmful_reload_is_undone() {
    let Some(mut shop) = Shop::new(&TWO_SERVERS) else { return };
    let for_all_groups = shop.0["web1"].output("baton token");
    shop.grow(&["web3"], &for_all_groups);
    wait_until(60, "web3 serves", || shop.servers_running("v1").len() == 3);
    shop.wait_for_problem("baton server allow web3 --group web");
    assert_eq!(shop.servers_in_balancer(), ["web1", "web2"]);
    command(PAGE, "baton server allow").follow(&shop.0, 0);
    shop.wait_for_balancer_servers(&["web1", "web2", "web3"]);

    shop.0["lb1"].put_file("/root/reload", HARMFUL_RELOAD);
    let apply = format!("baton lb haproxy -g web --apply {HAPROXY_CONFIG}");
    shop.0["lb1"].output(&format!("{apply} --reload 'sh /root/reload'"));
    let before = shop.0["lb1"].output(&format!("cat {HAPROXY_CONFIG}"));
    let token = shop.0["web1"].output("baton token --group web --uses 2");
    shop.grow(&["web4"], &token);
    wait_until(60, "web4 serves", || shop.servers_running("v1").len() == 4);
    shop.wait_for_problem("cannot add web4: with the new file");
    assert_eq!(shop.0["lb1"].output(&format!("cat {HAPROXY_CONFIG}")), before);
    shop.wait_for_balancer_servers(&["web1", "web2", "web3"]);
    shop.0["lb1"].output(&apply);

    shop.0["lb1"].output(&format!("sleep 3 && echo 'listen unfinished' >>{HAPROXY_CONFIG}"));
    shop.grow(&["web5"], &token);
    shop.wait_for_problem("has an edit that HAProxy has not loaded");
    shop.wait_for_balancer_servers(&["web1", "web2", "web3", "web4"]);
}
