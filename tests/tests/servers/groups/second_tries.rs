//! The command after a failure: a corrected setting, a hotfix beside a dead server, and a question that gets no answer.

use baton_tests::lab::{Lab, System};

use super::{from_laptop, typed};

const RELEASE: &str = "service = 'shop'\nrun.command = ['python3', 'app.py', '${port}']\nready = { http = 'http://127.0.0.1:${port}/', deadline = '15s' }\n";

/// Service that serves its files, and needs to write each database that the file `databases` names.
const APP: &str = r#"
import http.server, sqlite3, sys
for name in open("databases").read().split():
    sqlite3.connect(name).execute("create table if not exists notes (text)")
http.server.ThreadingHTTPServer(("", int(sys.argv[1])), http.server.SimpleHTTPRequestHandler).serve_forever()
"#;

fn start(options: &str, more: &[&str]) -> Option<Lab> {
    let lab = from_laptop(System::Usual, more)?;
    for (name, text) in
        [("baton.toml", RELEASE), ("app.py", APP), ("databases", ""), ("index.html", "v1")]
    {
        lab["laptop"].put_in_project(name, text);
    }
    typed(
        &lab,
        &format!(
            "baton group create web --servers web1,web2 --port 8000 {options} && baton group set web --min-healthy 1s"
        ),
        0,
    );
    Some(lab)
}

#[test]
fn the_same_deployment_works_after_a_corrected_persist() {
    let Some(lab) = start("", &[]) else { return };
    typed(&lab, "baton group set web --on-failure pause", 0);
    // First without a permit, and then under one.
    for name in ["first.db", "second.db"] {
        assert!(
            typed(&lab, &format!("echo {name} >>databases && baton deploy"), 4)
                .contains("unable to open database")
        );
        assert!(
            typed(&lab, &format!("baton group set web --persist {name}"), 0)
                .contains("next start: baton deploy")
        );
        typed(&lab, "baton deploy", 0);
        lab["lb1"].output(&format!(
            "curl -sf web1:8000/{name} | grep -q notes && curl -sf web2:8000/{name} | grep -q notes"
        ));
    }
}

#[test]
fn one_command_gets_a_hotfix_past_a_dead_server() {
    let Some(lab) = start("--balancer lb1", &[]) else { return };
    let lb = &lab["lb1"];
    typed(&lab, "baton deploy --version v1", 0);
    lb.put_file(
        "/etc/nginx/sites-enabled/default",
        "server { location / { include /etc/nginx/baton/web.conf; } }",
    );
    lb.output("systemctl reload nginx");
    lab["web2"].cut_power();
    lab["web1"].wait_for("baton plan v1 | grep -q 'web2 is silent'");
    let advice = "baton deploy v2 -g web --allow-downtime";
    assert!(
        typed(&lab, "echo v2 >index.html && baton deploy --version v2 --no-wait", 0)
            .contains(advice)
    );
    lab["web1"].wait_for(&format!("baton rollout show | grep -q '{advice}'"));
    assert_eq!(lab["web1"].output("curl -sf localhost:8000"), "v1");
    typed(&lab, advice, 0);
    assert_eq!(lb.output("curl -sf localhost"), "v2");

    // The consent has ended with its deployment, and the dead server needs no second port.
    assert!(
        typed(&lab, "echo v3 >index.html && baton deploy --version v3", 2)
            .contains("add --allow-downtime")
    );
    typed(&lab, "baton group set web --second-port 8001 && baton deploy --version v3", 0);
    assert_eq!(lb.output("curl -sf localhost"), "v3");
    lab["web2"].power_on();
    lab["web2"].wait_for("(curl -s localhost:8000; curl -s localhost:8001) | grep -qx v3");
}

#[test]
fn a_command_that_asks_changes_nothing_before_the_answer() {
    let Some(lab) = start("--kind static --yes", &["web3"]) else { return };
    let members = r#"baton server list -o json | grep -o '"id":"[^"]*"'"#;
    let before = typed(&lab, members, 0);
    lab["web2"].power_off();
    lab["web1"].wait_for("baton server show web2 -o json | grep -q '\"connected\": *false' && baton status | grep -q web2");
    for command in [
        "server add dev@web3",
        "server replace web2 dev@web3",
        "group create wiki --kind static --servers web1 --port 8100 --builder dev@web3",
    ] {
        let said = typed(&lab, &format!("baton {command}"), 2);
        assert!(said.contains("on web3, baton will:") && said.contains("add --yes"), "{said}");
        assert_eq!(typed(&lab, members, 0), before);
        assert_eq!(lab["web3"].output("ls -A /usr/bin /etc /var/lib | grep baton || true"), "");
    }
    let said = typed(
        &lab,
        "yes | head -n 2 | script -qec 'baton server replace web2 dev@web3' /dev/null",
        0,
    );
    assert_eq!(said.matches("Make these changes?").count(), 1, "{said}");
    assert!(said.contains("web3 has replaced the old web2"), "{said}");
}

#[test]
fn reinstalled_server_gets_its_roles_after_an_interrupted_replacement() {
    let Some(lab) = start("", &[]) else { return };
    let web2 = &lab["web2"];
    let await_silence =
        || lab["web1"].wait_for("baton server show web2 -o json | grep -q '\"connected\": *false'");
    typed(&lab, "baton deploy --version v1", 0);
    web2.output("systemctl stop baton baton-web && rm -r /var/lib/baton /etc/baton/node.toml");
    await_silence();
    let refused = typed(&lab, "baton server add dev@web2 --yes", 2);
    assert!(
        refused.contains("baton server replace web2 dev@web2") && !refused.contains("install"),
        "{refused}"
    );
    web2.output("! systemctl is-active baton && test ! -e /var/lib/baton/mesh");
    // A setup that does not check the names leaves no daemon that keeps trying.
    let refused = typed(&lab, "baton init acme --with dev@web1,dev@web2", 1);
    assert!(refused.contains("another node is called web2"), "{refused}");
    web2.output("! systemctl is-active baton && test ! -e /var/lib/baton/mesh");

    // The first replacement gets as far as the join, and that member is lost, too.
    typed(&lab, "baton server replace web2 | grep ^btn1 | ssh dev@web2 sudo baton join", 0);
    web2.output("systemctl stop baton && rm -r /var/lib/baton");
    await_silence();
    for _ in 0..2 {
        typed(&lab, "baton server replace dev@web2 --yes", 0);
        assert!(typed(&lab, "baton group show web | grep ^servers", 0).contains("web2"));
    }
    assert_eq!(web2.output("curl -sf localhost:8000"), "v1");
}
