//! Tests of how baton analyzes and renders nginx configuration. The tests on booted servers check
//! it with a real nginx.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use baton_agent::server_list::{ServerList, ServerListEntry};
use baton_base::id::NodeId;
use baton_guard::request_counts::{Details, RequestCount};
use baton_traffic::balancer::config_warning::BalancerConfigWarning;
use baton_traffic::balancer::ports::Ports;
use baton_traffic::balancer::weight::Weight;
use proptest::prelude::*;

use super::files::{GroupFiles, GroupPaths, UpstreamServers, parse_servers};
use super::layout::GroupLayout;
use super::lint::ConfigLinter;
use super::syntax::ConfigFiles;
use super::{access_log, syntax, takeover};

fn texts(site: &str) -> ConfigFiles {
    let site = site
        .replace("BATON", "include baton/web.conf;")
        .replace("COUNT", "include /etc/nginx/baton/web.count;");
    [
        (
            "/etc/nginx/nginx.conf",
            "pid /run/n.pid; # a { comment\nhttp { access_log /var/log/nginx/all; include sites/*; }",
        ),
        ("/etc/nginx/sites/shop", &site),
        ("/etc/nginx/baton/web.conf", "proxy_pass http://x; proxy_connect_timeout 5s; access_log /l/baton;"),
        ("/etc/nginx/baton/web.count", "access_log /l/baton;"),
        ("/etc/nginx/snippet", "proxy_pass http://old;"),
        ("/etc/nginx/baton/web.servers", "hash $a; server 10.0.0.1:80;"),
    ]
    .map(|(path, text)| (PathBuf::from(path), text.to_owned()))
    .into()
}

fn paths() -> GroupPaths {
    GroupPaths::for_group(&"web".parse().unwrap())
}

fn layout(site: &str) -> GroupLayout {
    GroupLayout::from_config(&syntax::parse(&texts(site)), &paths(), "/l/default")
}

/// Returns web1 and web2, at 10.0.0.1:8000 and 10.0.0.2:8000.
fn list() -> ServerList {
    let ports = Ports { service: Some(8000), ..Ports::default() };
    let entry = |number| ServerListEntry {
        node: NodeId([number; 32]),
        host: format!("10.0.0.{number}"),
        ip: None,
        ports,
    };
    [1, 2].map(|number| (format!("web{number}").parse().unwrap(), entry(number))).into()
}

fn lookup(host: &str) -> Vec<IpAddr> {
    host.parse().into_iter().collect()
}

/// Returns the logs that the include repeats; `None` if it has no log at all.
fn logs(site: &str) -> Option<Vec<String>> {
    let logs = layout(&site.replace("LOGS", "/var/log/nginx")).logging.in_locations?.into_iter();
    let describe = |(log, sites): (super::log_placement::SiteLog, _)| {
        let name = log.path.replace("/var/log/nginx/", "");
        format!("{name} {} for {}", log.format.unwrap_or_default(), Vec::from_iter(sites).join(" "))
    };
    Some(logs.map(describe).collect())
}

#[test]
fn include_repeats_a_log_only_if_needed_and_without_custom_names() {
    assert_eq!(logs("server { location / { BATON } }"), None);
    assert_eq!(logs("server { access_log LOGS/a; COUNT location / { BATON } }"), None);
    let named = "log_format f escape=json '$status'; server { access_log LOGS/a f buffer=9k; location ~ \"^/a{2}\" { BATON } }";
    assert_eq!(logs(named).unwrap(), ["a escape=json '$status' for "]);
    assert!(logs("server { access_log off; location / { BATON } }").unwrap().is_empty());
    assert!(logs("server { location / { access_log /l/own; BATON } }").unwrap().is_empty());
    let two = "server { server_name A b; access_log LOGS/a; location / { BATON } } server { server_name c; location / { BATON } }";
    assert_eq!(logs(two).unwrap(), ["a  for a", "all  for c"]);
    assert_eq!(
        logs(
            "server { access_log LOGS/a; location / { BATON } location /b { access_log /dev/null; BATON } }"
        ),
        None
    );
    assert_eq!(logs(&two.replace("server_name c", "server_name $hostname")), None);
    for (before, log) in [
        ("log_format f $sub; server { server_name \"~(?'sub'.*)\"; }", "LOGS/a f"),
        ("", "/srv/shop/a"),
        ("map $status $loud { default 1; }", "LOGS/a combined if=$loud"),
        ("log_format f '${Tenant}x'; server { set $tenant 1; }", "LOGS/a f"),
        ("log_format f $sub; server { server_name ~(?<sub>.*); }", "LOGS/a f"),
    ] {
        assert_eq!(
            logs(&format!("{before} server {{ access_log {log}; location / {{ BATON }} }}")),
            None,
            "{before}"
        );
    }
}

