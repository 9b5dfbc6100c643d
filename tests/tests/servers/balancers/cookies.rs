//! The cookie that keeps users from going back to an old release, and that gives affinity.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use baton_tests::lab::{Lab, LabServer};
use baton_tests::users::{User, new_users, visit_at_during};

use super::nginx::deploy;
use crate::shop::wait_until;

/// Responds with its version and its host name. A CDN may store `/cached`.
const SERVICE: &str = r#"
service = "shop"
run.command = ["node", "-e", "const text = fs.readFileSync('VERSION') + ' ' + os.hostname(); http.createServer((request, response) => { if (request.url == '/cached') response.setHeader('Cache-Control', 'public, max-age=60'); response.end(text) }).listen(process.argv[1])", "${port}"]
ready.http = "http://127.0.0.1:${port}/"
"#;

#[test]
fn users_only_move_forward_and_keep_their_server_behind_nginx() {
    let site = "server { listen 80; add_header X-Own 'a b' always; location / { include /etc/nginx/baton/web.conf; } }";
    run(
        "rm /etc/nginx/sites-enabled/default && systemctl start nginx",
        &format!("echo \"{site}\" >/etc/nginx/sites-enabled/shop && systemctl reload nginx"),
    );
}

#[test]
fn users_only_move_forward_and_keep_their_server_behind_haproxy() {
    let frontend = r"\nfrontend http\n    bind :80\n    http-response set-header X-Own \x22a b\x22\n    default_backend web\n";
    run(
        "systemctl start haproxy",
        &format!(
            "/usr/bin/printf '{frontend}' >>/etc/haproxy/haproxy.cfg && systemctl reload haproxy"
        ),
    );
}

fn run(start_balancer: &str, add_site: &str) {
    let Some(lab) = Lab::start(["web1", "web2", "web3", "web4"]) else { return };
    let web1 = &lab["web1"];
    web1.output(start_balancer);
    lab.install_baton();
    lab.form_mesh();
    web1.output("baton group create web --servers web1,web2,web3 --port 8000 --balancer web1");
    web1.output(add_site);
    web1.put_file("/root/build/baton.toml", SERVICE);
    web1.output("baton group set web --min-healthy 1s");
    deploy(web1, "v1", "");
    let frontend = SocketAddr::from((web1.address, 80));
    check_affinity(web1, frontend);

    let mut users = new_users(40);
    web1.wait_for("! curl -si localhost | grep -i set-cookie");
    visit_at_during(&mut users, frontend, || drop(deploy(web1, "v2", "")));
    web1.wait_for("! curl -si localhost | grep -i set-cookie");
    web1.output("baton group set web --strategy canary --stages 25,100 --gates approval");
    visit_at_during(&mut users, frontend, || {
        web1.output("printf v3 >/root/build/VERSION");
        web1.shell("baton deploy /root/build -g web --version v3").assert_code(4);
    });
    let canary_users =
        visit_all(&mut users, frontend).iter().filter(|it| it.starts_with("v3")).count();
    // A quarter of 40 users, with a chance of one in 40,000 to lie outside.
    assert!((1..=22).contains(&canary_users), "{canary_users}");
    let (page, cached) =
        (web1.output("curl -si localhost"), web1.output("curl -si localhost/cached"));
    assert!(page.contains("baton-web=") && page.to_lowercase().contains("x-own: a b"), "{page}");
    assert!(!cached.contains("baton-web=") && !cached.contains("private"), "{cached}");
    visit_at_during(&mut users, frontend, || {
        web1.output("baton rollout promote -g web && baton rollout show -g web --wait");
    });
    visit_all(&mut users, frontend);
    for user in &users {
        let versions = Vec::from_iter(user.versions.iter().map(|it| &it[..2]));
        assert!(versions.is_sorted() && versions.last() == Some(&"v3"), "{user:?}");
    }
}

fn visit_all(users: &mut [User], frontend: SocketAddr) -> Vec<String> {
    users.iter_mut().map(|user| user.visit_at(frontend)).collect()
}

/// Adds the fourth server, and drains the second. Only the users of that one may move, and once.
fn check_affinity(web1: &LabServer, frontend: SocketAddr) {
    let wait_for_servers = |count: usize| {
        wait_until(90, "new users reach all servers", || {
            BTreeSet::from_iter(visit_all(&mut new_users(40), frontend)).len() == count
        });
    };
    web1.output("baton group set web --affinity");
    web1.wait_for("curl -si localhost | grep baton-web=web && ! pgrep -f 'is [s]hutting down'");
    wait_for_servers(3);
    let mut users = new_users(40);
    let first_servers = visit_all(&mut users, frontend);
    visit_at_during(&mut users, frontend, || {
        web1.output("baton group create web --servers web4");
        wait_for_servers(4);
    });
    assert!(users.iter().all(|user| user.versions.len() == 1), "{users:?}");
    visit_at_during(&mut users, frontend, || {
        web1.output("baton drain web2 && baton return web2");
        wait_for_servers(4);
    });
    for (user, first) in users.iter().zip(first_servers) {
        assert_eq!(user.versions.len(), 1 + usize::from(first == "v1 web2"), "{user:?}");
    }
    web1.output("baton group set web --affinity=false");
}
