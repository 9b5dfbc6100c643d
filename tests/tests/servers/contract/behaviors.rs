//! A table of HTTP behaviors. Each must give the same result with a direct connection and through
//! each kind of site.

use baton_tests::lab::{Lab, LabImage, LabServer};

use super::{CERTIFICATE, create_group, run_logged, start, statuses};

const RELEASE: &str = "service = 'shop'\nrun.command = ['node', 'service.js', '${port}']\nready.http = 'http://127.0.0.1:${port}/'\n";

/// Shell function that prints the first line of a response, and then aborts the request. The
/// service holds back the rest for a minute.
const FIRST_LINE_FUNCTION: &str =
    r#"first() { exec 3< <(exec $CURL -N "$@"); head -1 <&3; kill $! 2>/dev/null; }"#;

/// Name of each behavior, and a shell command that prints what the client sees. `c` is curl, and
/// `$U` is the URL of the site.
#[rustfmt::skip]
const BEHAVIORS: [(&str, &str); 36] = [
    ("a page", "c $U/a/page"),
    ("HEAD", "c -I -o /dev/null -w '%{http_code}' $U/a"),
    ("a form", "c -d a=1 $U/a"),
    ("PUT", "c -X PUT -d a=1 $U/a"),
    ("PATCH", "c -X PATCH -d a=1 $U/a"),
    ("DELETE with a body", "c -X DELETE -d a=1 $U/a"),
    ("OPTIONS", "c -X OPTIONS $U/a"),
    ("a method of WebDAV", "c -X PROPFIND $U/a"),
    ("an upload of 12 MB", "c -T /root/upload $U/a"),
    ("an upload of unknown length", "echo streamed | c -T - $U/a"),
    ("a request that waits for 100 Continue", "c -H 'Expect: 100-continue' -d a=1 $U/a"),
    ("40 kB of new cookies", "c -D - \"$U/?do=cookies\" | grep -ci '^set-cookie: c[0-9]=x\\{4000\\}'"),
    ("30 kB of cookies in a request", "c -H \"Cookie: a=$(printf %030000d 1)\" \"$U/?do=header&name=cookie\""),
    ("an address of 20 kB", "c \"$U/a?q=$(printf %020000d 1)\""),
    ("a header with an underscore", "c -H 'api_key: 1234' \"$U/?do=header&name=api_key\""),
    ("a password", "c -u ann:pw \"$U/?do=header&name=authorization\""),
    ("a range", "c -r 2-5 \"$U/?do=header&name=range\""),
    ("an encoded slash", "c $U/a%2Fb/c%40d"),
    ("DELETE of the front page", "c -X DELETE $U/"),
    ("a route that looks like a backup", "c $U/users/ann.old"),
    ("a bar in the path", "c \"$U/a|b\""),
    ("two slashes", "c $U/a//b"),
    ("a path that is not ASCII", "c $U/gr%C3%BC%C3%9Fe"),
    ("signs in a query", "c -g \"$U/a?b=%2F+c&d[]=1;e\""),
    ("the service's own 404", "c -w '%{http_code}' \"$U/?do=status&code=404\""),
    ("the service's own 404 for an image", "c -w '%{http_code}' \"$U/a.png?do=status&code=404\""),
    ("the service's own 502", "c -w '%{http_code}' \"$U/?do=status&code=502\""),
    ("a redirect", "c -o /dev/null -w '%{http_code} %header{location}' \"$U/?do=status&code=303\""),
    ("304", "c -o /dev/null -w '%{http_code} %header{etag}' \"$U/?do=status&code=304\""),
    ("an answer that the service has compressed", "c --compressed \"$U/?do=gzip\""),
    ("server-sent events", "first -H 'Accept: text/event-stream' \"$U/a?do=stream&type=text/event-stream\""),
    ("events that the end of the connection ends", "first -H 'Accept: text/event-stream' \"$U/a?do=stream&type=text/event-stream&unframed=1\""),
    ("a stream for fetch", "first -d a=1 \"$U/a?do=stream&type=application/x-ndjson\""),
    ("a page that comes in parts", "first --compressed \"$U/a?do=stream&type=text/html\""),
    ("a WebSocket", "first --http1.1 -D - -H 'Connection: Upgrade' -H 'Upgrade: websocket' $U/a | cut -d ' ' -f 2"),
    ("an upgrade to another protocol", "first --http1.1 -D - -H 'Connection: Upgrade' -H 'Upgrade: derp' $U/a | cut -d ' ' -f 2"),
];