/// Returns the warnings for a `server` block, without file names and line numbers.
fn warnings(site: &str) -> Vec<String> {
    let site = format!(
        "upstream x {{ include baton/web.servers; }} upstream old {{ server web2:8000; }}\nserver {{ {site} }}"
    );
    let (texts, places, list) = (texts(&site), &paths(), &list());
    let config = &syntax::parse(&texts);
    let layout = &GroupLayout::from_config(config, places, "/l/default");
    let review = ConfigLinter {
        config,
        paths: places,
        layout,
        list,
        lookup: &lookup,
        default_log: "/l/default",
        has_cookie: false,
    };
    let describe = |warning: BalancerConfigWarning| {
        format!("{:?}: {}", warning.impact, warning.fix).replace(" (/etc/nginx/sites/shop:2)", "")
    };
    review.warnings().into_iter().map(describe).collect()
}

#[test]
fn correct_site_gets_no_warning() {
    for site in [
        "proxy_set_header Host $http_host; error_page 502 /e; location / { BATON } location = /ico { access_log off; }",
        "location / { proxy_set_header X-Own 1; BATON } location /other { proxy_pass http://10.0.0.1:9000; }",
        "set $to http://x; location / { proxy_pass $to; }",
        "error_page 404 /e; location / { proxy_pass http://x$request_uri; } location /e { access_log off; }",
    ] {
        assert_eq!(warnings(site), [""; 0], "{site}");
    }
}

#[test]
fn each_warning_suggests_a_fix() {
    for (site, expected) in [
        ("", "Unused: write into a location"),
        (
            "location / { BATON limit_except GET { proxy_pass http://old; } }",
            "Around: where the header Host",
        ),
        (
            "location / { proxy_set_header Host $proxy_host; proxy_pass http://old; }",
            "Unused: where the header Host",
        ),
        (
            "set $to 10.0.0.1:8000; location / { proxy_set_header Host a; proxy_pass http://$to; }",
            "Unused: replace `set $to 10.0.0.1:8000;` by:  set $to x;",
        ),
        (
            "location / { proxy_set_header X-Tenant a; include snippet; } location /b { include snippet; }",
            "Unused: where the header Host",
        ),
        (
            "location / { BATON } location /a { proxy_pass http://old; proxy_set_header host a; }",
            "Around: replace `proxy_pass http://old;` by:  proxy_pass http://x;",
        ),
        ("location / { try_files $uri =404; BATON }", "Harm: remove `try_files $uri =404;`"),
        ("proxy_connect_timeout 60; location / { BATON }", "Overridden: if that matters"),
        (
            "location / { BATON COUNT }",
            "Harm: after `include /etc/nginx/baton/web.count;`, add:  access_log /var/log/nginx/all;",
        ),
        (
            "error_page 502 /e.html; location / { BATON } location ~* \\.HTML$ { access_log off; }",
            "Uncounted: replace `access_log off;`",
        ),
        (
            "location / { BATON } location /files/ { internal; access_log /l/f; }",
            "Uncounted: after `access_log /l/f;`",
        ),
    ] {
        let actual = warnings(site);
        assert!(actual.len() == 1 && actual[0].starts_with(expected), "{site}: {actual:?}");
    }
}

