//! Releases on two servers whose front page is well, and whose other pages only users ask for.

use std::thread::sleep;
use std::time::Duration;

use super::site::{Front, Site};
use super::within;

/// Sends requests from `lb1` in the background, with this pause in between. Each may take a minute, and writes its status into a file.
fn send(site: &Site, name: &str, path: &str, pause: f64) {
    let line = format!(
        "for n in {{1..300}}; do curl -so /dev/null -m 60 -w '%{{http_code}}\\n' localhost{path} & sleep {pause}; done >>/root/{name}"
    );
    site.0["lb1"].put_file(&format!("/root/{name}.sh"), line);
    site.0["lb1"].output(&format!("systemd-run bash /root/{name}.sh"));
}

fn starts(site: &Site) -> [String; 2] {
    ["web1", "web2"].map(|it| site.0[it].output("systemctl show --property InvocationID baton-web"))
}

fn a_quiet_site_loses_at_most_ten_requests(front: Front) {
    let Some(site) = Site::open(front) else { return };
    send(&site, "users", "/page", 2.0);
    site.0["lb1"].wait_for("test $(wc -l <users) -ge 5");
    let said = site.deploy("v2", "page = lambda it: 500", 3);
    let failed: u32 = site.0["lb1"].output("grep -vc 200 users").parse().unwrap();
    println!("{failed} requests failed");
    assert!(failed <= 10 && said.contains("waits for more requests"), "{failed}: {said}");
    assert_eq!(said.contains("GET /page"), matches!(front, Front::Nginx), "{said}");
}

fn hangs_loops_and_slow_answers_reach_one_server(front: Front) {
    let Some(site) = Site::open(front) else { return };
    for (version, page, words) in [
        ("loops", "(302, it.path)", "counting redirects"),
        ("slow", "time.sleep(3) or 200", "counting answers that take over a second"),
        ("hangs", "time.sleep(600)", "counting requests that hang"),
    ] {
        let (before, users) = (starts(&site), site.users("/page", 10));
        site.write(version, &format!("page = lambda it: {page}"), "[drain]\ntimeout = '3s'");
        let said = site.baton(&format!("deploy --version {version}"), 3);
        let served = users.finish();
        println!("{version}: {} of {} requests failed", served.failed, served.requests);
        assert!(said.contains(words), "{said}");
        assert_eq!(before.iter().zip(starts(&site)).filter(|(old, new)| *old != new).count(), 1);
    }
}

fn an_ended_incident_hides_nothing_and_a_cold_start_with_long_polls_passes(front: Front) {
    let Some(site) = Site::open(front) else { return };
    let users = site.users("/page", 10);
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

    send(&site, "polls", "/poll", 1.0);
    let cold = "page = lambda it: time.sleep(20 if it.path == '/poll' else 0.06 if asked and time.time() > asked[0] + 5 else asked.append(time.time()) or 0.6) or 200";
    site.deploy("v3", cold, 0);
    let said = site.deploy("v4", cold, 0);
    assert!(said.contains("failed requests: 0 of "), "{said}");
    users.finish();
}

/// Makes a test for each balancer.
macro_rules! behind_both {
    ($($test:ident),*) => {
        mod nginx { $(#[test] fn $test() { super::$test(super::Front::Nginx) })* }
        mod haproxy { $(#[test] fn $test() { super::$test(super::Front::HaProxy) })* }
    };
}

behind_both!(
    a_quiet_site_loses_at_most_ten_requests,
    hangs_loops_and_slow_answers_reach_one_server,
    an_ended_incident_hides_nothing_and_a_cold_start_with_long_polls_passes
);

#[test]
fn the_alarm_names_the_variable_or_the_rollback_and_its_advice_helps() {
    let Some(site) = Site::open(Front::Nginx) else { return };
    site.baton("group set web --min-healthy 1s", 0);
    let alarm = |words: &str| {
        let (users, status) =
            (site.users("/page?card=4242", 20), || site.laptop().typed("baton status").stdout);
        within(60, words, || status().contains(words));
        users.finish();
        status().split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let page = || site.0["lb1"].output("curl -so /dev/null -w '%{http_code}' localhost/page");
    site.laptop()
        .typed("printf right | baton env set PAY && printf wrong | baton env set PAY")
        .code(0);
    let said = alarm("baton env undo");
    assert!(
        said.contains("The last change was that of PAY") && said.contains("GET /page"),
        "{said}"
    );
    assert!(!said.contains("4242") && !said.contains("baton rollback"), "{said}");
    site.baton("env undo", 0);
    assert_eq!(page(), "200");
    assert!(site.baton("env undo", 2).contains("no change to undo"));

    let task = "[[task]]\nname = 'migrate'\ncommand = ['true']";
    site.write("v2", "page = lambda it: 200", task);
    site.baton("deploy --version v2", 0);
    ["web1", "web2"].iter().for_each(|it| drop(site.0[it].output("touch /etc/incident")));
    let warning = "the task migrate (of v2) has run since v1";
    assert!(
        site.baton("plan v1", 2).contains(warning) && site.baton("rollback", 0).contains(warning)
    );
    alarm("--to v2");
    site.baton("rollback -g web --to v2", 0);
    assert_eq!(page(), "200");
}

#[test]
fn one_server_with_two_slots_switches_back() {
    let Some(site) = Site::empty(Front::Nginx, "--servers web1 --second-port 8001") else { return };
    site.connect(Front::Nginx);
    site.deploy("v1", "", 0);
    let users = site.users("/page", 2);
    let said = site.deploy("v2", "front = lambda it: 500", 3);
    assert!(said.contains("/ answers 500"), "{said}");
    site.deploy("crashes", "front = lambda it: os._exit(1)", 3);
    crate::shop::assert_none_failed(users);

    let users = site.users("/page", 2);
    assert!(site.deploy("v3", "page = lambda it: 500", 3).contains("v3 has failed"));
    println!("{} requests failed", users.finish().failed);
}

#[test]
fn a_new_leader_does_not_give_a_suspect_release_to_the_last_old_server() {
    let Some(site) = Site::open(Front::Nginx) else { return };
    let (before, users) = (starts(&site), site.users("/page", 10));
    sleep(Duration::from_secs(10));
    site.write("slow", "page = lambda it: time.sleep(3) or 200", "");
    site.baton("deploy --version slow --no-wait", 0);
    let web1 = &site.0["web1"];
    within(60, "one server has the release", || site.running().contains("slow"));
    sleep(Duration::from_secs(8));
    let leader = web1.output("baton status | sed -n 's/^leader *//p'");
    site.0[leader.as_str()].output("systemctl stop baton && sleep 3 && systemctl start baton");
    web1.wait_for("baton rollout show");
    site.baton("rollout show --wait", 3);
    users.finish();
    assert_eq!(before.iter().zip(starts(&site)).filter(|(old, new)| *old != new).count(), 1);
}
