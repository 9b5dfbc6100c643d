//! Releases that pass their probe, but fail real requests.

use std::thread::scope;

use baton_tests::client::LoadClient;
use baton_tests::lab::{Lab, LabImage};

use super::{FOUR_SERVERS, Shop, THREE_SERVERS, wait_until};

#[test]
fn release_that_fails_requests_rolls_back_after_the_first_of_four_servers() {
    let Some(shop) = Shop::new(&FOUR_SERVERS) else { return };
    let invocation_ids = || {
        let query = "systemctl show --property InvocationID baton-web.service";
        Vec::from_iter(shop.web_servers().map(|it| it.output(query)))
    };
    for (version, share) in [("all", 1.0), ("fifth", 0.2)] {
        let (before, users) = (invocation_ids(), shop.start_load());
        let output = shop.deploy(version, &format!("FAILS = {share}"), "", 3);
        let served = users.finish();
        println!("{version}: {} of {} requests failed", served.failed, served.requests);
        assert!(output.contains(&format!("{version} has failed")), "{output}");
        assert!((1..=60).contains(&served.failed), "{served:?}");
        let restarted =
            before.iter().zip(invocation_ids()).filter(|(old, new)| *old != new).count();
        assert_eq!(restarted, 1);
        shop.assert_all_run("v1");
    }
}

#[test]
fn site_without_index_page_rolls_back_after_the_first_of_four_servers() {
    let Some(lab) = Lab::start_with(LabImage::Applications, FOUR_SERVERS) else { return };
    lab.install_baton();
    let shop = Shop(lab);
    for server in shop.web_servers() {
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

    let users = LoadClient::browse((shop.0["lb1"].address, 80).into(), 50);
    web1.output("rm site/index.html");
    let output = shop.baton("deploy ./site --version v2", 3);
    let served = users.finish();
    println!("{} of {} requests failed", served.failed, served.requests);
    assert!(output.contains("v2 has failed") && output.contains("403 and 404"), "{output}");
    assert!((1..=60).contains(&served.failed), "{served:?}");
    let has_switched = |server: &&baton_tests::lab::LabServer| {
        server.shell("ls -d /var/www/.site.baton/2-*").code == 0
    };
    assert_eq!(shop.web_servers().filter(has_switched).count(), 1);
    assert_eq!(web1.output("curl -sf 'web[1-4]' | xargs"), "v1 v1 v1 v1");
}

#[test]
fn error_guard_ignores_baseline_errors_and_needs_traffic() {
    let Some(shop) = Shop::with_settings(&FOUR_SERVERS, "FAILS = 0.02", |_| String::new()) else {
        return;
    };
    let output = shop.deploy("v2", "FAILS = 0.02", "", 0);
    assert!(output.contains("errors not judged: no requests"), "{output}");

    let users = shop.start_load();
    let output = shop.deploy("v3", "FAILS = 0.02", "", 0);
    assert!(users.finish().failed > 0);
    assert!(output.contains("failed requests: ") && !output.contains("not judged"), "{output}");
    shop.assert_all_run("v3");
}

#[test]
fn the_error_guard_stops_a_release_unless_its_errors_are_intended() {
    let Some(shop) = Shop::new(&THREE_SERVERS) else { return };
    let users = shop.start_load();
    let output = shop.deploy("v2", "FAILS = 1", "", 3);
    assert!(output.contains("v2 has failed") && output.contains("--no-error-guard"), "{output}");
    shop.assert_all_run("v1");

    shop.baton("group set web --min-healthy 2s", 0);
    let output = shop.deploy("closed", "FAILS = 1", "--no-error-guard", 0);
    assert!(output.contains("errors not judged: --no-error-guard"), "{output}");
    let status = || shop.0["web1"].shell("baton status").stdout;
    wait_until(60, "status names the errors", || status().contains("To go back to v1"));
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
fn errors_during_the_watch_roll_back_while_the_next_release_is_queued() {
    let Some(shop) = Shop::new(&THREE_SERVERS) else { return };
    shop.baton("group set web --min-healthy 2s --watch 2m", 0);
    let users = shop.start_load();
    scope(|threads| {
        let watched = threads.spawn(|| shop.deploy("v2", "FAILS_LATE = True", "", 3));
        wait_until(90, "the watch begins", || {
            shop.0["web1"].shell("baton status").stdout.contains("the end of the watch")
        });
        shop.deploy("v3", "", "", 5);
        let queued = threads.spawn(|| shop.deploy("v4", "", "--queue --no-wait", 0));
        shop.web_servers().for_each(|it| drop(it.output("touch /etc/late")));
        assert!(watched.join().unwrap().contains("v2 has failed"));
        assert!(queued.join().unwrap().contains("waits for its turn"));
    });
    wait_until(90, "all run v4", || shop.servers_running("v4").len() == 3);
    users.finish();
}

#[test]
fn canary_that_fails_while_awaiting_approval_rolls_back() {
    let Some(shop) = Shop::new(&THREE_SERVERS) else { return };
    let policy = "--strategy canary --stages 25,100 --soak 2s --gates approval --min-healthy 2s";
    shop.baton(&format!("group set web {policy}"), 0);
    shop.0["lb1"].output("baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg");
    let users = shop.start_load();
    shop.deploy("v2", "FAILS_LATE = True", "", 4);
    assert!(shop.baton("status", 0).starts_with("A rollout awaits your approval"));
    shop.web_servers().for_each(|it| drop(it.output("touch /etc/late")));
    wait_until(60, "the canary goes back", || shop.servers_running("v1").len() == 3);
    users.finish();
    assert!(shop.baton("rollout show", 0).contains("v2 has failed"));
}

#[test]
fn blue_green_rolls_back_if_green_fails_requests() {
    let Some(shop) = Shop::new(&THREE_SERVERS) else { return };
    for server in shop.web_servers() {
        server
            .output("echo 'second_port = 8001' >>/etc/baton/node.toml && systemctl restart baton");
    }
    let balancer = &shop.0["lb1"];
    balancer.wait_for("test $(baton lb haproxy -g web | grep -c :8001) = 3");
    balancer.output("baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg");
    shop.baton("group set web --strategy blue-green", 0);
    let users = shop.start_load();
    shop.deploy("v2", "FAILS = 1", "--no-wait", 0);
    let ended = shop.0["web1"].shell("baton rollout show --wait 2>&1");
    assert!(ended.stdout.contains("v2 has failed"), "{ended:?}");
    ended.assert_code(3);
    let served = users.finish();
    println!("{} of {} requests failed", served.failed, served.requests);
    assert_eq!(balancer.output("for n in 1 2 3; do curl -s localhost; done"), "v1v1v1");
}
