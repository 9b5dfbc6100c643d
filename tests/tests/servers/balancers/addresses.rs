//! Addresses and weights that balancers get for the servers.

use baton_tests::lab::{Lab, LabServer};

use super::nginx::{deploy, start_mesh};

/// Service that responds with its version and its host name.
const SERVICE: &str = r#"
service = "shop"
run.command = ["node", "-e", "require('http').createServer((_, it) => it.end(fs.readFileSync('VERSION') + ' ' + os.hostname() + '\\n')).listen(process.argv[1])", "${port}"]
ready.http = "http://127.0.0.1:${port}/"
"#;

const SITE: &str = "/etc/nginx/sites-enabled/default";

/// Sends 60 requests with `header`, in which `$n` is a different number each time. Returns the
/// response bodies.
fn responses(server: &LabServer, header: &str) -> Vec<String> {
    let all = server.output(&format!(
        "for n in $(seq 10 69); do curl -sf -H \"{header}\" localhost || exit; done"
    ));
    all.lines().map(str::to_owned).collect()
}

#[test]
fn two_balancers_use_reachable_addresses_and_pick_the_same_canary_users() {
    let Some(lab) = Lab::start(["web1", "web2"]) else { return };
    let (web1, web2) = (&lab["web1"], &lab["web2"]);
    // A second address on the lab's own link stands for the public one. Only the daemon's port is
    // open there.
    for (server, public) in [(web1, "203.0.113.1"), (web2, "203.0.113.2")] {
        server.output(&format!(
            "ip address add {public}/24 dev eth0 && nft add table inet f && nft 'add chain inet f i {{ type filter hook input priority 0; }}' && \
             nft add rule inet f i iif eth0 ip daddr {public} tcp dport '{{ 7401, 8000 }}' drop && systemctl start nginx"
        ));
    }
    lab.install_baton();
    for (number, server) in lab.servers().iter().enumerate() {
        let addresses =
            format!("advertise = ['203.0.113.{}:7400', '{}:7400']\n", number + 1, server.address);
        server.put_file("/etc/baton/node.toml", addresses);
    }
    lab.form_mesh();
    web1.output("baton group create web --servers web1,web2 --port 8000 --balancer web1,web2");
    assert!(
        web2.output("baton lb haproxy -g web")
            .contains(&format!("server web1 {}:8000", web1.address))
    );
    for server in lab.servers() {
        server.put_file(SITE, "server { listen 80; include /etc/nginx/baton/web.cookie; location / { proxy_pass http://baton-web; } }");
        server.output("systemctl reload nginx");
    }
    web1.put_file("/root/build/baton.toml", SERVICE);
    web1.output("baton group set web --min-healthy 1s");
    deploy(web1, "v1", "");
    web1.output("baton group set web --strategy canary --stages 25,100 --gates approval");
    deploy(web1, "v2", "--no-wait");
    for server in lab.servers() {
        server.wait_for("curl -s 'localhost/?[1-30]' | grep -q v2 && curl -si localhost | grep -qi 'cookie: baton-web='");
        server.wait_for(
            "! grep down /etc/nginx/baton/web.servers && ! pgrep -f 'is [s]hutting down'",
        );
    }
    let cookie = "Cookie: baton-web=AAAAAAAAAAAAAAAAAA${n}AA==";
    let users = responses(web1, cookie);
    assert!(
        ["v1", "v2"].iter().all(|version| users.iter().any(|it| it.starts_with(version))),
        "{users:?}"
    );
    assert_eq!(responses(web2, cookie), users);
}

#[test]
fn ip_hash_keeps_users_on_their_server_through_takeover_and_drain() {
    let Some(lab) = start_mesh(&["web1", "web2", "web3"], "second_port = 8001\n") else { return };
    let web1 = &lab["web1"];
    web1.put_file("/root/build/baton.toml", SERVICE);
    deploy(web1, "v1", "");
    web1.put_file(
        SITE,
        "upstream shop { ip_hash; server web3:8000 weight=2; server web1:8000; server web2:8000; }
         server { listen 80; set_real_ip_from 127.0.0.1; set_real_ip_from ::1; location / { proxy_pass http://shop; } }",
    );
    web1.output("systemctl start nginx");
    let servers = || {
        Vec::from_iter(
            responses(web1, "X-Real-IP: 198.18.$n.1").into_iter().map(|it| it[3..].to_owned()),
        )
    };
    let before = servers();
    assert!(
        ["web1", "web2", "web3"].iter().all(|it| before.contains(&(*it).to_owned())),
        "{before:?}"
    );

    web1.output("baton lb nginx -g web --apply");
    assert_eq!(servers(), before);
    deploy(web1, "v2", "");
    assert_eq!(servers(), before);
    lab["web3"].power_off();
    web1.wait_for("grep 'down.*web3$' /etc/nginx/baton/web.servers && ! grep ' weight=.*web3' /etc/nginx/baton/web.servers && sleep 1");
    let stayed = servers().into_iter().zip(&before).filter(|(_, was)| *was != "web3");
    assert!(stayed.into_iter().all(|(now, was)| now == *was));
}
