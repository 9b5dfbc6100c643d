//! Good releases that change the pattern of requests or responses. The error guard must let each of
//! them pass.

use super::Shop;

const BASE_TRAFFIC: &str = "2 GET /, 2 GET /item/N, 1 POST /cart";

/// Deploys releases one after the other, and asserts that each succeeds. A tuple has the version,
/// extra traffic, code to insert, and extra lines for `baton.toml`.
fn assert_all_deploy(shop: &Shop, releases: &[(&str, &str, &str, &str)]) {
    for (version, more, change, toml) in releases {
        shop.set_traffic(&format!("{BASE_TRAFFIC}{more}"));
        shop.wait_for_responses(".", shop.count_responses(".") + 30);
        let output = shop.deploy(version, change, toml, 0);
        assert!(!output.contains("for a comparison"), "{output}");
        shop.run_on_laptop("baton status --check", 0);
    }
}

#[test]
fn moved_assets_and_required_proxy_headers_stop_no_release() {
    let Some(shop) = Shop::start() else { return };
    assert_all_deploy(
        &shop,
        &[
            ("cdn", "", "style = served = '//cdn.example/a.css'", ""),
            ("prefix", "", "style = served = '/assets/a.css'", ""),
            (
                "forwarded",
                "",
                "if (!headers['x-forwarded-for'] || !headers['x-real-ip']) return answer(500)",
                "",
            ),
        ],
    );
    shop.0["lb1"].put_file("/srv/static/a.css", "p {}");
    shop.0["lb1"]
        .put_file("/etc/nginx/baton-domain/web/static.conf", "location /static/ { root /srv; }");
    shop.0["lb1"].output("chmod -R a+rX /srv/static && systemctl reload nginx");
    assert_all_deploy(&shop, &[("static", "", "served = null", "")]);
}

#[test]
fn intended_redirects_and_rejections_stop_no_release() {
    let Some(shop) = Shop::start() else { return };
    let bots = ", 10 GET /item/N bot";
    assert_all_deploy(
        &shop,
        &[
            (
                "language",
                "",
                "if (!url.includes('.') && !url.startsWith('/en/')) return answer(302, { location: `/en${url}` })",
                "",
            ),
            ("limit", bots, "if (headers['user-agent'] == 'bot') return answer(429)", ""),
            (
                "block",
                bots,
                "if (headers['user-agent'] == 'bot') return answer(403)",
                "ready.intended = 403",
            ),
            (
                "cookie",
                "",
                "if (!headers.cookie) return answer(302, { location: url, 'set-cookie': 'seen=1' })",
                "",
            ),
            ("maintenance", "", "return answer(503)", "ready.intended = [503]"),
        ],
    );
}

#[test]
fn a_login_a_scanner_and_slow_requests_stop_no_release() {
    let Some(shop) = Shop::start() else { return };
    assert_all_deploy(
        &shop,
        &[
            (
                "login",
                "",
                "if (!url.includes('.') && url != '/login') return answer(302, { location: '/login' })",
                "",
            ),
            ("scanned", ", 10 GET /W.php bot", "", ""),
            (
                "export",
                ", 10 GET /, 1 GET /export",
                "if (url == '/export') return setTimeout(answer, 8000, 200)",
                "",
            ),
            (
                "polling",
                ", 1 GET /poll",
                "if (url == '/poll') return setTimeout(answer, 20000, 200)",
                "",
            ),
        ],
    );
}
