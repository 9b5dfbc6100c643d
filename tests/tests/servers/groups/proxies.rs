//! Trusted proxies: the addresses whose `X-Forwarded-Proto` a service accepts
//! (`FORWARDED_ALLOW_IPS`).

use baton_tests::client::LoadClient;
use baton_tests::lab::Lab;

use super::run_logged;
use crate::shop::assert_none_failed;

const READY: &str = "service = 'shop'\nready.http = 'http://127.0.0.1:${port}/'\n";

const APP: &str = "def app(request, answer):
    request['wsgi.input'].read()
    answer('200 OK', [('Content-Length', str(len(request['wsgi.url_scheme'])))])
    return [request['wsgi.url_scheme'].encode()]";

/// CGI script for BusyBox that checks `FORWARDED_ALLOW_IPS` as gunicorn does.
const PAGE: &str = r#"#!/bin/sh
peer=${REMOTE_ADDR#[}
case ,$FORWARDED_ALLOW_IPS, in *,${peer%]},*) scheme=https;; *) scheme=http;; esac
printf 'Content-Type: text/plain\r\n\r\n%s' $scheme"#;

fn start(names: &[&str]) -> Option<Lab> {
    let lab = Lab::start(names.iter().copied())?;
    lab.install_baton();
    lab.form_mesh();
    lab["lb1"].output("systemctl start nginx");
    Some(lab)
}

/// Returns the scheme that the service on `server` sees in a request of `client` that claims HTTPS.
fn scheme(lab: &Lab, client: &str, server: &str) -> String {
    lab[client].output(&format!("curl -sSf -H 'X-Forwarded-Proto: https' {server}:8000"))
}

#[test]
fn gunicorn_trusts_only_its_balancers_and_a_new_one_after_a_rolling_restart() {
    let Some(lab) = start(&["web1", "web2", "lb1", "lb2"]) else { return };
    let web1 = &lab["web1"];
    let schemes = || ["lb1", "lb2", "web2"].map(|client| scheme(&lab, client, "web1"));
    web1.put_file("/root/shop/shop.py", APP);
    web1.put_file(
        "/root/shop/baton.toml",
        format!("{READY}run.command = ['gunicorn', '--bind', '[::]:${{port}}', 'shop:app']"),
    );
    run_logged(
        web1,
        "baton group create web --servers web1,web2 --port 8000 --balancer lb1 && baton group set web --min-healthy 1s --intended open-port:any",
        0,
    );
    lab["lb1"].output("echo 'server { listen 80; location / { include /etc/nginx/baton/web.conf; } }' >/etc/nginx/sites-enabled/default && systemctl reload nginx");
    run_logged(web1, "baton deploy ./shop", 0);
    assert_eq!(schemes(), ["https", "http", "http"]);

    let users = LoadClient::browse((lab["lb1"].address, 80).into(), 10);
    lab["lb2"].output("systemctl start nginx");
    let add = "baton group create web --balancer lb2";
    assert!(run_logged(web1, add, 0).contains("has restarted, and trusts each balancer"));
    assert_none_failed(users);
    assert_eq!(schemes(), ["https", "https", "http"]);
    assert_eq!(scheme(&lab, "lb2", "web2"), "https");
    assert!(!run_logged(web1, add, 0).contains("restart"));

    run_logged(
        web1,
        &format!("printf ::ffff:{} | baton env set FORWARDED_ALLOW_IPS", lab["web2"].address),
        0,
    );
    assert_eq!(schemes(), ["http", "http", "https"]);
}

fn check_container_trusts_balancer_and_loopback(engine: &str) {
    let Some(lab) = start(&["web1", "web2", "lb1"]) else { return };
    let web1 = &lab["web1"];
    let schemes = || {
        [("lb1", "web1"), ("web1", "127.0.0.1"), ("web2", "web1")]
            .map(|(client, server)| scheme(&lab, client, server))
    };
    web1.start_engine(engine, true);
    web1.put_image_sources("v1");
    web1.put_file("/root/shop/www/cgi-bin/index.cgi", PAGE);
    web1.put_file("/root/shop/baton.toml", format!("{READY}container.port = 80\n"));
    run_logged(
        web1,
        &format!(
            "baton group create web --kind {engine} --servers web1 --port 8000 --balancer lb1 --yes"
        ),
        0,
    );
    run_logged(web1, "baton group set web --min-healthy 1s --intended open-port:any", 0);
    let deploy = |tag: &str| {
        run_logged(
            web1,
            &format!(
                "cd shop && {engine} build -q --network host -t shop:{tag} . && baton deploy . --image shop:{tag} --allow-downtime"
            ),
            0,
        )
    };
    deploy("v1");
    assert_eq!(schemes(), ["https", "https", "http"]);
    web1.output(&format!(
        "echo ENV FORWARDED_ALLOW_IPS={0},::ffff:{0} >>shop/Dockerfile",
        lab["web2"].address
    ));
    deploy("v2");
    assert_eq!(schemes(), ["http", "http", "https"]);
}

#[test]
fn docker_container_trusts_its_balancer_and_loopback() {
    check_container_trusts_balancer_and_loopback("docker");
}

#[test]
fn podman_container_trusts_its_balancer_and_loopback() {
    check_container_trusts_balancer_and_loopback("podman");
}