#[test]
fn only_a_custom_balancing_method_counts() {
    let parse = |lines| {
        layout(&format!("upstream shop {{ include /etc/nginx/baton/web.servers; {lines} }}"))
    };
    assert_eq!((parse("").upstream.as_deref(), parse("").method), (Some("shop"), None));
    assert_eq!(parse("least_conn;").method.as_deref(), Some("least_conn"));
    assert!(parse("server sorry backup;").rejects_cookie);
}

fn take_over(site: &str) -> takeover::UpstreamTakeover {
    let texts = texts(site);
    let config = syntax::parse(&texts);
    let upstream =
        config.children_named("http").flat_map(|it| it.children_named("upstream")).next().unwrap();
    takeover::plan(&texts, upstream, &takeover::members(upstream, &list(), &lookup), "/s".as_ref())
}

#[test]
fn hash_takeover_keeps_the_server_order_or_warns_that_users_move() {
    let change = take_over(
        "upstream a { ip_hash; server other; server web2:8000 weight=3; server web1:8000; }",
    );
    assert_eq!(change.files[0].1, "upstream a { ip_hash; server other; include /s;  }");
    assert_eq!(change.hash_weights, [("web2".parse().unwrap(), 3), ("web1".parse().unwrap(), 1)]);
    assert_eq!(change.warnings, [""; 0]);
    for lines in [
        "ip_hash; server web2:8000; server other; server web1:8000;",
        "hash $a consistent; server web1:8000;",
    ] {
        assert!(
            take_over(&format!("upstream a {{ {lines} }}")).warnings[0].contains("another server")
        );
    }
}

#[test]
fn takeover_replaces_only_the_servers_of_the_group() {
    let site = "upstream shop {\r\n  server web1:8000 weight=2 max_conns=9; # one\r\n  server \"10.0.0.1:8000\"; keepalive 4;\r\n  server web1:9000 backup;\r\n}";
    let change = take_over(site);
    assert_eq!(
        change.files[0].1,
        "upstream shop {\r\n    include /s;\r\n    keepalive_timeout 1s;\r\n   keepalive 4;\r\n  server web1:9000 backup;\r\n}"
    );
    assert_eq!((change.server_options, change.warnings.len()), (vec!["max_conns=9".to_owned()], 1));
}

#[test]
fn server_list_round_trips_through_its_file() {
    let server = |name: &str, at: &str, weight: Option<u8>| {
        (name.parse().unwrap(), (at.parse().unwrap(), weight.map(Weight)))
    };
    let servers = UpstreamServers::from([
        server("web1", "10.0.0.1:80", Some(11)),
        server("web1:2", "10.0.0.1:81", None),
        server("web2", "[::1]:80", None),
    ]);
    for method in [None, Some("ip_hash".to_owned())] {
        let (group, layout) =
            (&"web".parse().unwrap(), &GroupLayout { method, ..GroupLayout::default() });
        let files = GroupFiles {
            group,
            upstream: "x",
            server_options: &[],
            hash_weights: &[],
            binding: super::cookie::Binding::None,
            in_maintenance: false,
            layout,
            servers: &servers,
            site: None,
            health: super::HealthSource::default(),
            snippets: &Default::default(),
            file_sources: &Default::default(),
        };
        assert_eq!(parse_servers(&files.render_servers()), servers);
    }
}

#[test]
fn cookie_changes_no_header_of_a_site() {
    let repeated = |site: &str| {
        let site = format!("upstream x {{ include baton/web.servers; }} {site}");
        layout(&site).inherited_headers.map(|headers| String::from_iter(headers.into_values()))
    };
    for (site, expected) in [
        ("server { location / { BATON } }", Some("")),
        ("server { add_header A 'b c'; location / { BATON } }", Some("add_header A 'b c';\n")),
        ("server { add_header A b; location / { add_header C d; BATON } }", Some("")),
        ("server { add_header A b; location / { BATON } } server { location / { BATON } }", None),
        ("server { add_header_inherit merge; location / { BATON } }", None),
        (
            "server { include baton/web.cookie; location / { add_header A b; proxy_pass http://x; } }",
            None,
        ),
    ] {
        assert_eq!(repeated(site).as_deref(), expected, "{site}");
    }
}

