//! Domains on a single balancer: the nginx site, DNS records that are added later, a certificate
//! authority that is down, and a custom certificate.

use baton_tests::guide::{GuideStep, all_steps, command};
use baton_tests::lab::laptop::LAPTOP;

use super::{
    DOMAINS_GUIDE, NINETY_DAYS, assert_contains_all, certificate_serial, deploy, run_guide_command,
    run_on_laptop, start, wait_for,
};

const CREATE: &str = "baton group create web --servers web1,web2 --port 8000 --balancer lb1";

const WEBSOCKET: &str = r#"NODE_EXTRA_CA_CERTS=/srv/pebble/root.pem timeout 20 node -e '
const socket = new (require("/usr/share/nodejs/ws"))("wss://shop.example/");
socket.on("open", () => socket.send("hi")).on("message", it => { console.log(`${it}`); process.exit() })'"#;

#[test]
fn site_gets_its_certificate_once_dns_points_to_it_and_shares_the_balancer() {
    let Some(lab) = start(&["lb1"], NINETY_DAYS) else { return };
    let (laptop, lb1) = (&lab[LAPTOP], &lab["lb1"]);
    lb1.put_file(
        "/etc/nginx/sites-enabled/mine",
        "server { listen 80; server_name mine.example; return 200 mine; }\n",
    );
    lb1.output("rm /etc/nginx/sites-enabled/default");
    for (domain, expected) in [
        ("'shop.example;'", "is no domain"),
        ("$'shop.example\\nx.example'", "is no domain"),
        ("mine.example", "your own site has mine.example"),
    ] {
        assert_contains_all(
            &run_on_laptop(&lab, &format!("{CREATE} --domain {domain} --yes"), 2),
            &[expected],
        );
    }
    assert_contains_all(
        &run_on_laptop(&lab, &format!("{CREATE} --domain shop.example"), 2),
        &["you agree to the terms", "add --yes"],
    );
    lb1.output("! test -e /etc/baton/domains && ! pgrep nginx");

    assert_contains_all(
        &run_guide_command(&lab, DOMAINS_GUIDE, CREATE),
        &[&format!("shop.example A {}", lb1.address)],
    );
    assert_contains_all(&deploy(&lab, "v1"), &["http://shop.example/ answers 200"]);
    assert_contains_all(
        &run_on_laptop(&lab, "baton status", 0),
        &["shop.example has no certificate yet"],
    );
    // With a closed port, the address could be the balancer's behind NAT, and baton would contact
    // the authority.
    lab["web1"].output("systemctl start nginx");
    lab.point_domain("shop.example", &["web1"]);
    wait_for(&lab, &format!("baton status | grep 'It leads to {}'", lab["web1"].address));
    laptop.output("! journalctl -u pebble | grep 'Added order'");
    lab.point_domain("shop.example", &["lb1"]);
    wait_for(&lab, "curl -sf https://shop.example/ && baton status | grep 'All is well'");
    assert_eq!(
        run_on_laptop(&lab, "curl -sL -w ' %{http_version}' -d abc shop.example", 0),
        "v1 https://shop.example 3 2"
    );
    assert_eq!(run_on_laptop(&lab, WEBSOCKET, 0), "echo hi\n");
    assert_eq!(laptop.output("curl -s lb1"), "mine", "a name of no site leads where it has before");
    assert_contains_all(&deploy(&lab, "v2"), &["https://shop.example/ answers 200"]);

    lab.point_domain("www.shop.example", &["lb1"]);
    lab.point_domain("blog.example", &["lb1"]);
    run_guide_command(
        &lab,
        DOMAINS_GUIDE,
        "baton group set web --domain shop.example,www.shop.example",
    );
    let blog =
        "baton group create blog --servers web1,web2 --port 8001 --balancer lb1 --yes --domain";
    assert_contains_all(
        &run_on_laptop(&lab, &format!("{blog} www.shop.example"), 2),
        &["the group web has www.shop.example"],
    );
    assert_contains_all(
        &run_on_laptop(&lab, &format!("{blog} blog.example"), 0),
        &["https://blog.example has its certificate"],
    );
    run_on_laptop(&lab, "baton deploy -g blog", 0);
    assert_eq!(
        run_on_laptop(&lab, "curl -s https://www.shop.example https://blog.example", 0),
        "v2 https://www.shop.example 0v2 https://blog.example 0"
    );

    all_steps(DOMAINS_GUIDE)
        .iter()
        .filter(|step| !matches!(step, GuideStep::Run { server: LAPTOP, .. }))
        .for_each(|it| it.follow(&lab, 0));
    wait_for(
        &lab,
        "curl -sI https://www.shop.example/a | grep -i '^location: https://shop.example/a'",
    );
    command(DOMAINS_GUIDE, "baton group show web").follow(&lab, 0);
    run_on_laptop(&lab, "baton doctor && baton group set web --domain none --yes", 0);
    wait_for(&lab, "curl -s shop.example | grep -x mine && curl -sf https://blog.example");
}

#[test]
fn without_the_authority_deployments_work_and_the_old_certificate_stays() {
    // A renewal is overdue in the last quarter of this time.
    let Some(lab) = start(&["lb1"], 100) else { return };
    let (laptop, lb1) = (&lab[LAPTOP], &lab["lb1"]);
    lab.point_domain("shop.example", &["lb1"]);
    assert_contains_all(
        &run_on_laptop(&lab, &format!("{CREATE} --domain shop.example --yes"), 0),
        &["https://shop.example has its certificate"],
    );
    laptop.output("systemctl stop pebble");
    laptop.wait_for("curl -sk https://shop.example");
    let first = certificate_serial(lb1);
    deploy(&lab, "v1");
    assert_ne!(lb1.shell("certbot renew --no-random-sleep-on-renew").code, 0);
    deploy(&lab, "v2");
    let end = lb1.output("date +%s -d \"$(openssl x509 -noout -enddate -in /etc/letsencrypt/live/*/cert.pem | cut -d = -f 2)\"");
    lb1.output(&format!("while [ $(date +%s) -lt $(({end} - 25)) ]; do sleep 1; done"));
    wait_for(
        &lab,
        "baton status | grep 'the certificate of shop.example.*cannot reach the certificate authority'",
    );
    wait_for(&lab, "baton events -o json | grep certificate-failing");
    run_on_laptop(&lab, "baton doctor", 4);
    assert_eq!(certificate_serial(lb1), first);
    assert_eq!(
        run_on_laptop(&lab, "curl -sk https://shop.example", 0),
        "v2 https://shop.example 0"
    );

    let issue = |name| {
        format!(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=x -addext subjectAltName=DNS:{name} -keyout privkey.pem -out fullchain.pem -days 200"
        )
    };
    let own = "baton group set web --certificate fullchain.pem,privkey.pem";
    run_on_laptop(&lab, &issue("other.example"), 0);
    assert_contains_all(
        &run_on_laptop(&lab, &format!("{own} --yes"), 2),
        &["is for other.example, and not for shop.example"],
    );
    run_on_laptop(&lab, &issue("shop.example"), 0);
    assert!(!run_guide_command(&lab, DOMAINS_GUIDE, own).contains("PRIVATE"));
    wait_for(
        &lab,
        "curl -sf --cacert fullchain.pem https://shop.example && baton status | grep 'All is well'",
    );
    assert_eq!(lb1.output("stat -c %a /etc/baton/domains/web.pem"), "600");
}
