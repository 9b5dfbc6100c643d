//! Settings of a PHP site on bare servers. A request passes through two nginx instances and then
//! PHP, and each has its own limits.

use baton_tests::lab::laptop::LAPTOP;

use super::{assert_all_were_served, assert_healthy, distinct_responses, start_users};
use crate::groups::run_on_laptop;
use crate::provisioning::{deploy, start_bare_servers};

const SITE_URL: &str = "https://shop.example/";

const PAGE: &str = r#"<?php sleep((int) ($_GET["sleep"] ?? 0)); echo "ok ", $_FILES["f"]["size"] ?? $_SERVER["REMOTE_ADDR"];"#;

#[test]
fn the_settings_reach_each_nginx_and_the_site_changes_its_port() {
    let Some(lab) = start_bare_servers(&["web1", "web2", "lb1"], "lb1") else { return };
    let laptop = &lab[LAPTOP];
    laptop.put_in_project("index.php", PAGE);
    run_on_laptop(&lab, "baton init acme --with dev@web1,dev@web2 --witness dev@lb1", 0);
    run_on_laptop(
        &lab,
        "baton group create web --kind php --servers web1,web2 --port 8000 --balancer lb1 --domain shop.example --yes >/dev/null 2>&1",
        0,
    );
    deploy(&lab, "web");
    laptop.output("truncate -s 101M /tmp/film");
    let observe = || {
        ["-F f=@/tmp/film", "-G -d sleep=4", "-H 'X-Forwarded-For: 203.0.113.7'"].map(|options| {
            laptop.output(&format!(
                "curl -s --http1.1 {options} {SITE_URL} | grep -oE 'ok .*|413|504' | head -1"
            ))
        })
    };
    let own = format!("ok {}", laptop.address);
    run_on_laptop(
        &lab,
        &format!(
            "baton group set web --max-upload 200MB --request-timeout 3s --cdn {} --yes",
            laptop.address
        ),
        0,
    );
    assert_eq!(observe(), ["ok 105906176", "504", "ok 203.0.113.7"]);
    run_on_laptop(
        &lab,
        "baton group set web --max-upload none --request-timeout none --cdn none --yes",
        0,
    );
    assert_eq!(observe(), ["413", &own, &own]);

    start_users(&lab, SITE_URL);
    run_on_laptop(
        &lab,
        "baton group set web --port 9000 --yes && baton group set web --servers web1 --yes --allow-removal",
        0,
    );
    assert_eq!(distinct_responses(&lab, SITE_URL), own);
    assert_all_were_served(&lab);
    lab["web1"].output("ss -Hltn | grep ':9000 ' && ! ss -Hltn | grep ':8000 '");
    lab["web2"].output("! ss -Hltn | grep -E ':[89]000 '");
    assert_healthy(&lab);
}
