//! The error guard, with releases on two servers whose front page works, and whose other pages fail
//! only for real users.

use std::thread::sleep;
use std::time::Duration;

use super::site::{SiteFixture, TestBalancer};
use super::wait_until;

/// Sends requests from `lb1` in the background, `pause` seconds apart. Each request may take a
/// minute, and appends its status to `/root/{name}`.
fn start_requests(site: &SiteFixture, name: &str, path: &str, pause: f64) {
    let line = format!(
        "for n in {{1..300}}; do curl -so /dev/null -m 60 -w '%{{http_code}}\\n' localhost{path} & sleep {pause}; done >>/root/{name}"
    );
    site.0["lb1"].put_file(&format!("/root/{name}.sh"), line);
    site.0["lb1"].output(&format!("systemd-run bash /root/{name}.sh"));
}

fn invocation_ids(site: &SiteFixture) -> [String; 2] {
    ["web1", "web2"]
        .map(|server| site.0[server].output("systemctl show --property InvocationID baton-web"))
}

fn low_traffic_site_loses_at_most_ten_requests(front: TestBalancer) {
    let Some(site) = SiteFixture::start(front) else { return };
    start_requests(&site, "users", "/page", 2.0);
    site.0["lb1"].wait_for("test $(wc -l <users) -ge 5");
    let output = site.deploy("v2", "page = lambda it: 500", 3);
    let failed: u32 = site.0["lb1"].output("grep -vc 200 users").parse().unwrap();
    println!("{failed} requests failed");
    assert!(failed <= 10 && output.contains("waits for more requests"), "{failed}: {output}");
    assert_eq!(output.contains("GET /page"), matches!(front, TestBalancer::Nginx), "{output}");
}

fn hangs_redirect_loops_and_slow_responses_reach_only_one_server(front: TestBalancer) {
    let Some(site) = SiteFixture::start(front) else { return };
    for (version, page, expected) in [
        ("loops", "(302, it.path)", "counting redirects"),
        ("slow", "time.sleep(3) or 200", "counting answers that take over a second"),
        ("hangs", "time.sleep(600)", "counting requests that hang"),
    ] {
        let (before, users) = (invocation_ids(&site), site.start_load("/page", 10));
        site.write_release(
            version,
            &format!("page = lambda it: {page}"),
            "[drain]\ntimeout = '3s'",
        );
        let output = site.baton(&format!("deploy --version {version}"), 3);
        let served = users.finish();
        println!("{version}: {} of {} requests failed", served.failed, served.requests);
        assert!(output.contains(expected), "{output}");
        assert_eq!(
            before.iter().zip(invocation_ids(&site)).filter(|(old, new)| *old != new).count(),
            1
        );
    }
}

fn past_incident_masks_no_errors_and_cold_start_with_long_polls_passes(front: TestBalancer) {
    let Some(site) = SiteFixture::start(front) else { return };
    let users = site.start_load("/page", 10);
    let on_both = |line| ["web1", "web2"].map(|it| site.0[it].output(line));
    on_both("touch /etc/incident");
    sleep(Duration::from_secs(20));
    on_both("rm /etc/incident");
    sleep(Duration::from_secs(30));
    site.deploy(
        "v2",
        "page = lambda it: asked.append(1) or (500 if len(asked) % 5 == 0 else 200)",
        3,
    );

    start_requests(&site, "polls", "/poll", 1.0);
    let cold = "page = lambda it: time.sleep(20 if it.path == '/poll' else 0.06 if asked and time.time() > asked[0] + 5 else asked.append(time.time()) or 0.6) or 200";
    site.deploy("v3", cold, 0);
    let output = site.deploy("v4", cold, 0);
    assert!(output.contains("failed requests: 0 of "), "{output}");
    users.finish();
}

