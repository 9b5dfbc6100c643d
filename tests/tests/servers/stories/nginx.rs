//! The README's setup, created by the last released package, is upgraded to the current package and
//! downgraded under load.

use baton_tests::client::LoadClient;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabImage};
use baton_tests::package::{debian_package, uncompressed_package};
use baton_tests::released;

use crate::contract::{CERTIFICATE, set_up_names_and_certificate};
use crate::groups::run_on_laptop;
use crate::shop::assert_none_failed;

const SERVICE: &str = r#"
service = "shop"
run.command = ["node", "server.js", "${port}"]
ready.http = "http://127.0.0.1:${port}/"
"#;

#[test]
fn readme_setup_upgrades_and_downgrades_without_a_failed_request() {
    let (new, old) = (debian_package(), released::package());
    let Some(lab) = Lab::start(["web1", "web2", "lb1", LAPTOP]) else { return };
    let (laptop, web1, lb1) = (lab.set_up_laptop(&old), &lab["web1"], &lab["lb1"]);
    let deploy = |version: &str| {
        let handler = format!("request.resume().on('end', () => response.end('{version}'))");
        laptop.put_in_project("server.js", &format!("require('http').createServer((request, response) => {handler}).listen(process.argv[2])"));
        laptop.run_as_user("baton deploy --timeout 3m 2>&1").assert_code(0).stdout
    };
    lb1.output("systemctl enable --now nginx");
    laptop.put_in_project("baton.toml", SERVICE);
    laptop.run_as_user("baton init acme --with dev@web1,dev@web2 --witness dev@lb1").assert_code(0);
    laptop.run_as_user("baton group create web --servers web1,web2 --port 8000 --balancer lb1 && baton group set web --min-healthy 2s").assert_code(0);
    deploy("v1");
    lb1.put_file(
        "/etc/nginx/sites-enabled/default",
        "server { listen 80 default_server; location / { include /etc/nginx/baton/web.conf; } }",
    );
    lb1.output("systemctl reload nginx");
    lb1.wait_for("curl -s localhost | grep v1");

    let users = LoadClient::browse((lb1.address, 80).into(), 30);
    for (package, baton_version, version) in
        [(&new, env!("CARGO_PKG_VERSION"), "v2"), (&old, "0.7.0", "v3")]
    {
        laptop.copy_file(package, "/srv/baton.deb");
        laptop.output("chmod a+r /srv/baton.deb");
        laptop.run_as_user("baton upgrade /srv/baton.deb").assert_code(0);
        // A laptop needs the release of its servers.
        laptop.install_package(package);
        assert!(lb1.output("baton --version").contains(baton_version));
        web1.wait_for("baton status | grep '^All is well (to check'");
        let output = deploy(version);
        assert!(!output.contains("not judged: in") && !output.contains("warning"), "{output}");
        web1.wait_for("baton status | grep 'last minute.* 0 of [1-9][0-9]* requests failed'");
        assert_eq!(lb1.output("curl -sf localhost"), version);
    }
    let sent = users.requests();
    assert_none_failed(users);
    let logged: u64 = lb1.output("wc -l </var/log/nginx/access.log").parse().unwrap();
    assert!(logged >= sent, "nginx's own log has {logged} of {sent} requests");
}

