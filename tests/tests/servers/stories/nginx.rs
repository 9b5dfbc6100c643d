//! The README's setup, made by the last released package, goes to the present one and back while it has users.

use baton_tests::client::Client;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, System};
use baton_tests::package::{debian_package, uncompressed_package};
use baton_tests::released;

use crate::contract::{CERTIFICATE, name_sites};
use crate::groups::typed;
use crate::shop::assert_none_failed;

const SERVICE: &str = r#"
service = "shop"
run.command = ["node", "server.js", "${port}"]
ready.http = "http://127.0.0.1:${port}/"
"#;

#[test]
fn the_setup_of_the_readme_is_upgraded_and_taken_back_without_a_failed_request() {
    let (new, old) = (debian_package(), released::package());
    let Some(lab) = Lab::start(["web1", "web2", "lb1", LAPTOP]) else { return };
    let (laptop, web1, lb1) = (lab.set_up_laptop(&old), &lab["web1"], &lab["lb1"]);
    let deploy = |version: &str| {
        let answer = format!("request.resume().on('end', () => response.end('{version}'))");
        laptop.put_in_project("server.js", &format!("require('http').createServer((request, response) => {answer}).listen(process.argv[2])"));
        laptop.typed("baton deploy --timeout 3m 2>&1").code(0).stdout
    };
    lb1.output("systemctl enable --now nginx");
    laptop.put_in_project("baton.toml", SERVICE);
    laptop.typed("baton init acme --with dev@web1,dev@web2 --witness dev@lb1").code(0);
    laptop.typed("baton group create web --servers web1,web2 --port 8000 --balancer lb1 && baton group set web --min-healthy 2s").code(0);
    deploy("v1");
    lb1.put_file(
        "/etc/nginx/sites-enabled/default",
        "server { listen 80 default_server; location / { include /etc/nginx/baton/web.conf; } }",
    );
    lb1.output("systemctl reload nginx");
    lb1.wait_for("curl -s localhost | grep v1");

    let users = Client::browse((lb1.address, 80).into(), 30);
    for (package, program, version) in
        [(&new, env!("CARGO_PKG_VERSION"), "v2"), (&old, "0.6.0", "v3")]
    {
        laptop.copy_file(package, "/srv/baton.deb");
        laptop.output("chmod a+r /srv/baton.deb");
        laptop.typed("baton upgrade /srv/baton.deb").code(0);
        assert!(lb1.output("baton --version").contains(program));
        web1.wait_for("baton status | grep '^All is well (to check'");
        let said = deploy(version);
        assert!(!said.contains("not judged: in") && !said.contains("warning"), "{said}");
        web1.wait_for("baton status | grep 'last minute.* 0 of [1-9][0-9]* requests failed'");
        assert_eq!(lb1.output("curl -sf localhost"), version);
    }
    let sent = users.requests();
    assert_none_failed(users);
    let logged: u64 = lb1.output("wc -l </var/log/nginx/access.log").parse().unwrap();
    assert!(logged >= sent, "nginx's own log has {logged} of {sent} requests");
}

#[test]
fn the_command_that_status_names_updates_the_sites_of_0_5_0_and_keeps_own_lines() {
    let Some(lab) = Lab::start_with(System::Applications, ["web1", "lb1", LAPTOP]) else { return };
    let (old, web1, lb1) = (released::package_of(released::FIFTH), &lab["web1"], &lab["lb1"]);
    [web1, lb1].into_iter().for_each(|server| server.install_package(&old));
    let laptop = lab.set_up_laptop(&old);
    name_sites(&lab);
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
    typed(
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
    let answers = || {
        laptop.output("curl -s -o /dev/null -w '%{http_code} ' https://shop.example/?big -o /dev/null https://shop.example/uploads/shell.php")
    };

    laptop.install_package(&uncompressed_package());
    laptop.output("install -m 644 uncompressed.deb /srv/baton.deb");
    typed(&lab, "baton upgrade /srv/baton.deb && baton level raise", 0);
    web1.wait_for("baton status | grep 'on lb1, web1 is that of baton 0.5'");
    assert_eq!(answers(), "502 200", "the sites have changed without a person's consent");
    typed(&lab, "echo \"closed = ['docs']\" >>baton.toml", 0);
    assert!(typed(&lab, "baton deploy", 2).contains("baton group create web --kind php"));
    let status = typed(&lab, "baton status", 0);
    let command = status.split_once("update it: ").expect(&status).1.lines().next().unwrap();
    let shown = typed(&lab, command, 2);
    assert!(
        shown.contains("+    include /etc/nginx/baton/web.rules;")
            && shown.contains("-        include /etc/nginx/baton/web.conf;"),
        "{shown}"
    );
    typed(&lab, &format!("{command} --yes"), 0);
    web1.wait_for("baton status >said && grep '^leader  *web1' said && ! grep 'baton 0.5' said");
    baton_tests::mesh::wait("the new sites", || (answers() == "200 404").then_some(()));
    laptop.wait_for(&format!("curl -s https://shop.example/ | grep -x {}", laptop.address));
    assert_eq!(
        laptop.output("curl -s -w '%{http_code} %header{x-own}' https://shop.example/a"),
        "204 kept"
    );
    typed(&lab, "baton deploy", 0);
}