/// Turns each function into two tests: one behind nginx, and one behind HAProxy.
macro_rules! behind_both {
    ($($test:ident),*) => {
        mod nginx { $(#[test] fn $test() { super::$test(super::TestBalancer::Nginx) })* }
        mod haproxy { $(#[test] fn $test() { super::$test(super::TestBalancer::HaProxy) })* }
    };
}

behind_both!(
    low_traffic_site_loses_at_most_ten_requests,
    hangs_redirect_loops_and_slow_responses_reach_only_one_server,
    past_incident_masks_no_errors_and_cold_start_with_long_polls_passes
);

#[test]
fn alarm_blames_the_last_variable_change_or_rollback_and_its_fix_works() {
    let Some(site) = SiteFixture::start(TestBalancer::Nginx) else { return };
    site.baton("group set web --min-healthy 1s", 0);
    let alarm = |expected: &str| {
        let (users, status) = (site.start_load("/page?card=4242", 20), || {
            site.laptop().run_as_user("baton status").stdout
        });
        wait_until(60, expected, || status().contains(expected));
        users.finish();
        status().split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let page = || site.0["lb1"].output("curl -so /dev/null -w '%{http_code}' localhost/page");
    site.laptop()
        .run_as_user("printf right | baton env set PAY && printf wrong | baton env set PAY")
        .assert_code(0);
    let output = alarm("baton env undo");
    assert!(
        output.contains("The last change was that of PAY") && output.contains("GET /page"),
        "{output}"
    );
    assert!(!output.contains("4242") && !output.contains("baton rollback"), "{output}");
    site.baton("env undo", 0);
    assert_eq!(page(), "200");
    assert!(site.baton("env undo", 2).contains("no change to undo"));

    let task = "[[task]]\nname = 'migrate'\ncommand = ['true']";
    site.write_release("v2", "page = lambda it: 200", task);
    site.baton("deploy --version v2", 0);
    ["web1", "web2"].iter().for_each(|server| drop(site.0[server].output("touch /etc/incident")));
    let warning = "the task migrate (of v2) has run since v1";
    assert!(
        site.baton("plan v1", 2).contains(warning) && site.baton("rollback", 0).contains(warning)
    );
    alarm("--to v2");
    site.baton("rollback -g web --to v2", 0);
    assert_eq!(page(), "200");
}

#[test]
fn single_server_switches_back_to_the_old_slot_after_a_bad_release() {
    let Some(site) =
        SiteFixture::without_release(TestBalancer::Nginx, "--servers web1 --second-port 8001")
    else {
        return;
    };
    site.connect_balancer(TestBalancer::Nginx);
    site.deploy("v1", "", 0);
    let users = site.start_load("/page", 2);
    let output = site.deploy("v2", "front = lambda it: 500", 3);
    assert!(output.contains("/ answers 500"), "{output}");
    site.deploy("crashes", "front = lambda it: os._exit(1)", 3);
    crate::shop::assert_none_failed(users);

    let users = site.start_load("/page", 2);
    assert!(site.deploy("v3", "page = lambda it: 500", 3).contains("v3 has failed"));
    println!("{} requests failed", users.finish().failed);
}

#[test]
fn a_new_leader_does_not_give_a_suspect_release_to_the_last_old_server() {
    let Some(site) = SiteFixture::start(TestBalancer::Nginx) else { return };
    let (before, users) = (invocation_ids(&site), site.start_load("/page", 10));
    sleep(Duration::from_secs(10));
    site.write_release("slow", "page = lambda it: time.sleep(3) or 200", "");
    site.baton("deploy --version slow --no-wait", 0);
    let web1 = &site.0["web1"];
    wait_until(60, "one server has the release", || site.running_versions().contains("slow"));
    sleep(Duration::from_secs(8));
    let leader = web1.output("baton status | sed -n 's/^leader *//p'");
    site.0[leader.as_str()].output("systemctl stop baton && sleep 3 && systemctl start baton");
    web1.wait_for("baton rollout show");
    site.baton("rollout show --wait", 3);
    users.finish();
    assert_eq!(
        before.iter().zip(invocation_ids(&site)).filter(|(old, new)| *old != new).count(),
        1
    );
}
