//! Releases whose probe passes, and whose pages baton asks for before any user does.

use super::site::{Front, Site};
use super::within;
use crate::shop::assert_none_failed;

#[test]
fn a_front_page_that_fails_hangs_or_loops_costs_no_request() {
    let Some(site) = Site::open(Front::Nginx) else { return };
    let users = site.users("/", 20);
    for (version, front, words) in [
        ("fails", "print('KeyError: STRIPE', file=sys.stderr) or 500", "KeyError: STRIPE"),
        ("hangs", "time.sleep(600)", "/ does not answer"),
        ("loops", "(302, '/')", "/ redirects in a loop, and answered 200 before"),
    ] {
        let said = site.deploy(version, &format!("front = lambda it: {front}"), 3);
        assert!(said.contains(words) && said.contains("rolled back to v1"), "{said}");
    }
    assert_none_failed(users);
    assert_eq!(site.running(), "v1 v1");
}

#[test]
fn without_users_a_missing_style_sheet_and_a_wrong_secret_go_back() {
    let Some(site) = Site::open(Front::Nginx) else { return };
    let said = site.deploy("v2", "STYLE = 404", 3);
    assert!(said.contains("the style sheet /static/site.css answers 404"), "{said}");

    let said = site.laptop().typed("printf wrong | baton env set KEY 2>&1").code(3).stdout;
    assert!(said.contains("/ answers 500") && said.contains("the old KEY again"), "{said}");
    assert!(site.baton("doctor", 0).starts_with("http://shop.example/ answers 200 in "));

    site.write("v3", "page = lambda it: 404", "pages = ['/cart']");
    assert!(site.baton("deploy", 3).contains("/cart answers 404, and [ready] pages names it"));
}

#[test]
fn a_slow_first_page_redirects_and_refusals_stop_no_release() {
    let Some(site) = Site::open(Front::Nginx) else { return };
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
        let said = site.deploy(version, &format!("front = lambda it: {front}"), 0);
        assert_eq!(said.contains("warning: on web"), version == "private", "{said}");
    }
}

#[test]
fn a_database_that_fails_for_all_servers_is_not_blamed_on_the_release() {
    let Some(site) = Site::open(Front::Nginx) else { return };
    // The database fails when the first new instance starts, which then waits for that.
    site.write("v2", "while not os.path.exists('/etc/go'): time.sleep(0.1)", "");
    site.baton("deploy --version v2 --no-wait", 0);
    let show = || site.baton("rollout show", 0);
    within(60, "a new instance starts", || show().contains("probing"));
    let on_both = |line| ["web1", "web2"].map(|it| site.0[it].output(line));
    on_both("touch /etc/down");
    on_both("touch /etc/go");
    within(60, "the rollout waits", || show().contains("a page fails on other servers, too"));
    std::thread::sleep(std::time::Duration::from_secs(15));
    on_both("rm /etc/down");
    site.baton("rollout show --wait", 0);
    assert_eq!(site.running(), "v2 v2");
    a_site_below_a_path_is_visited_there(&site);
}

fn a_site_below_a_path_is_visited_there(site: &Site) {
    site.0["lb1"].output("sed -i 's,location /,location /app/,' /etc/nginx/sites-enabled/default && systemctl reload nginx");
    site.0["web1"].wait_for("sleep 2; baton doctor | grep shop.example/app/");
    assert!(site.deploy("v3", "page = lambda it: 500", 3).contains("/app/ answers 500"));
    site.deploy("v4", "front = lambda it: 500", 0);
}

#[test]
fn a_service_that_the_balancer_cannot_reach_is_not_done() {
    let Some(site) = Site::empty(Front::Nginx, "--servers web1,web2") else { return };
    site.baton("group set web --min-healthy 1s", 0);
    let local = "ADDRESS = os.getenv('ADDRESS', '127.0.0.1')";
    let said = site.deploy("v1", local, 4);
    assert!(said.contains("listens on 127.0.0.1 only, so the balancer on lb1"), "{said}");

    site.laptop().typed("printf 0.0.0.0 | baton env set ADDRESS").code(0);
    let said = site.baton("deploy --version v1", 0);
    assert!(said.contains("Write `include /etc/nginx/baton/web.conf;` into a location"), "{said}");
    site.connect(Front::Nginx);

    let said = site.deploy("v2", "ADDRESS = '127.0.0.1'", 3);
    assert!(said.contains("listens on 127.0.0.1 only"), "{said}");

    let rule = "nft add table inet t && nft add chain inet t c '{ type filter hook input priority 0; }' && \
                nft add rule inet t c iifname != lo tcp dport 8000 drop";
    let on_both = |line| ["web1", "web2"].map(|it| site.0[it].output(line));
    on_both(rule);
    site.write("v3", "", "");
    site.baton("deploy --version v3 --no-wait", 0);
    site.0["web1"].wait_for("baton rollout show | grep 'Open that port to lb1'");
    on_both("nft delete table inet t");
    let said = site.baton("rollout show --wait", 0);
    assert!(said.contains("http://shop.example/ answers 200"), "{said}");
}

#[test]
fn waiting_commands_and_logs_name_the_cause() {
    let Some(site) = Site::empty(Front::HaProxy, "--servers web1") else { return };
    site.connect(Front::HaProxy);
    let beside = "[build]\ncommand = ['echo', 'GRÖSSE built']\n[[task]]\nname = 'migrate'\ncommand = ['echo', 'größe 2']";
    site.write("v1", "open('/etc/needed')", beside);
    site.0["web1"].output("touch /etc/needed");
    let said = site.baton("deploy", 0);
    assert!(said.contains(&format!("http://{}/ answers 200", site.0["lb1"].address)), "{said}");
    let said = site.baton("logs --grep 'grö(ss|ß)e'", 0);
    assert!(
        said.contains("build: GRÖSSE built") && said.contains("task migrate: größe 2"),
        "{said}"
    );

    let said = site.baton("group create web --servers web2", 4);
    // A service that takes long to crash first only refuses connections.
    let mut lines = said.lines().filter(|it| it.starts_with("web2 does not serve yet: "));
    assert!(lines.any(|it| it.contains("/etc/needed")), "{said}");
}
