//! Good releases, each of which changes what requests look like.

use super::Shop;

const PEOPLE: &str = "2 GET /, 2 GET /item/N, 1 POST /cart";

/// Deploys releases in turn: each with its name, its further requests, its lines of code, and its lines of `baton.toml`.
fn all_are_done(shop: &Shop, releases: &[(&str, &str, &str, &str)]) {
    for (version, more, change, toml) in releases {
        shop.send(&format!("{PEOPLE}{more}"));
        shop.await_answers(".", shop.count(".") + 30);
        let said = shop.deploy(version, change, toml, 0);
        assert!(!said.contains("for a comparison"), "{said}");
        shop.typed("baton status --check", 0);
    }
}

#[test]
fn files_that_move_and_headers_that_nginx_sends_stop_no_release() {
    let Some(shop) = Shop::open() else { return };
    all_are_done(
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
    all_are_done(&shop, &[("static", "", "served = null", "")]);
}

#[test]
fn redirects_and_refusals_that_are_meant_stop_no_release() {
    let Some(shop) = Shop::open() else { return };
    let bots = ", 10 GET /item/N bot";
    all_are_done(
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
    let Some(shop) = Shop::open() else { return };
    all_are_done(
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
