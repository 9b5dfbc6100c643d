//! Changes to the ports, servers, persistent paths and domain of a running service behind baton's
//! nginx.

use super::{
    assert_all_were_served, assert_healthy, create_and_deploy, distinct_responses, edit_and_apply,
    start, start_users,
};
use crate::groups::run_on_laptop;

const SITE_URL: &str = "https://shop.example/";

#[test]
fn the_ports_change_without_a_failed_request() {
    let Some(lab) = start(&["web1", "web2", "web3"]) else { return };
    create_and_deploy(
        &lab,
        "web",
        "--servers web1,web2 --port 8000 --balancer web1 --domain shop.example",
    );
    assert!(edit_and_apply(&lab, "", "--dry-run -o json", 0).contains(r#""changed":false"#));
    start_users(&lab, SITE_URL);
    assert!(
        edit_and_apply(&lab, "s/^port = .*/port = 22/", "--yes", 2)
            .contains("another program has port 22")
    );

    assert!(
        edit_and_apply(&lab, "s/^port = .*/port = 9000/", "--yes", 0)
            .contains("restarts in turn on web1, web2")
    );
    assert_eq!(distinct_responses(&lab, SITE_URL), "ok web web1 9000,ok web web2 9000");

    run_on_laptop(&lab, "baton group set web --second-port 9001 && baton restart --server web2", 0);
    assert_eq!(distinct_responses(&lab, SITE_URL), "ok web web1 9000,ok web web2 9001");
    assert!(
        edit_and_apply(&lab, "/^second_port/d", "--yes", 0).contains("restarts in turn on web2\n")
    );
    assert_eq!(distinct_responses(&lab, SITE_URL), "ok web web1 9000,ok web web2 9000");
    assert_all_were_served(&lab);

    lab["web2"].output("systemctl restart baton-web");
    lab["web2"].wait_for("curl -sf localhost:9000 && ! ss -Hltn | grep -E ':(8000|9001) '");
    assert_healthy(&lab);
}

#[test]
fn a_group_shrinks_and_its_domain_moves_without_a_failed_request() {
    let Some(lab) = start(&["web1", "web2", "web3"]) else { return };
    create_and_deploy(
        &lab,
        "web",
        "--servers web1,web2,web3 --port 8000 --persist uploads --separate-files --balancer web1 --domain shop.example",
    );
    lab["web1"].output("curl -sSf web2:8000/save web3:8000/save");
    start_users(&lab, SITE_URL);
    let assert_kept = |output: &str, server: &str| {
        let path = output
            .lines()
            .find_map(|line| line.strip_prefix(&format!("data stays on {server}: ")))
            .expect(output);
        assert_eq!(lab[server].output(&format!("cat {path}/photo")), "kept");
    };

    let without_web3 = r#"/^servers/s/, "web3"//"#;
    assert!(edit_and_apply(&lab, without_web3, "--yes", 2).contains("--allow-removal"));
    assert_kept(&edit_and_apply(&lab, without_web3, "--yes --allow-removal", 0), "web3");
    assert_eq!(distinct_responses(&lab, SITE_URL), "ok web web1 8000,ok web web2 8000");
    lab["web3"].output("! curl -s localhost:8000");
    assert_kept(
        &run_on_laptop(&lab, "baton group set web --unset-persist uploads && baton restart", 0),
        "web2",
    );

    create_and_deploy(&lab, "next", "--servers web2,web3 --port 8100");
    let take = "baton group set next --balancer web1 --domain shop.example --yes";
    assert!(run_on_laptop(&lab, take, 2).contains("the group web has shop.example"));
    run_on_laptop(&lab, &format!("{take} --allow-removal"), 0);
    assert_eq!(distinct_responses(&lab, SITE_URL), "ok next web2 8100,ok next web3 8100");
    run_on_laptop(&lab, "baton group set web --balancer none --yes --allow-removal", 0);
    assert_all_were_served(&lab);
    assert_healthy(&lab);
}

#[test]
fn port_change_that_breaks_the_service_stops_at_one_server_and_can_be_undone() {
    let Some(lab) = start(&["web1", "web2", "web3"]) else { return };
    run_on_laptop(&lab, "echo 'if (process.argv[2] == 9000) process.exit(1)' >>shop.js", 0);
    create_and_deploy(
        &lab,
        "web",
        "--servers web2,web3 --port 8000 --balancer web1 --domain shop.example",
    );
    start_users(&lab, SITE_URL);
    run_on_laptop(&lab, "baton group set web --port 9000", 4);
    run_on_laptop(&lab, "baton group set web --port 8000", 0);
    assert_eq!(distinct_responses(&lab, SITE_URL), "ok web web2 8000,ok web web3 8000");
    assert_all_were_served(&lab);
    assert_healthy(&lab);
}