/// Behaviors that PHP does not have, or that wait for its compression.
const NOT_FOR_PHP: [&str; 3] =
    ["a WebSocket", "an upgrade to another protocol", "a page that comes in parts"];

/// Route from a client to the service: curl's option for the HTTP version, and the base URL.
#[derive(Clone, Copy, Debug)]
struct ClientRoute(&'static str, &'static str);

impl ClientRoute {
    fn shell(self, client: &LabServer, line: &str) -> String {
        let Self(version, address) = self;
        let ended = client.shell(&format!(
            "CURL='curl -sm 50 {version}' U={address}; c() {{ $CURL \"$@\"; }}; {FIRST_LINE_FUNCTION}; {line}"
        ));
        ended.stdout.trim().to_owned()
    }

    /// Asserts that a slow client does not tie up a worker. The service has already sent all of a
    /// slow download, and has not yet seen a slow upload.
    fn assert_buffers_slow_clients(self, client: &LabServer, id: &str) {
        let Self(version, address) = self;
        // For HTTP/1 with TLS, nginx cannot both buffer and stream, so it decides by the file name.
        let path = if version == "--http2" { "export" } else { "export.zip" };
        let slowly = |unit: &str| {
            format!(
                "systemd-run -q --unit {unit}-{id} curl --cacert /srv/tls/chain.pem -sm 100 {version} --limit-rate 10k -o /dev/null"
            )
        };
        client
            .output(&format!("{} -T /root/upload '{address}/a?do=begun&id=up-{id}'", slowly("up")));
        client.output(&format!("{} '{address}/{path}?do=big&id={id}'", slowly("down")));
        let seen =
            |id: &str| format!("curl -s '{address}/?do=seen&id={id}' '{address}/?do=seen&id={id}'");
        client.wait_for(&format!("{} | grep 1", seen(id)));
        assert_eq!(client.output(&seen(&format!("up-{id}"))), "00", "{self:?}");
        client
            .output(&format!("systemctl is-active down-{id} && systemctl stop down-{id} up-{id}"));
    }
}

const DIRECT: ClientRoute = ClientRoute("--http1.1", "http://web1:8000");
const VIA_DOMAIN: [ClientRoute; 2] = [
    ClientRoute("--http1.1", "https://shop.example"),
    ClientRoute("--http2", "https://shop.example"),
];
const VIA_LOCAL_NGINX: ClientRoute = ClientRoute("--http1.1", "http://web1:81");
const VIA_PHP: [ClientRoute; 3] = [
    ClientRoute("--http1.1", "http://web1:8200"),
    ClientRoute("--http1.1", "https://php.shop.example"),
    ClientRoute("--http2", "https://php.shop.example"),
];

fn deploy_service(lab: &Lab, group: &str) {
    let web1 = &lab["web1"];
    web1.put_file("/root/shop/baton.toml", RELEASE);
    web1.put_file("/root/shop/service.js", include_str!("service.js"));
    run_logged(web1, &format!("baton deploy ./shop -g {group}"), 0);
}

fn create_domain(lab: &Lab) {
    create_group(
        lab,
        "web",
        &format!(
            "--servers web1,web2 --port 8000 --balancer lb1 --domain shop.example {CERTIFICATE}"
        ),
    );
    deploy_service(lab, "web");
}