#[test]
fn suggested_command_updates_sites_from_0_5_0_and_keeps_custom_snippets() {
    let Some(lab) = Lab::start_with(LabImage::Applications, ["web1", "lb1", LAPTOP]) else {
        return;
    };
    let (old, web1, lb1) =
        (released::package_of(released::FORMAT_5_COMMIT), &lab["web1"], &lab["lb1"]);
    [web1, lb1].into_iter().for_each(|server| server.install_package(&old));
    let laptop = lab.set_up_laptop(&old);
    set_up_names_and_certificate(&lab);
    laptop.put_in_project(
        "baton.toml",
        "service = 'shop'\nready.http = 'http://127.0.0.1:${port}/'\n[files]\n",
    );
    laptop.put_in_project(
        "index.php",
        "<?php if ($_GET) header('Link: ' . str_repeat('x', 9000)); echo $_SERVER['REMOTE_ADDR'];",
    );
    let create = format!(
        "baton group create web --kind php --servers web1 --port 8000 --persist uploads --balancer lb1 --domain shop.example {CERTIFICATE} --yes"
    );
    run_on_laptop(
        &lab,
        &format!(
            "baton init acme --with dev@web1 --witness dev@lb1 && {create} && baton group set web --min-healthy 1s --allow-downtime && baton deploy"
        ),
        0,
    );
    web1.output("echo '<?php echo 6 * 7;' >/var/lib/baton-groups/web/uploads/shell.php");
    web1.put_file(
        "/etc/nginx/baton-site/web/own.conf",
        "fastcgi_read_timeout 5m; large_client_header_buffers 4 16k; location = /a { return 204; }",
    );
    lb1.put_file(
        "/etc/nginx/baton-domain/web/own.conf",
        "proxy_read_timeout 1h; underscores_in_headers on; add_header X-Own kept;",
    );
    [web1, lb1].into_iter().for_each(|server| _ = server.output("systemctl reload nginx"));
    let responses = || {
        laptop.output("curl -s -o /dev/null -w '%{http_code} ' https://shop.example/?big -o /dev/null https://shop.example/uploads/shell.php")
    };

    laptop.install_package(&uncompressed_package());
    [web1, lb1].into_iter().for_each(super::migration::migrate);
    // The daemon rewrites the balancer's site. Only root may rewrite the site of files.
    web1.wait_for("baton status | grep 'on web1 is that of baton 0.5'");
    run_on_laptop(&lab, "echo \"closed = ['docs']\" >>baton.toml", 0);
    assert!(run_on_laptop(&lab, "baton deploy", 2).contains("baton group create web --kind php"));
    let status = run_on_laptop(&lab, "baton status", 0);
    let command = status.split_once("update it: ").expect(&status).1.lines().next().unwrap();
    let shown = run_on_laptop(&lab, command, 2);
    assert!(shown.contains("+    include /etc/nginx/baton/web.rules;"), "{shown}");
    run_on_laptop(&lab, &format!("{command} --yes"), 0);
    web1.wait_for("baton status >said && grep '^leader  *web1' said && ! grep 'baton 0.5' said");
    baton_tests::mesh::wait("the new sites", || (responses() == "200 404").then_some(()));
    laptop.wait_for(&format!("curl -s https://shop.example/ | grep -x {}", laptop.address));
    assert_eq!(
        laptop.output("curl -s -w '%{http_code} %header{x-own}' https://shop.example/a"),
        "204 kept"
    );
    run_on_laptop(&lab, "baton deploy", 0);
}

#[test]
fn suggested_command_corrects_the_port_and_the_scheme_of_sites_from_0_6_0() {
    let Some(lab) = Lab::start_with(LabImage::Applications, ["web1", "lb1", LAPTOP]) else {
        return;
    };
    let old = released::package_of(released::FORMAT_6_COMMIT);
    ["web1", "lb1"].into_iter().for_each(|server| lab[server].install_package(&old));
    lab["lb1"].output("rm /etc/nginx/sites-enabled/default");
    let laptop = lab.set_up_laptop(&old);
    laptop.put_in_project(
        "baton.toml",
        "service = 'shop'\nready.http = 'http://127.0.0.1:${port}/'\n[files]\n",
    );
    laptop.put_in_project(
        "index.php",
        "<?php echo $_SERVER['REQUEST_SCHEME'], $_SERVER['HTTP_HOST'];",
    );
    let setup = format!(
        "baton init acme --with dev@web1 --witness dev@lb1 && \
         baton group create web --kind php --servers web1 --port 8000 --balancer lb1 --default-server --cdn {} --yes && \
         baton group set web --min-healthy 1s --allow-downtime && baton deploy",
        laptop.address
    );
    run_on_laptop(&lab, &setup, 0);
    let request = "curl -sSf -H 'X-Forwarded-Proto: https' -H 'Host: shop.example:8443' lb1";
    let before = laptop.output(request);

    laptop.install_package(&uncompressed_package());
    ["web1", "lb1"].into_iter().for_each(|server| super::migration::migrate(&lab[server]));
    lab["web1"].wait_for("baton status | grep 'on lb1, web1 is that of baton 0.6'");
    assert_eq!(laptop.output(request), before, "the sites have changed without consent");
    let status = run_on_laptop(&lab, "baton status", 0);
    let command = status.split_once("update it: ").expect(&status).1.lines().next().unwrap();
    run_on_laptop(&lab, &format!("{command} --yes"), 0);
    laptop.wait_for(&format!("{request} | grep -x httpsshop.example:8443"));
    // A mesh of two always has one problem: no voter may fail.
    lab["web1"].wait_for("baton status >said && grep '^1 problem' said && grep 'of the voters' said && ! grep 'baton 0.6,' said");
}
