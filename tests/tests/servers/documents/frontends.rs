//! Changes to a group behind HAProxy, and to a group behind a local nginx (`--behind`).

use super::{
    assert_all_were_served, assert_healthy, create_and_deploy, distinct_responses, start,
    start_users,
};
use crate::groups::run_on_laptop;

#[test]
fn haproxy_follows_a_new_port_and_a_server_that_leaves() {
    let Some(lab) = start(&["web1", "web2", "web3"]) else { return };
    lab["web1"].output("systemctl start haproxy");
    create_and_deploy(&lab, "web", "--servers web2,web3 --port 8000 --balancer web1");
    lab["web1"].output("printf 'frontend public\\n  bind :80\\n  default_backend web\\n' >>/etc/haproxy/haproxy.cfg && systemctl reload haproxy");
    lab["web1"].wait_for("curl -sf localhost");
    start_users(&lab, "http://web1/");
    run_on_laptop(
        &lab,
        "baton group set web --port 9000 && baton group set web --servers web2 --yes --allow-removal",
        0,
    );
    assert_eq!(distinct_responses(&lab, "http://web1/"), "ok web web2 9000");
    assert_all_were_served(&lab);
}

#[test]
fn single_server_changes_its_port_and_drops_its_local_nginx() {
    let Some(lab) = start(&["web1"]) else { return };
    create_and_deploy(
        &lab,
        "web",
        &format!("--servers web1 --port 8000 --behind {}", lab["laptop"].address),
    );
    start_users(&lab, "http://web1/");
    run_on_laptop(&lab, "baton group set web --port 9000", 0);
    run_on_laptop(&lab, "baton group set web --second-port none", 0);
    assert_eq!(distinct_responses(&lab, "http://web1/"), "ok web web1 9000");
    assert_all_were_served(&lab);

    let let_in = format!("baton group set web --intended open-port:{}", lab["laptop"].address);
    run_on_laptop(&lab, &let_in, 0);
    start_users(&lab, "http://web1:9000/");
    run_on_laptop(
        &lab,
        "baton group set web --behind none --allow-downtime --yes --allow-removal",
        0,
    );
    lab["web1"].output("nginx -t && ! ss -Hltn | grep ':80 '");
    assert_all_were_served(&lab);
    assert_healthy(&lab);
}