#[test]
fn each_site_behaves_like_a_direct_connection() {
    let Some(lab) = start(LabImage::Applications, &["web1", "web2", "lb1"]) else { return };
    let (web1, client, lb1) = (&lab["web1"], &lab["web2"], &lab["lb1"]);
    create_domain(&lab);
    create_group(
        &lab,
        "inner",
        &format!("--servers web1 --port 8100 --front-port 81 --behind {}", lb1.address),
    );
    deploy_service(&lab, "inner");
    create_group(
        &lab,
        "php",
        &format!(
            "--kind php --servers web1 --port 8200 --balancer lb1 --domain php.shop.example {CERTIFICATE}"
        ),
    );
    web1.put_file(
        "/root/php/baton.toml",
        "service = 'php'\n[files]\n[ready]\nhttp = 'http://127.0.0.1:${port}/'",
    );
    web1.put_file("/root/php/index.php", include_str!("service.php"));
    run_logged(web1, "baton deploy ./php -g php", 0);
    client.output("head -c 12M /dev/urandom >upload");
    web1.output("for group in web php; do baton group set $group --intended open-port:any; done");
    for url in
        ["https://php.shop.example", "https://shop.example", "web1:81", "web1:8000", "web1:8200"]
    {
        client.wait_for(&format!("curl -sfm 5 {url}"));
    }
    let routes = || VIA_DOMAIN.into_iter().chain([VIA_LOCAL_NGINX]).chain(VIA_PHP);

    let mut faults = Vec::new();
    std::thread::scope(|scope| {
        let slow = |route: ClientRoute| {
            scope.spawn(move || route.shell(client, "c -m 120 \"$U/?do=slow&id=slow\""))
        };
        let late = [VIA_DOMAIN[1], VIA_LOCAL_NGINX, VIA_PHP[2]].map(slow);
        for (name, line) in BEHAVIORS {
            let direct = DIRECT.shell(client, line);
            assert!(
                !direct.is_empty() && !direct.starts_with('0') || direct.len() > 32,
                "{name}: {direct}"
            );
            for route in routes().filter(|route| {
                !NOT_FOR_PHP.contains(&name) || VIA_PHP.iter().all(|php| php.1 != route.1)
            }) {
                let seen = route.shell(client, line);
                faults.extend(
                    (seen != direct)
                        .then(|| format!("{name}, {route:?}: {seen:.200} in place of {direct}")),
                );
            }
        }
        routes().enumerate().for_each(|(number, route)| {
            route.assert_buffers_slow_clients(client, &format!("n{number}"))
        });
        assert_eq!(late.map(|response| response.join().unwrap()), ["late"; 3]);
    });
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    let runs = client.output("curl -s 'web[1-2]:8000/?do=seen&id=slow'");
    assert!(["01", "10"].contains(&runs.as_str()), "the slow request has run twice: {runs}");

    let forged = "c \"$U/?do=client\" -H 'X-Forwarded-For: 6.6.6.6' -H 'X_Forwarded_For: 6.6.6.6' -H 'X-Forwarded-Port: 66' -H 'Forwarded: for=6.6.6.6' -H 'X-Forwarded-Ssl: on'";
    let me = client.address;
    for route in VIA_DOMAIN.into_iter().chain([VIA_PHP[1], VIA_PHP[2]]) {
        assert_eq!(
            route.shell(client, &format!("{forged} -H 'X-Forwarded-Proto: http'")),
            format!("{me} https 443"),
            "{route:?}"
        );
    }
    let claims_https = format!("{forged} -H 'X-Forwarded-Proto: https'");
    assert_eq!(VIA_LOCAL_NGINX.shell(client, &claims_https), format!("{me} http 81"));
    assert_eq!(VIA_PHP[0].shell(client, &claims_https), format!("{me} http 8200"));
    assert_eq!(
        VIA_LOCAL_NGINX.shell(lb1, &format!("{claims_https} -H 'Host: shop.example'")),
        "6.6.6.6 https 443"
    );
    web1.put_file(
        "/etc/nginx/baton-site/php/own.conf",
        "rewrite ^/old$ /index.php?do=client last;",
    );
    web1.output("systemctl reload nginx");
    client.wait_for(&format!("curl -s https://php.shop.example/old | grep -x '{me} https 443'"));
    assert_eq!(statuses(client, "https://other.shop.example", "/"), "421");
    assert_eq!(statuses(client, "-H Host:other.example http://web1:", "81 8200"), "200 200");
}

