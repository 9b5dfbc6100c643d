//! Releases that pass their probe, and fail their users.

use std::thread::scope;

use baton_tests::client::Client;
use baton_tests::lab::{Lab, System};

use super::{FOUR, Shop, THREE, within};

#[test]
fn a_release_that_fails_requests_goes_back_from_the_first_of_four_servers() {
    let Some(shop) = Shop::of(&FOUR) else { return };
    let starts = || {
        let ask = "systemctl show --property InvocationID baton-web.service";
        Vec::from_iter(shop.webs().map(|it| it.output(ask)))
    };
    for (version, share) in [("all", 1.0), ("fifth", 0.2)] {
        let (before, users) = (starts(), shop.users());
        let said = shop.deploy(version, &format!("FAILS = {share}"), "", 3);
        let served = users.finish();
        println!("{version}: {} of {} requests failed", served.failed, served.requests);
        assert!(said.contains(&format!("{version} has failed")), "{said}");
        assert!((1..=60).contains(&served.failed), "{served:?}");
        let restarted = before.iter().zip(starts()).filter(|(old, new)| *old != new).count();
        assert_eq!(restarted, 1);
        shop.assert_all_run("v1");
    }
}

#[test]
fn a_site_without_its_first_page_goes_back_from_the_first_of_four_servers() {
    let Some(lab) = Lab::start_with(System::Applications, FOUR) else { return };
    lab.install_baton();
    let shop = Shop(lab);
    for server in shop.webs() {
        server.put_file(
            "/etc/baton/node.toml",
            "[groups.web]\nvars = { port = '80' }\ndirectory = '/var/www/site'\n",
        );
        server.output("sed -i s,/www/html,/www/site, /etc/nginx/sites-available/default && systemctl start nginx");
    }
    shop.0.form_mesh();
    let web1 = &shop.0["web1"];
    web1.wait_for("baton group show web -o json | grep '\"members\":4'");
    web1.put_file("/root/site/baton.toml", "service = 'site'\n[files]\n");
    web1.output("echo v1 | tee site/index.html site/about.html");
    shop.baton("deploy ./site --version v1", 0);
    shop.0.start_balancer();
    web1.wait_for("baton status | grep '^All is well ('");

    let users = Client::browse((shop.0["lb1"].address, 80).into(), 50);
    web1.output("rm site/index.html");
    let said = shop.baton("deploy ./site --version v2", 3);
    let served = users.finish();
    println!("{} of {} requests failed", served.failed, served.requests);
    assert!(said.contains("v2 has failed") && said.contains("403 and 404"), "{said}");
    assert!((1..=60).contains(&served.failed), "{served:?}");
    let has_switched =
        |it: &&baton_tests::lab::Server| it.shell("ls -d /var/www/.site.baton/2-*").code == 0;
    assert_eq!(shop.webs().filter(has_switched).count(), 1);
    assert_eq!(web1.output("curl -sf 'web[1-4]' | xargs"), "v1 v1 v1 v1");
}

#[test]
fn usual_errors_stop_no_release_and_without_users_nothing_is_judged() {
    let Some(shop) = Shop::open(&FOUR, "FAILS = 0.02", |_| String::new()) else { return };
    let said = shop.deploy("v2", "FAILS = 0.02", "", 0);
    assert!(said.contains("errors not judged: 0 requests"), "{said}");

    let users = shop.users();
    let said = shop.deploy("v3", "FAILS = 0.02", "", 0);
    assert!(users.finish().failed > 0);
    assert!(said.contains("failed requests: ") && !said.contains("not judged"), "{said}");
    shop.assert_all_run("v3");
}

#[test]
fn the_error_guard_stops_a_release_unless_its_errors_are_intended() {
    let Some(shop) = Shop::of(&THREE) else { return };
    let users = shop.users();
    let said = shop.deploy("v2", "FAILS = 1", "", 3);
    assert!(said.contains("v2 has failed") && said.contains("--no-error-guard"), "{said}");
    shop.assert_all_run("v1");

    shop.baton("group set web --min-healthy 2s", 0);
    let said = shop.deploy("closed", "FAILS = 1", "--no-error-guard", 0);
    assert!(said.contains("errors not judged: --no-error-guard"), "{said}");
    let status = || shop.0["web1"].shell("baton status").stdout;
    within(60, "status names the errors", || status().contains("To go back to v1"));
    assert!(!status().contains("All is well"));
    let failures =
        "curl -s localhost:7403/metrics | grep 'version_recent_failed_requests.*closed\"} [1-9]'";
    assert!(
        shop.0.servers().iter().any(|it| it.shell(failures).code == 0),
        "the leader's metrics have them"
    );
    users.finish();
}

#[test]
fn errors_that_begin_in_the_watch_take_the_release_back_while_the_next_one_waits() {
    let Some(shop) = Shop::of(&THREE) else { return };
    shop.baton("group set web --min-healthy 2s --watch 2m", 0);
    let users = shop.users();
    scope(|threads| {
        let watched = threads.spawn(|| shop.deploy("v2", "FAILS_LATE = True", "", 3));
        within(90, "the watch begins", || {
            shop.0["web1"].shell("baton status").stdout.contains("the end of the watch")
        });
        shop.deploy("v3", "", "", 5);
        let queued = threads.spawn(|| shop.deploy("v4", "", "--queue --no-wait", 0));
        shop.webs().for_each(|it| drop(it.output("touch /etc/late")));
        assert!(watched.join().unwrap().contains("v2 has failed"));
        assert!(queued.join().unwrap().contains("waits for its turn"));
    });
    within(90, "all run v4", || shop.running("v4").len() == 3);
    users.finish();
}

#[test]
fn a_canary_that_begins_to_fail_while_it_awaits_an_approval_goes_back() {
    let Some(shop) = Shop::of(&THREE) else { return };
    let policy = "--strategy canary --stages 25,100 --soak 2s --gates approval --min-healthy 2s";
    shop.baton(&format!("group set web {policy}"), 0);
    shop.0["lb1"].output("baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg");
    let users = shop.users();
    shop.deploy("v2", "FAILS_LATE = True", "", 4);
    assert!(shop.baton("status", 0).starts_with("A rollout awaits your approval"));
    shop.webs().for_each(|it| drop(it.output("touch /etc/late")));
    within(60, "the canary goes back", || shop.running("v1").len() == 3);
    users.finish();
    assert!(shop.baton("rollout show", 0).contains("v2 has failed"));
}

#[test]
fn green_that_fails_its_users_is_not_done() {
    let Some(shop) = Shop::of(&THREE) else { return };
    for server in shop.webs() {
        server
            .output("echo 'second_port = 8001' >>/etc/baton/node.toml && systemctl restart baton");
    }
    let balancer = &shop.0["lb1"];
    balancer.wait_for("test $(baton lb haproxy -g web | grep -c :8001) = 3");
    balancer.output("baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg");
    shop.baton("group set web --strategy blue-green", 0);
    let users = shop.users();
    shop.deploy("v2", "FAILS = 1", "--no-wait", 0);
    let ended = shop.0["web1"].shell("baton rollout show --wait 2>&1");
    assert!(ended.stdout.contains("v2 has failed"), "{ended:?}");
    ended.code(3);
    let served = users.finish();
    println!("{} of {} requests failed", served.failed, served.requests);
    assert_eq!(balancer.output("for n in 1 2 3; do curl -s localhost; done"), "v1v1v1");
}
