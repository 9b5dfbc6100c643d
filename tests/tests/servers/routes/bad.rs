//! Bad releases, which baton must roll back or report.

use super::Shop;
use crate::shop::wait_until;

const POSTS_FAIL: &str = "if (method == 'POST') return answer(500)";

#[test]
fn release_that_fails_every_post_rolls_back_after_at_most_twelve_failures() {
    let Some(shop) = Shop::start() else { return };
    shop.set_traffic("31 GET /, 31 GET /item/N, 31 GET /static/a.css, 7 POST /cart/N");
    shop.wait_for_responses("POST .* 200", 10);
    let output = shop.deploy("v2", POSTS_FAIL, "", 3);
    let failed = shop.count_responses(" (5..|none)$");
    println!("{failed} requests failed at 7 %");
    assert!(output.contains("POST /cart/:id") && failed <= 12, "{output}");
    let logs = shop.run_on_laptop("baton logs --since 10m", 0);
    let is_failure = |line: &str| {
        line.contains("nginx: failed on web")
            && line.contains(": POST /cart/")
            && line.ends_with(" 500")
    };
    assert!(logs.lines().any(is_failure), "{logs}");
    assert_eq!(shop.running_versions(), ["v1"; 2]);

    shop.set_traffic("33 GET /, 33 GET /item/N, 32 GET /static/a.css, 2 POST /cart/N");
    shop.write_release("v3", POSTS_FAIL, "");
    if !shop.run_on_laptop("baton deploy --version v3; true", 0).contains("rolled back to v1") {
        shop.wait_for_responses(" 500$", failed + 5);
        wait_until(60, "a problem", || {
            shop.run_on_laptop("baton status", 0).contains("POST /cart/:id")
        });
    }
    println!(
        "{} requests failed at 2 %, and the servers run {:?}",
        shop.count_responses(" 500$") - failed,
        shop.running_versions()
    );
}

#[test]
fn release_with_one_hanging_route_of_five_rolls_back() {
    let Some(shop) = Shop::start() else { return };
    shop.set_traffic("1 GET /, 1 GET /item/N, 1 GET /static/a.css, 1 GET /search, 1 POST /cart");
    shop.wait_for_responses("item.* 200", 15);
    let output = shop.deploy("v2", "if (url.startsWith('/item/')) return", "", 3);
    println!("{} requests failed by hanging", shop.count_responses(" (5..|none)$"));
    assert!(output.contains("GET /item/:id") && output.contains("requests that hang"), "{output}");
    assert_eq!(shop.running_versions(), ["v1"; 2]);
}

#[test]
fn redirect_loop_stops_at_one_server_without_traffic() {
    let Some(shop) = Shop::start() else { return };
    let change = "return answer(301, { location: `https://${headers.host}${url}` })";
    shop.write_release("v2", change, "");
    let output = shop.run_on_laptop("baton deploy --version v2 --timeout 5m -o json", 3);
    assert!(
        output.contains("/ redirects in a loop")
            && output.contains("web1 has a permit") != output.contains("web2 has a permit"),
        "{output}"
    );
    assert_eq!(shop.running_versions(), ["v1"; 2]);
}

#[test]
fn route_that_first_fails_after_the_rollout_is_reported_with_a_working_fix() {
    let Some(shop) = Shop::start() else { return };
    shop.set_traffic("1 GET /, 1 POST /pay");
    shop.wait_for_responses("POST .* 200", 15);
    shop.set_traffic("1 GET /");
    assert!(
        shop.deploy("v2", POSTS_FAIL, "", 0).contains("usual routes not served yet: POST /pay.")
    );
    let pay = || {
        shop.run_on_laptop("curl -sko /dev/null -w '%{http_code}' -d a https://shop.example/pay", 0)
    };
    assert_eq!(pay(), "500");
    wait_until(60, "a problem", || shop.run_on_laptop("baton status", 0).contains("POST /pay"));
    let status = shop.run_on_laptop("baton status --check", 4);
    shop.run_on_laptop(
        status
            .lines()
            .find(|line| line.contains("POST /pay"))
            .unwrap()
            .rsplit_once(": ")
            .unwrap()
            .1,
        0,
    );
    assert_eq!(pay(), "200");
    wait_until(60, "all is well", || shop.run_on_laptop("baton status", 0).contains("All is well"));
}

#[test]
fn one_server_rolls_back_for_comparison_to_tell_a_bad_release_from_an_outage() {
    let Some(shop) = Shop::start() else { return };
    let on_both = |line| ["web1", "web2"].map(|server| shop.0[server].output(line));
    let change = "if (method == 'POST' && exists('/etc/down')) return answer(500)";
    shop.set_traffic("4 GET /, 1 POST /pay");
    shop.wait_for_responses("POST .* 200", 15);
    // v1 does not depend on the part that is down, and v3 does.
    for (version, is_down, code) in [("v2", true, 3), ("v3", false, 0), ("v4", true, 0)] {
        on_both("rm -f /etc/down");
        let output = std::thread::scope(|threads| {
            let deployment = threads.spawn(|| shop.deploy(version, change, "", code));
            wait_until(120, "no old server is left", || shop.running_versions() == [version; 2]);
            on_both(if is_down { "touch /etc/down" } else { "true" });
            deployment.join().unwrap()
        });
        assert_eq!(output.contains("for a comparison"), is_down, "{output}");
    }
    assert_eq!(
        (shop.running_versions(), shop.count_responses("GET .* (5..|none)$")),
        (["v4"; 2].map(String::from), 0)
    );
}

#[test]
fn an_aborted_change_of_a_variable_is_a_problem_until_it_is_undone() {
    let Some(shop) = Shop::start_with(&format!("if (process.env.BAD) {POSTS_FAIL}")) else {
        return;
    };
    shop.set_traffic("3 GET /, 1 POST /cart");
    shop.wait_for_responses("POST .* 200", 10);
    shop.run_on_laptop("baton group set web --on-failure pause; echo 1 | baton env set BAD", 4);
    let status = shop.run_on_laptop("baton rollout abort; baton status", 0);
    assert!(status.contains("env undo") && !status.contains("restart -g"), "{status}");
    assert!(shop.run_on_laptop("baton rollback", 2).contains("env undo"));
    shop.run_on_laptop("baton env undo", 0);
    for server in ["web1", "web2"] {
        shop.0[server].output("curl -sfd x localhost:8000/cart");
    }
}
