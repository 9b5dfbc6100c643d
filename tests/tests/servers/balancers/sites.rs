//! Common kinds of nginx sites. The tests apply the edits that baton suggests, and check the result
//! against a real nginx.

use std::collections::BTreeMap;

use baton_tests::lab::LabServer;
use baton_tests::mesh::wait;
use serde_json::Value;

use super::nginx::{deploy, start_mesh};

const ECHO: &str = r#"
service = "echo"
run.command = ["node", "server.js", "${port}"]
ready.http = "http://127.0.0.1:${port}/"
"#;

/// Service that echoes the path and the headers of a request, or fails in the way that the path
/// names.
const ECHO_SERVER: &str = r#"
require("http").createServer((request, response) => {
  if (request.url.includes("break")) return request.socket.destroy();
  const raw = request.rawHeaders, headers = raw.flatMap((it, at) => at % 2 ? [] : [`${it.toLowerCase()}: ${raw[at + 1]}`]);
  const status = request.url.includes("fail") ? 500 : 200;
  response.writeHead(status, { Location: `http://${request.headers.host}/next` }).end([`path: ${request.url}`, ...headers].join("\n"));
}).listen(process.argv[2], "127.0.0.1");
"#;

/// Directives for the `http` block.
const HTTP_BLOCK: &str = r#"
upstream app { server 127.0.0.1:8000 fail_timeout=0; }
upstream legacy { server localhost:8000 max_fails=0; }
log_format short '$status $request';
log_format tenant escape=json '{"tenant": "$tenant", "request": "$request"}';
map $status $worth_logging { default 1; 304 0; }
map $host $tenant { default main; }
map $http_upgrade $upgrading { default upgrade; '' close; }
"#;

