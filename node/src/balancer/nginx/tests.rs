//! Tests of the texts for nginx. The tests on booted servers give them to nginx itself.

use std::net::SocketAddr;
use std::path::PathBuf;

use baton_protocol::agent::listing::{Entry, List};
use baton_protocol::agent::requests::RequestCount;
use baton_protocol::fleet::canary::Weight;
use baton_protocol::fleet::group::Ports;
use baton_protocol::id::NodeId;
use proptest::prelude::*;

use super::files::{Files, Places, Servers, servers_in};
use super::layout::Layout;
use super::syntax::Texts;
use super::{log, syntax, takeover};

fn texts(site: &str) -> Texts {
    [
        (
            "/etc/nginx/nginx.conf",
            "pid /run/n.pid; # a { comment\nhttp { access_log /l/all; include sites/*; }",
        ),
        ("/etc/nginx/sites/shop", site),
        ("/etc/nginx/baton/web.conf", "proxy_pass http://x; access_log /l/baton;"),
        ("/etc/nginx/baton/web.servers", "hash $a; server 10.0.0.1:80;"),
    ]
    .map(|(path, text)| (PathBuf::from(path), text.to_owned()))
    .into()
}

fn layout(site: &str) -> Layout {
    Layout::of(&syntax::read(&texts(site)), &"web".parse().unwrap(), "/l/default")
}

fn logs(site: &str) -> Vec<String> {
    let logs = layout(&site.replace("BATON", "include baton/web.conf;")).logs.into_iter();
    logs.map(|(words, sites)| {
        format!("{} for {}", words.join(" "), Vec::from_iter(sites).join(" "))
    })
    .collect()
}

#[test]
fn each_site_keeps_the_log_that_it_would_inherit() {
    assert_eq!(logs(""), ["/l/all for "]);
    assert_eq!(
        logs("server { access_log '/l/a b' f; location ~ \"^/a{2}\" { BATON } }"),
        ["'/l/a b' f for "]
    );
    assert!(logs("server { access_log off; location / { BATON } }").is_empty());
    assert!(logs("server { location / { access_log /l/own; BATON } }").is_empty());
    let two = "server { server_name A b; access_log /l/a; location / { BATON } } server { server_name c; location / { BATON } }";
    assert_eq!(logs(two), ["/l/a for a", "/l/all for c"]);
}

#[test]
fn only_a_person_s_own_method_counts() {
    let of = |lines| {
        layout(&format!("upstream shop {{ include /etc/nginx/baton/web.servers; {lines} }}"))
    };
    assert_eq!((of("").upstream.as_deref(), of("").method), (Some("shop"), None));
    assert_eq!(of("least_conn;").method.as_deref(), Some("least_conn"));
    assert!(of("server sorry backup;").has_backup);
}

#[test]
fn an_upstream_keeps_all_but_the_servers_of_the_group() {
    let site = "upstream shop {\r\n  server web1:8000 weight=2 max_conns=9; # one\r\n  server \"10.0.0.1:8000\"; keepalive 4;\r\n  server web1:9000 backup;\r\n}";
    let ports = Ports { service: Some(8000), ..Ports::default() };
    let entry = Entry { node: NodeId([1; 32]), host: "10.0.0.1".to_owned(), ip: None, ports };
    let (texts, list) = (texts(site), List::from([("web1".parse().unwrap(), entry)]));
    let config = syntax::read(&texts);
    let upstream = config.all("http").flat_map(|it| it.all("upstream")).next().unwrap();
    let members = takeover::members(upstream, &list, &|host| host.parse().into_iter().collect());
    let change = takeover::of(&texts, upstream, &members, "/s".as_ref());
    assert_eq!(
        change.files[0].1,
        "upstream shop {\r\n    include /s;\r\n    keepalive_timeout 1s;\r\n   keepalive 4;\r\n  server web1:9000 backup;\r\n}"
    );
    assert_eq!((change.server_options, change.warnings.len()), (vec!["max_conns=9".to_owned()], 1));
}

#[test]
fn a_later_daemon_reads_the_servers_back() {
    let server = |name: &str, at: &str, weight: Option<u8>| {
        (name.parse().unwrap(), (at.parse().unwrap(), weight.map(Weight)))
    };
    let servers =
        Servers::from([server("web1", "10.0.0.1:80", Some(11)), server("web2", "[::1]:80", None)]);
    let (group, layout) = (&"web".parse().unwrap(), &Layout::default());
    let files = Files {
        group,
        upstream: "x",
        server_options: &[],
        has_cookie: true,
        layout,
        servers: &servers,
    }
    .all("");
    let (_, text) = files.iter().find(|(path, _)| *path == Places::of(group).servers).unwrap();
    assert_eq!(servers_in(text), servers);
}

#[test]
fn each_attempt_counts_for_its_server() {
    let counts = log::counts(
        "10.0.0.1:80, [::1]:80|502, 200\n10.0.0.1:80|-\n-|-\nbaton-web|502\n[::1]:80 : 10.0.0.1:80|404 : 200\n",
    );
    let of = |at: &str| counts[&at.parse::<SocketAddr>().unwrap()];
    assert_eq!(of("10.0.0.1:80"), RequestCount::new(1, 1));
    assert_eq!(of("[::1]:80"), RequestCount { served: 2, failed: 0, refused: 1 });
}

#[test]
fn a_log_is_counted_once_across_a_rotation_and_stays_small() {
    let dir = tempfile::tempdir().unwrap();
    let (path, line, mut log) = (dir.path().join("log"), "10.0.0.1:80|200\n", log::Log::default());
    let mut after = |text: String| {
        std::fs::write(&path, text).unwrap();
        log.read(&path).unwrap().into_values().sum::<RequestCount>().served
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
        let config = syntax::read(&texts);
        for directive in config.all("http").flat_map(|it| &it.block).filter(|it| it.file == texts[1].0) {
            prop_assert!(directive.words.iter().all(|word| site[directive.span.clone()].contains(word)));
        }
    }
}
