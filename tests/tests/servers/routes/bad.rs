//! Releases that must go back, or be reported.

use super::Shop;
use crate::shop::within;

const POSTS_FAIL: &str = "if (method == 'POST') return answer(500)";

#[test]
fn a_release_that_fails_each_post_goes_back_after_at_most_twelve() {
    let Some(shop) = Shop::open() else { return };
    shop.send("31 GET /, 31 GET /item/N, 31 GET /static/a.css, 7 POST /cart/N");
    shop.await_answers("POST .* 200", 10);
    let said = shop.deploy("v2", POSTS_FAIL, "", 3);
    let failed = shop.count(" (5..|none)$");
    println!("{failed} requests failed at 7 %");
    assert!(said.contains("POST /cart/:id") && failed <= 12, "{said}");
    assert_eq!(shop.running(), ["v1"; 2]);

    shop.send("33 GET /, 33 GET /item/N, 32 GET /static/a.css, 2 POST /cart/N");
    shop.write("v3", POSTS_FAIL, "");
    if !shop.typed("baton deploy --version v3; true", 0).contains("rolled back to v1") {
        shop.await_answers(" 500$", failed + 5);
        within(60, "a problem", || shop.typed("baton status", 0).contains("POST /cart/:id"));
    }
    println!(
        "{} requests failed at 2 %, and the servers run {:?}",
        shop.count(" 500$") - failed,
        shop.running()
    );
}

#[test]
fn a_release_in_which_one_of_five_routes_hangs_goes_back() {
    let Some(shop) = Shop::open() else { return };
    shop.send("1 GET /, 1 GET /item/N, 1 GET /static/a.css, 1 GET /search, 1 POST /cart");
    shop.await_answers("item.* 200", 15);
    let said = shop.deploy("v2", "if (url.startsWith('/item/')) return", "", 3);
    println!("{} requests failed by hanging", shop.count(" (5..|none)$"));
    assert!(said.contains("GET /item/:id") && said.contains("requests that hang"), "{said}");
    assert_eq!(shop.running(), ["v1"; 2]);
}

#[test]
fn without_users_a_loop_a_refused_name_and_unserved_styles_reach_one_server() {
    let Some(shop) = Shop::open() else { return };
    for (version, change, words) in [
        (
            "loop",
            "return answer(301, { location: `https://${headers.host}${url}` })",
            "/ redirects in a loop",
        ),
        ("host", "return answer(400)", "/ answers 400, and answered 200 before"),
        ("bare", "style = '/assets/a.css'", "the style sheet /assets/a.css answers 404"),
    ] {
        shop.write(version, change, "");
        let said = shop.typed(&format!("baton deploy --version {version} --timeout 5m -o json"), 3);
        assert!(
            said.contains(words)
                && said.contains("web1 has a permit") != said.contains("web2 has a permit"),
            "{said}"
        );
        assert_eq!(shop.running(), ["v1"; 2]);
    }
}

#[test]
fn a_route_that_first_fails_after_the_rollout_is_a_problem_whose_fix_helps() {
    let Some(shop) = Shop::open() else { return };
    shop.send("1 GET /, 1 POST /pay");
    shop.await_answers("POST .* 200", 15);
    shop.send("1 GET /");
    assert!(
        shop.deploy("v2", POSTS_FAIL, "", 0).contains("usual routes not served yet: POST /pay.")
    );
    let pay =
        || shop.typed("curl -sko /dev/null -w '%{http_code}' -d a https://shop.example/pay", 0);
    assert_eq!(pay(), "500");
    within(60, "a problem", || shop.typed("baton status", 0).contains("POST /pay"));
    let status = shop.typed("baton status --check", 4);
    shop.typed(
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
    within(60, "all is well", || shop.typed("baton status", 0).contains("All is well"));
}

#[test]
fn without_an_old_server_one_returns_and_tells_a_bad_release_from_an_outage() {
    let Some(shop) = Shop::open() else { return };
    let on_both = |line| ["web1", "web2"].map(|server| shop.0[server].output(line));
    let change = "if (method == 'POST' && exists('/etc/down')) return answer(500)";
    shop.send("4 GET /, 1 POST /pay");
    shop.await_answers("POST .* 200", 15);
    // v1 does not need what is down, and v3 does.
    for (version, is_down, code) in [("v2", true, 3), ("v3", false, 0), ("v4", true, 0)] {
        on_both("rm -f /etc/down");
        let said = std::thread::scope(|threads| {
            let deployment = threads.spawn(|| shop.deploy(version, change, "", code));
            within(120, "no old server is left", || shop.running() == [version; 2]);
            on_both(if is_down { "touch /etc/down" } else { "true" });
            deployment.join().unwrap()
        });
        assert_eq!(said.contains("for a comparison"), is_down, "{said}");
    }
    assert_eq!(
        (shop.running(), shop.count("GET .* (5..|none)$")),
        (["v4"; 2].map(String::from), 0)
    );
}

#[test]
fn an_aborted_change_of_a_variable_is_a_problem_until_it_is_undone() {
    let Some(shop) = Shop::open() else { return };
    shop.deploy("v2", &format!("if (process.env.BAD) {POSTS_FAIL}"), "", 0);
    shop.send("3 GET /, 1 POST /cart");
    shop.await_answers("POST .* 200", 10);
    shop.typed("baton group set web --on-failure pause; echo 1 | baton env set BAD", 4);
    let status = shop.typed("baton rollout abort; baton status", 0);
    assert!(status.contains("env undo") && !status.contains("restart -g"), "{status}");
    assert!(shop.typed("baton rollback", 2).contains("env undo"));
    shop.typed("baton env undo", 0);
    shop.typed("curl -sfd x web1:8000/cart && curl -sfd x web2:8000/cart", 0);
}
