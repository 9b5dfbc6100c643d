//! Servers that HAProxy gets by itself, and those that it must not get.

use baton_tests::guide::command;

use super::{PAGE, TWO};
use crate::shop::{Shop, within};

const FILE: &str = "/etc/haproxy/haproxy.cfg";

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
    fn await_finding(&self, words: &str) {
        within(90, words, || self.0["web1"].shell("baton doctor").stdout.contains(words));
    }
}

#[test]
fn only_admitted_servers_get_in_and_a_harmful_change_is_undone() {
    let Some(mut shop) = Shop::of(&TWO) else { return };
    let for_all_groups = shop.0["web1"].output("baton token");
    shop.grow(&["web3"], &for_all_groups);
    within(60, "web3 serves", || shop.running("v1").len() == 3);
    shop.await_finding("baton server allow web3 --group web");
    assert_eq!(shop.in_balancer(), ["web1", "web2"]);
    command(PAGE, "baton server allow").follow(&shop.0, 0);
    shop.await_in_balancer(&["web1", "web2", "web3"]);

    shop.0["lb1"].put_file("/root/reload", HARMFUL_RELOAD);
    let apply = format!("baton lb haproxy -g web --apply {FILE}");
    shop.0["lb1"].output(&format!("{apply} --reload 'sh /root/reload'"));
    let before = shop.0["lb1"].output(&format!("cat {FILE}"));
    let token = shop.0["web1"].output("baton token --group web --uses 2");
    shop.grow(&["web4"], &token);
    shop.await_finding("cannot add web4: with the new file");
    assert_eq!(shop.0["lb1"].output(&format!("cat {FILE}")), before);
    shop.await_in_balancer(&["web1", "web2", "web3"]);
    shop.0["lb1"].output(&apply);

    shop.0["lb1"].output(&format!("sleep 3 && echo 'listen unfinished' >>{FILE}"));
    shop.grow(&["web5"], &token);
    shop.await_finding("has an edit that HAProxy has not loaded");
    shop.await_in_balancer(&["web1", "web2", "web3", "web4"]);
}
