//! The README's setup, made by the last released package, goes to the present one and back while it has users.

use baton_tests::client::Client;
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::package::debian_package;
use baton_tests::released;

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
        [(&new, env!("CARGO_PKG_VERSION"), "v2"), (&old, "0.5.0", "v3")]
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