/// Sites modeled on the sample configurations of the projects that they are named after. Each gets
/// its requests below `/a/`. `LOG` is replaced with the site's own log file.
const SITES: [(&str, &str); 16] = [
    ("bare", "location / { proxy_pass http://127.0.0.1:8000; }"),
    ("debian", "location / { include proxy_params; proxy_pass http://127.0.0.1:8000; }"),
    (
        "gunicorn",
        "location / { try_files $uri @app; }
         location @app { proxy_set_header Host $http_host; proxy_redirect off; proxy_pass http://app; }
         error_page 500 502 503 504 /sorry.html; location = /sorry.html { root /var/www/html; }",
    ),
    (
        "netbox",
        "client_max_body_size 25m; location /static/ { alias /var/www/html/; }
         location / { proxy_pass http://127.0.0.1:8000; proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Forwarded-Proto $scheme; }",
    ),
    (
        "mastodon",
        "error_page 404 500 501 502 503 504 /sorry.html; location / { try_files $uri @proxy; }
         location @proxy { proxy_set_header Host $host; proxy_set_header Proxy ''; proxy_http_version 1.1; proxy_buffering on;
           proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $upgrading; proxy_pass http://app; }",
    ),
    (
        "gitea",
        "location ~ ^/(a|v2)($|/) { rewrite ^ $request_uri; rewrite ^/(a($|/))?(.*) /$3 break;
           proxy_pass http://127.0.0.1:8000$uri; proxy_set_header Host $host; }",
    ),
    (
        "discourse",
        "access_log LOG short buffer=8k flush=100ms; location = /favicon.ico { access_log off; return 204; }
         location / { try_files $uri @app; } location @app { proxy_set_header Host $http_host; proxy_pass http://app; }",
    ),
    ("prefix", "location /a/ { proxy_pass http://127.0.0.1:8000/; }"),
    (
        "grafana",
        "proxy_set_header X-Webauth-User ''; location / { proxy_pass http://127.0.0.1:8000; }",
    ),
    (
        "terminator",
        "proxy_set_header Host $host; proxy_set_header X-Forwarded-Proto https; location / { proxy_pass http://app; }",
    ),
    (
        "gitlab",
        "access_log LOG short if=$worth_logging; proxy_intercept_errors on; error_page 500 /sorry.html; error_page 502 /sorry.html;
         location ~ ^/(sorry|404)\\.html$ { root /var/www/html; internal; } location / { proxy_pass http://app; }",
    ),
    (
        "jenkins",
        "access_log LOG; location / { sendfile off; proxy_request_buffering off; proxy_pass http://legacy; }",
    ),
    (
        "unicorn",
        "location / { proxy_set_header X-Tenant $tenant; if (!-f $request_filename) { proxy_pass http://127.0.0.1:8000; } }",
    ),
    ("quiet", "access_log off; location / { proxy_pass http://app; }"),
    (
        "tenants",
        "error_page 502 @sorry; location @sorry { access_log LOG tenant; return 503; }
         location / { access_log LOG tenant; proxy_pass http://app; }",
    ),
    ("variable", "set $backend app; location / { proxy_pass http://$backend$request_uri; }"),
];

/// Headers that the include for a whole location sets, according to the guide.
const ADDED_HEADERS: [&str; 6] =
    ["host", "x-forwarded-host", "x-forwarded-proto", "x-forwarded-for", "x-real-ip", "connection"];

const APPLY: &str = "baton lb nginx -g web --upstream app --apply -o json";

fn site_path(site: &str) -> String {
    format!("/etc/nginx/sites-enabled/{site}")
}

fn write_sites(server: &LabServer, change: impl Fn(&str) -> String) {
    for (number, (name, lines)) in SITES.iter().enumerate() {
        // Those after gitlab log outside of nginx's directory.
        let log =
            format!("{}/{name}.log", if number > 10 { "/srv/logs" } else { "/var/log/nginx" });
        let lines = change(lines).replace("LOG", &log).replace("; ", ";\n");
        let site = format!(
            "server {{\nlisten {};\nserver_name {name};\nroot /var/www/html;\n{lines}\n}}\n",
            8100 + number
        );
        server.put_file(&site_path(name), site);
    }
}

/// Sends a request to each site. Returns the path and headers that the service has received, and
/// the redirect that the client has received.
fn probe_sites(server: &LabServer) -> BTreeMap<&'static str, Vec<String>> {
    let probe = |(number, (name, _)): (usize, &(&'static str, _))| {
        let request = format!(
            "curl -sf -H 'X-Webauth-User: admin' -w '\\nlocation: %header{{location}}' '127.0.0.1:{}/a/b%20c?marked'",
            8100 + number
        );
        let mut lines = Vec::from_iter(server.output(&request).lines().map(str::to_owned));
        lines.sort();
        (*name, lines)
    };
    SITES.iter().enumerate().map(probe).collect()
}

/// Applies one suggested edit, such as "after `listen 80;` (/a/file:3), add: gzip on;". Line
/// numbers do not change.
fn apply_edit(server: &LabServer, edit: &str) {
    let (verb, rest) = edit.split_once(" `").unwrap();
    let (old, rest) = rest.split_once("` (").unwrap();
    let (location, rest) = rest.split_once(')').unwrap();
    let (file, number) = location.rsplit_once(':').unwrap();
    let given = rest.split_once(":  ").map_or("", |(_, it)| it);
    let new = if verb.ends_with("after") { format!("{old} {given}") } else { given.to_owned() };
    let mut lines =
        Vec::from_iter(server.output(&format!("cat {file}")).lines().map(str::to_owned));
    let line = &mut lines[number.parse::<usize>().unwrap() - 1];
    assert!(line.contains(old), "{edit}\n{line}");
    *line = line.replacen(old, &new, 1);
    server.put_file(file, lines.join("\n") + "\n");
}

/// Applies the edits that `--apply` suggests until it suggests none. Returns all of its warnings.
fn apply_suggested_edits(server: &LabServer) -> String {
    let mut output = String::new();
    for _ in 0..4 {
        server.output("nginx -t && systemctl reload nginx");
        let applied: Value = serde_json::from_str(&server.output(APPLY)).unwrap();
        let warnings = Vec::from_iter(
            applied["warnings"].as_array().unwrap().iter().filter_map(Value::as_str),
        );
        if warnings.is_empty() {
            server.wait_for("! pgrep -f 'nginx: worker process is [s]hutting' && ! baton doctor | grep /etc/nginx");
            return output;
        }
        let mut edits = Vec::from_iter(warnings.iter().flat_map(|it| it.split("\n    ").skip(1)));
        edits.sort_unstable();
        edits.dedup();
        edits.iter().for_each(|edit| apply_edit(server, edit));
        output += &warnings.join("\n");
    }
    panic!("the advice has no end: {output}");
}

/// Lets two requests of each site fail, and asserts that baton counts as many as the client.
fn assert_failures_are_counted(server: &LabServer, version: &str) {
    let counted = || {
        let group: Value =
            serde_json::from_str(&server.output("baton group show web -o json")).unwrap();
        let own = group["traffic"].as_array()?.iter().find(|it| it["version"] == version)?;
        own["requests"]["failed"].as_u64()
    };
    let before = wait("baton counts", counted);
    let ports = format!("[8100-{}]", 8099 + SITES.len());
    let requests = format!(
        "curl -s -d x -w '\\n%{{http_code}}\\n' '127.0.0.1:{ports}/a/{{fail,break,well}}?marked'"
    );
    let failed =
        server.output(&requests).lines().filter(|it| it.len() == 3 && it.starts_with('5')).count()
            as u64;
    assert_eq!((before, failed), (0, 2 * SITES.len() as u64));
    let after = wait("all failures are counted", || counted().filter(|it| *it >= failed));
    assert_eq!(after, failed);
}

#[test]
fn common_sites_keep_paths_headers_and_logs_and_their_failures_are_counted() {
    let Some(lab) = start_mesh(&["web1"], "") else { return };
    let web = &lab["web1"];
    web.put_file("/root/build/baton.toml", ECHO);
    web.put_file("/root/build/server.js", ECHO_SERVER);
    deploy(web, "v1", "");
    web.output("baton group set web --error-guard off --allow-downtime && mkdir /srv/logs && echo sorry >/var/www/html/sorry.html");
    web.put_file("/etc/nginx/conf.d/shared.conf", HTTP_BLOCK);
    write_sites(web, str::to_owned);
    web.output("systemctl start nginx");
    let before = probe_sites(web);

    let output = apply_suggested_edits(web);
    assert!(
        output.contains("`error_page 502 @sorry;` (/etc/nginx/sites-enabled/tenants:5) leads"),
        "{output}"
    );
    assert!(
        output.contains(
            "`proxy_pass http://legacy;` (/etc/nginx/sites-enabled/jenkins:8) goes around"
        ),
        "{output}"
    );
    assert_eq!(probe_sites(web), before);
    assert_failures_are_counted(web, "v1");
    let logged = "cd /var/log/nginx && grep -c marked access.log discourse.log gitlab.log /srv/logs/* | xargs";
    // Each site has had five requests. Eleven use the common log, and one has none.
    let all = "access.log:55 discourse.log:5 gitlab.log:5 /srv/logs/jenkins.log:5 /srv/logs/tenants.log:5";
    web.wait_for("test $(grep -c marked /var/log/nginx/discourse.log) -ge 5");
    assert_eq!(web.output(logged), all);

    // The admin replaces `proxy_pass` with the include for a whole location.
    write_sites(web, |lines| {
        let usual = ["proxy_pass http://app;", "proxy_pass http://127.0.0.1:8000;"];
        let fits = !lines.contains("proxy_http_version") && !lines.contains("if (");
        usual.iter().filter(|_| fits).fold(lines.to_owned(), |lines, old| {
            lines.replace(old, "include /etc/nginx/baton/web.conf;")
        })
    });
    web.output("systemctl reload nginx");
    web.wait_for(
        "baton doctor | grep 'doubles `proxy_set_header Host .*(/etc/nginx/proxy_params:[0-9]'",
    );
    let output = apply_suggested_edits(web);
    assert!(output.contains("cancels `proxy_set_header X-Webauth-User '';`"), "{output}");
    for ((name, before), after) in before.iter().zip(probe_sites(web).into_values()) {
        let is_not_from_include = |line: &&String| {
            ADDED_HEADERS
                .iter()
                .chain(&["location"])
                .all(|added| !line.starts_with(&format!("{added}:")))
        };
        assert!(
            after.iter().filter(is_not_from_include).eq(before.iter().filter(is_not_from_include)),
            "{name}: {after:?}"
        );
        assert!(
            after.is_sorted_by(|a, b| a.split(':').next() != b.split(':').next()),
            "{name}: {after:?}"
        );
        let forwarded = before.iter().filter(|it| it.starts_with("x-forwarded"));
        assert!(forwarded.into_iter().all(|it| after.contains(it)), "{name}: {after:?}");
    }
    deploy(web, "v2", "");
    assert_failures_are_counted(web, "v2");
}

#[test]
fn nginx_starts_after_a_log_format_rename_and_hidden_errors_are_reported() {
    let Some(lab) = start_mesh(&["web1"], "second_port = 8001\n") else { return };
    let (web, site) = (&lab["web1"], &site_path("default"));
    web.put_file("/root/build/baton.toml", ECHO);
    web.put_file("/root/build/server.js", ECHO_SERVER);
    deploy(web, "v1", "");
    web.output("systemctl start nginx && baton lb nginx -g web --apply");
    web.put_file(
        site,
        "log_format short '$status $request';\nserver {\nlisten 80;\naccess_log /var/log/nginx/shop.log short buffer=4k;\n\
         error_page 502 /sorry.html;\nlocation = /sorry.html { return 503; }\nlocation / { include /etc/nginx/baton/web.conf; }\n}\n",
    );
    web.put_file(&site_path("other"), "server { listen 80; server_name other; location / { include /etc/nginx/baton/web.conf; } }");
    web.output("systemctl reload nginx");
    let line = format!("`error_page 502 /sorry.html;` ({site}:5)");
    web.wait_for(&format!("baton status | grep -F '{line}'"));
    let output = deploy(web, "v2", "");
    assert!(output.contains(&format!("errors not judged: on web1, {line}")), "{output}");

    web.output(&format!("systemctl stop baton && sed -i 's/short/brief/; s/4k/8k/' {site} && systemctl restart nginx"));
    web.output("curl -sf localhost/marked && systemctl stop nginx");
    assert_eq!(web.output("grep marked /var/log/nginx/shop.log"), "200 GET /marked HTTP/1.1");

    // baton 0.4 writes such a line, which may still be there after an upgrade.
    web.output("echo 'access_log /var/log/nginx/shop.log short;' >>/etc/nginx/baton/web.conf && rm /etc/nginx/baton/web.servers");
    web.output("! nginx -t && systemctl start baton");
    web.wait_for("nginx -t && systemctl start nginx");
    web.wait_for("curl -sf localhost");

    web.output(&format!("sed -i '1i map_hash_bucket_size 128;' {site}"));
    let rejected = web.shell("baton lb nginx -g web --apply").assert_code(2).stderr;
    assert!(rejected.contains("above the include of conf.d"), "{rejected}");
}
