//! The visit: baton requests the pages of a new release before any user does. The releases here
//! pass their probe.

use super::site::{SiteFixture, TestBalancer};
use super::wait_until;
use crate::shop::assert_none_failed;

#[test]
fn visit_catches_a_failing_hanging_or_looping_front_page_before_users_do() {
    let Some(site) = SiteFixture::start(TestBalancer::Nginx) else { return };
    let users = site.start_load("/", 20);
    for (version, front, expected) in [
        ("fails", "print('KeyError: STRIPE', file=sys.stderr) or 500", "KeyError: STRIPE"),
        ("hangs", "time.sleep(600)", "/ does not answer"),
        ("loops", "(302, '/')", "/ redirects in a loop, and answered 200 before"),
    ] {
        let output = site.deploy(version, &format!("front = lambda it: {front}"), 3);
        assert!(output.contains(expected) && output.contains("rolled back to v1"), "{output}");
    }
    assert_none_failed(users);
    assert_eq!(site.running_versions(), "v1 v1");
}

#[test]
fn missing_style_sheet_and_wrong_secret_roll_back_without_traffic() {
    let Some(site) = SiteFixture::start(TestBalancer::Nginx) else { return };
    let output = site.deploy("v2", "STYLE = 404", 3);
    assert!(output.contains("the style sheet /static/site.css answers 404"), "{output}");

    let output =
        site.laptop().run_as_user("printf wrong | baton env set KEY 2>&1").assert_code(3).stdout;
    assert!(output.contains("/ answers 500") && output.contains("the old KEY again"), "{output}");
    assert!(site.baton("doctor", 0).starts_with("http://shop.example/ answers 200 in "));

    site.write_release("v3", "page = lambda it: 404", "pages = ['/cart']");
    assert!(site.baton("deploy", 3).contains("/cart answers 404, and [ready] pages names it"));
}

#[test]
fn slow_first_response_redirects_and_4xx_do_not_stop_a_release() {
    let Some(site) = SiteFixture::start(TestBalancer::Nginx) else { return };
    site.baton("group set web --min-healthy 1s", 0);
    for (version, front) in [
        ("cold", "time.sleep(0 if asked else 8) or asked.append(1) or 200"),
        ("named", "200 if it.headers['Host'] == 'shop.example' else 500"),
        ("login", "(302, '/login')"),
        ("https", "(301, 'https://shop.example/')"),
        ("elsewhere", "(302, 'http://sso.example/')"),
        ("private", "401"),
        ("still-private", "401"),
        ("gone", "404"),
        ("still-gone", "404"),
    ] {
        let output = site.deploy(version, &format!("front = lambda it: {front}"), 0);
        assert_eq!(output.contains("warning: on web"), version == "private", "{output}");
    }
}

#[test]
fn a_database_that_fails_for_all_servers_is_not_blamed_on_the_release() {
    let Some(site) = SiteFixture::start(TestBalancer::Nginx) else { return };
    // The first new instance waits for `/etc/go`, so that the database fails exactly while it
    // starts.
    site.write_release("v2", "while not os.path.exists('/etc/go'): time.sleep(0.1)", "");
    site.baton("deploy --version v2 --no-wait", 0);
    let show = || site.baton("rollout show", 0);
    wait_until(60, "a new instance starts", || show().contains("probing"));
    let on_both = |line| ["web1", "web2"].map(|it| site.0[it].output(line));
    on_both("touch /etc/down");
    on_both("touch /etc/go");
    wait_until(60, "the rollout waits", || show().contains("a page fails on other servers, too"));
    std::thread::sleep(std::time::Duration::from_secs(15));
    on_both("rm /etc/down");
    site.baton("rollout show --wait", 0);
    assert_eq!(site.running_versions(), "v2 v2");
    check_visit_uses_path_prefix(&site);
}

fn check_visit_uses_path_prefix(site: &SiteFixture) {
    site.0["lb1"].output("sed -i 's,location /,location /app/,' /etc/nginx/sites-enabled/default && systemctl reload nginx");
    site.0["web1"].wait_for("sleep 2; baton doctor | grep shop.example/app/");
    assert!(site.deploy("v3", "page = lambda it: 500", 3).contains("/app/ answers 500"));
    site.deploy("v4", "front = lambda it: 500", 0);
}

#[test]
fn rollout_does_not_finish_while_the_balancer_cannot_reach_the_service() {
    let Some(site) = SiteFixture::without_release(TestBalancer::Nginx, "--servers web1,web2")
    else {
        return;
    };
    site.baton("group set web --min-healthy 1s", 0);
    let local = "ADDRESS = os.getenv('ADDRESS', '127.0.0.1')";
    let output = site.deploy("v1", local, 4);
    assert!(output.contains("listens on 127.0.0.1 only, so the balancer on lb1"), "{output}");

    site.laptop().run_as_user("printf 0.0.0.0 | baton env set ADDRESS").assert_code(0);
    let output = site.baton("deploy --version v1", 0);
    assert!(
        output.contains("Write `include /etc/nginx/baton/web.conf;` into a location"),
        "{output}"
    );
    site.connect_balancer(TestBalancer::Nginx);

    let output = site.deploy("v2", "ADDRESS = '127.0.0.1'", 3);
    assert!(output.contains("listens on 127.0.0.1 only"), "{output}");

    let rule = "nft add table inet t && nft add chain inet t c '{ type filter hook input priority 0; }' && \
                nft add rule inet t c iifname != lo tcp dport 8000 drop";
    let on_both = |line| ["web1", "web2"].map(|it| site.0[it].output(line));
    on_both(rule);
    site.write_release("v3", "", "");
    site.baton("deploy --version v3 --no-wait", 0);
    site.0["web1"]
        .wait_for("baton rollout show | grep 'does not reach it.*: a firewall blocks tcp/'");
    on_both("nft delete table inet t");
    let output = site.baton("rollout show --wait", 0);
    assert!(output.contains("http://shop.example/ answers 200"), "{output}");
}

#[test]
fn waiting_commands_and_logs_show_the_cause() {
    let Some(site) = SiteFixture::without_release(TestBalancer::HaProxy, "--servers web1") else {
        return;
    };
    site.connect_balancer(TestBalancer::HaProxy);
    let build_and_task = "[build]\ncommand = ['echo', 'GRÖSSE built']\n[[task]]\nname = 'migrate'\ncommand = ['echo', 'größe 2']";
    site.write_release("v1", "open('/etc/needed')", build_and_task);
    site.0["web1"].output("touch /etc/needed");
    let output = site.baton("deploy", 0);
    assert!(output.contains(&format!("http://{}/ answers 200", site.0["lb1"].address)), "{output}");
    let output = site.baton("logs --grep 'grö(ss|ß)e'", 0);
    assert!(
        output.contains("build: GRÖSSE built") && output.contains("task migrate: größe 2"),
        "{output}"
    );

    let output = site.baton("group create web --servers web2", 4);
    // If the service is slow to crash, the first lines only report refused connections.
    let mut lines = output.lines().filter(|line| line.starts_with("web2 does not serve yet: "));
    assert!(lines.any(|it| it.contains("/etc/needed")), "{output}");
}