/// Directives that admins add, and for which baton's site has defaults.
const CUSTOM_SNIPPET: &str = "proxy_read_timeout 2s; proxy_buffering off; gzip on; proxy_buffer_size 128k; proxy_buffers 4 256k; proxy_busy_buffers_size 256k;
    proxy_connect_timeout 9s; proxy_http_version 1.1;";

#[test]
fn crashing_request_is_not_retried_and_custom_snippets_override_defaults() {
    let Some(lab) = start(LabImage::Standard, &["web1", "web2", "lb1"]) else { return };
    let (web1, client, lb1) = (&lab["web1"], &lab["web2"], &lab["lb1"]);
    create_domain(&lab);
    web1.output("baton group set web --intended open-port:any");
    client.wait_for("curl -sf https://shop.example");

    // While the balancer's daemon is stopped, nginx keeps a server that refuses connections, and
    // baton cannot remove a default that an admin's snippet repeats.
    lb1.output("systemctl stop baton");
    web1.output("systemctl stop baton baton-web");
    let [page, form] = ["c $U/a", "c -d a=1 $U/a"]
        .map(|line| ClientRoute("", "http://web2:8000").shell(client, line));
    for route in VIA_DOMAIN {
        assert_eq!(
            route.shell(client, "c $U/a $U/a; c -d a=1 $U/a $U/a"),
            page.repeat(2) + &form.repeat(2)
        );
    }
    web1.output("systemctl start baton-web");
    client.wait_for("curl -sf web1:8000");
    let processes =
        || [web1, client].map(|server| server.output("systemctl show -P MainPID baton-web"));
    let before = processes();
    assert_eq!(statuses(client, "https://shop.example", "/?do=die"), "502");
    let survivors = || before.iter().zip(processes()).filter(|(old, new)| *old == new).count();
    baton_tests::mesh::wait("the end of a service", || (survivors() < 2).then_some(()));
    assert_eq!(survivors(), 1);
    for file in ["own.location", "own.conf"] {
        lb1.put_file(&format!("/etc/nginx/baton-domain/web/{file}"), CUSTOM_SNIPPET);
        assert!(!run_logged(lb1, "nginx -t", 0).contains("warn"));
    }

    web1.output("systemctl start baton");
    lb1.put_file(
        "/etc/nginx/baton-domain/web/own.location",
        "proxy_set_header X-Forwarded-Port 8443; if ($http_origin) { add_header X-Cors on; }",
    );
    lb1.output("systemctl start baton");
    client.wait_for("curl -s 'https://shop.example/?do=client' | grep 'https 8443$'");
    client.wait_for("curl -sf web1:8000 && curl -sf web2:8000 && baton status | grep ' 2/2 '");
    assert_eq!(statuses(client, "https://shop.example", "'/?do=slow'"), "504");
    let cors = "c -o /dev/null -H 'Origin: a' -w '%{http_code} %header{x-cors}' $U/a";
    assert_eq!(VIA_DOMAIN.map(|route| route.shell(client, cors)), ["200 on"; 2]);

    lb1.output("systemctl stop baton");
    web1.output("systemctl stop baton baton-web");
    assert_eq!(
        VIA_DOMAIN.map(|route| route.shell(client, cors)),
        ["200 on"; 2],
        "after a second attempt"
    );
    web1.output("systemctl start baton-web baton");
    client.wait_for("curl -sf web1:8000");
    lb1.output("systemctl start baton");

    // nginx accepts this directive only in the block where baton sets it, too. The daemon then
    // drops its own.
    let closed =
        "large_client_header_buffers 4 9k; error_page 403 /403; location /private { deny all; }";
    lb1.put_file("/etc/nginx/baton-domain/web/more.conf", closed);
    client.wait_for(
        "curl -s --http1.1 -o /dev/null -w '%{http_code}' https://shop.example/private | grep 403",
    );
    let rejected = VIA_DOMAIN[0].shell(client, "c $U/private");
    assert_eq!(rejected, DIRECT.shell(client, "c $U/403"), "the service has got the closed path");
    lb1.output("nginx -t");
}