#[test]
fn not_found_is_ignored_only_if_the_other_release_has_the_file() {
    let counted = |second: u16| {
        let line = format!(
            "10.0.0.1:80 : 10.0.0.2:80|404 : {second} |-|-|{second}|other-release-0-of-x|GET /a.css"
        );
        Vec::from_iter(
            access_log::count_lines(&line, "x")
                .into_iter()
                .map(|(at, ended)| (at.to_string(), ended.count.refused)),
        )
    };
    assert_eq!(counted(200), [("10.0.0.2:80".to_owned(), 0)]);
    assert_eq!(counted(404), [("10.0.0.1:80".to_owned(), 1)]);
}

#[test]
fn each_attempt_counts_for_its_server() {
    let counts = access_log::count_lines(
        "10.0.0.1:80, [::1]:80|502, 200\n10.0.0.1:80|-\n-|-\nbaton-web|502\n[::1]:80 : 10.0.0.1:80|404 : 200\n\
         10.0.0.1:80|- |-|3.0|499|x\n10.0.0.1:80|500 |0.1|0.1|500|other\n10.0.0.1:80 : [::1]:80|504 : 200 |- : 1|9 : 1|504|other\n",
        "x",
    );
    let parse = |at: &str| counts[&at.parse::<SocketAddr>().unwrap()].count;
    assert_eq!(
        parse("10.0.0.1:80"),
        RequestCount::new(1, 2) + Details { unanswered: 1, ..Details::default() }.into()
    );
    assert_eq!(parse("[::1]:80"), RequestCount { refused: 1, ..RequestCount::new(2, 0) });
}

#[test]
fn long_stream_is_not_slow_and_304_is_not_a_redirect() {
    let lines = [
        "101 |0.015|600.0|101|x|GET /chat",
        "304 |0.015|0.015|304|x|GET /",
        "302 |4.095|4.095;cookie;|302|x|GET /",
        "500 |0.1|0.1|500|x|POST /a|b",
        "- |-|0.2;;|499|x|GET /search",
        "- |-|30.0;;|499|x|GET /item/7",
    ];
    let mut counts = access_log::count_lines(
        &String::from_iter(lines.map(|it| format!("10.0.0.1:80|{it}\n"))),
        "x",
    );
    let access_log::FinishedRequests { count, routes, failures, .. } =
        counts.pop_first().unwrap().1;
    assert_eq!(failures, ["POST /a|b 500", "GET /item/7 without a response"]);
    assert_eq!(
        (count.details.slow, count.details.redirected, count.typical_milliseconds()),
        (1, 1, Some(101))
    );
    assert_eq!(
        Vec::from_iter(routes.keys().map(|(route, outcome)| format!("{route} {outcome:?}"))),
        [
            "GET / Served",
            "GET / CookieRedirect",
            "GET /chat Served",
            "GET /item/:id Hung",
            "POST /:id Error(500)"
        ]
    );
}

#[test]
fn a_log_is_counted_once_across_a_rotation_and_stays_small() {
    let dir = tempfile::tempdir().unwrap();
    let (path, line, mut log) =
        (dir.path().join("log"), "10.0.0.1:80|200\n", access_log::AccessLogReader::default());
    let mut after = |text: String| {
        std::fs::write(&path, text).unwrap();
        log.read(&path, "x").unwrap().into_values().map(|it| it.count.served).sum::<u64>()
    };
    assert_eq!(
        [
            after(line.repeat(2)),
            after(line.repeat(5) + "10."),
            after(line.repeat(6)),
            after(line.to_owned())
        ],
        [0, 3, 1, 1]
    );
    assert_eq!(after(line.repeat(100_001)), 100_000);
    assert_eq!(std::fs::metadata(&path).unwrap().len(), 0);
}

proptest! {
    #[test]
    fn each_directive_of_any_text_lies_in_its_span(site in r#"([a$é#;{}"'\\ \n]|include sites/\*;){0,40}"#) {
        let texts = texts(&site);
        let config = syntax::parse(&texts);
        for directive in config.children_named("http").flat_map(|it| &it.block).filter(|it| it.file == texts[1].0) {
            prop_assert!(directive.words.iter().all(|word| site[directive.span.clone()].contains(word)));
        }
    }
}
