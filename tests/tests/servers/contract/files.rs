//! Static sites, and the serving rules (`root`, `closed`, `fallback`) that are part of each
//! release.

use baton_tests::lab::{LabImage, LabServer};

use super::{CERTIFICATE, create_group, run_logged, start, statuses};

const CREATE_FILES: &str = "mkdir -p site/{dist/{blog,docs,images,drafts},media} && cd site && echo top >index.html && echo key >deploy.key && cd dist && \
    echo home >index.html && echo list >blog.html && echo post >blog/first.html && echo docs >docs/index.html && echo draft >'drafts/a b.html' && \
    echo plan >plan.html && echo 'export {}' >worker.mjs && touch app.webmanifest images/a.avif && seq 2000 >app.js";

#[track_caller]
fn deploy(server: &LabServer, rules: &str, code: i32) -> String {
    server.put_file(
        "/root/site/baton.toml",
        format!(
            "service = 'site'\n[files]\n{rules}\n[ready]\nhttp = 'http://127.0.0.1:${{port}}/'\n"
        ),
    );
    run_logged(server, "baton deploy ./site", code)
}

#[test]
fn static_site_follows_its_release_rules_after_rollback_and_on_a_new_server() {
    let Some(lab) = start(LabImage::Standard, &["web1", "web2", "lb1"]) else { return };
    let (web1, lb1) = (&lab["web1"], &lab["lb1"]);
    let get = |arguments: &str| lb1.output(&format!("cd /tmp; curl -sL {arguments}"));
    create_group(
        &lab,
        "web",
        &format!(
            "--kind static --servers web1 --port 8000 --persist media --balancer lb1 --domain shop.example {CERTIFICATE}"
        ),
    );
    web1.output(CREATE_FILES);
    assert!(deploy(web1, "", 0).contains("does not serve these private files: deploy.key"));
    assert_eq!(statuses(lb1, "web1:8000", "/deploy.key"), "403");
    assert_eq!(get("web1:8000/"), "top");

    assert!(
        deploy(web1, "root = 'dist'\nclosed = ['drafts']", 2).contains("Write \"dist/drafts\"")
    );
    assert!(!deploy(web1, "root = 'dist'", 0).contains("private files"));
    lb1.wait_for("curl -sf https://shop.example | grep home");
    for site in
        ["http://web1:8000", "--http1.1 https://shop.example", "--http2 https://shop.example"]
    {
        let pages = ["blog", "blog/", "blog/first", "docs", "docs/"]
            .map(|path| get(&format!("{site}/{path}")));
        assert_eq!(pages, ["list", "list", "post", "docs", "docs"], "{site}");
        assert_eq!(statuses(lb1, site, "/missing /images/ /deploy.key /.env"), "404 404 404 403");
        let header = |name: &str, path: &str| {
            get(&format!("--compressed -o /dev/null -w '%header{{{name}}}' {site}/{path}"))
        };
        let types = ["worker.mjs", "app.webmanifest", "images/a.avif", "blog"]
            .map(|path| header("content-type", path));
        assert_eq!(
            types,
            ["text/javascript", "application/manifest+json", "image/avif", "text/html"]
        );
        assert_eq!(header("content-encoding", "app.js"), "gzip");
        assert_eq!(
            ["", "blog", "app.js"].map(|path| header("cache-control", path)),
            ["no-cache", "no-cache", ""]
        );
        assert_eq!(get(&format!("-r 0-0 {site}/app.js")), "1");
    }

    web1.output("ln -s dist site/link && echo upload >site/media/a.html");
    web1.output("baton group set web --intended hidden-files:media");
    for (rules, expected) in [
        ("root = 'link'", "is a link"),
        ("root = 'media'", "persist keeps media"),
        ("fallback = 'a.html'", "not in the release"),
    ] {
        assert!(deploy(web1, rules, 2).contains(expected), "{rules}");
    }
    let paths = "/drafts/a%20b /Drafts/a%20b.html /blog/../drafts/a%20b /plan /plan.html /blog /users/ann.lee /images /missing.js";
    deploy(
        web1,
        "root = 'dist'\nclosed = ['dist/drafts', '**/plan.html']\nfallback = 'index.html'",
        0,
    );
    assert_eq!(
        statuses(lb1, "--path-as-is web1:8000", paths),
        "403 403 403 403 403 200 200 200 404"
    );
    assert_eq!(get("web1:8000/users/7?tab=1"), "home");

    run_logged(
        web1,
        "baton rollback && baton group create web --servers web2 --separate-files --yes",
        0,
    );
    for server in ["web1", "web2"] {
        assert_eq!(
            statuses(lb1, &format!("--path-as-is {server}:8000"), paths),
            "403 403 403 403 403 200 404 404 404"
        );
    }
    let own = "gzip off; expires 1h; index index.htm; location / { try_files $uri /blog.html; } location = /a { return 204; }";
    web1.put_file("/etc/nginx/baton-site/web/own.conf", own);
    assert!(!run_logged(web1, "nginx -t && systemctl reload nginx", 0).contains("warn"));
    lb1.wait_for("curl -s web1:8000/missing | grep list");
    assert_eq!(statuses(lb1, "web1:8000", "/a /plan.html"), "204 403");

    web1.output("echo new >site/dist/index.html");
    deploy(web1, "root = 'dist'", 0);
    assert_eq!(statuses(lb1, "web2:8000", "/plan"), "200");
}

#[test]
fn page_loading_during_a_switch_gets_its_old_script_unless_that_is_closed() {
    let Some(lab) = start(LabImage::Standard, &["web1", "lb1"]) else { return };
    let web1 = &lab["web1"];
    create_group(&lab, "web", "--kind static --servers web1 --port 8000");
    // Returns the HTTP status of the old script at the moment when the new page first appears.
    let switch = |[old, new]: [u8; 2], rules: &str| {
        web1.output(&format!(
            "rm -rf site && mkdir site && echo page {new} >site/index.html && touch site/{new}.js"
        ));
        let user = format!(
            "until curl -s web1:8000 | grep -qx \"page {new}\"; do sleep 0.1; done; curl -so /dev/null -w %{{http_code}} web1:8000/{old}.js"
        );
        std::thread::scope(|scope| {
            let user = scope.spawn(|| web1.output(&format!("timeout 120 sh -c '{user}'")));
            deploy(web1, rules, 0);
            user.join().unwrap()
        })
    };
    assert_eq!(switch([0, 1], ""), "404");
    assert_eq!(switch([1, 2], ""), "200");
    web1.wait_for("curl -s web1:8000/1.js | grep 404");
    switch([2, 3], "closed = ['3.js']");
    assert_eq!(switch([3, 4], ""), "404");
}
