//! Retrying after a failure: a corrected setting, a hotfix while a server is dead, and a
//! confirmation prompt that gets no answer.

use baton_tests::lab::{Lab, LabImage};

use super::{run_on_laptop, start_with_laptop};

const RELEASE: &str = "service = 'shop'\nrun.command = ['python3', 'app.py', '${port}']\nready = { http = 'http://127.0.0.1:${port}/', deadline = '15s' }\n";

/// Service that serves its files, and needs to write each database that the file `databases` names.
const APP: &str = r#"
import http.server, sqlite3, sys
for name in open("databases").read().split():
    sqlite3.connect(name).execute("create table if not exists notes (text)")
http.server.ThreadingHTTPServer(("", int(sys.argv[1])), http.server.SimpleHTTPRequestHandler).serve_forever()
"#;

fn start(options: &str, more: &[&str]) -> Option<Lab> {
    let lab = start_with_laptop(LabImage::Standard, more)?;
    for (name, text) in
        [("baton.toml", RELEASE), ("app.py", APP), ("databases", ""), ("index.html", "v1")]
    {
        lab["laptop"].put_in_project(name, text);
    }
    run_on_laptop(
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
    run_on_laptop(&lab, "baton group set web --on-failure pause --separate-files", 0);
    // First without a permit, and then under one.
    for name in ["first.db", "second.db"] {
        assert!(
            run_on_laptop(&lab, &format!("echo {name} >>databases && baton deploy"), 4)
                .contains("unable to open database")
        );
        assert!(
            run_on_laptop(&lab, &format!("baton group set web --persist {name}"), 0)
                .contains("next start: baton deploy")
        );
        run_on_laptop(&lab, "baton deploy", 0);
        lab["lb1"].output(&format!(
            "curl -sf web1:8000/{name} | grep -q notes && curl -sf web2:8000/{name} | grep -q notes"
        ));
    }
}

#[test]
fn one_command_deploys_a_hotfix_despite_a_dead_server() {
    let Some(lab) = start("--balancer lb1", &[]) else { return };
    let lb = &lab["lb1"];
    run_on_laptop(&lab, "baton deploy --version v1", 0);
    lb.put_file(
        "/etc/nginx/sites-enabled/default",
        "server { location / { include /etc/nginx/baton/web.conf; } }",
    );
    lb.output("systemctl reload nginx");
    lab["web2"].cut_power();
    lab["web1"].wait_for("baton plan v1 | grep -q 'web2 is silent'");
    let advice = "baton deploy v2 -g web --allow-downtime";
    assert!(
        run_on_laptop(&lab, "echo v2 >index.html && baton deploy --version v2 --no-wait", 0)
            .contains(advice)
    );
    lab["web1"].wait_for(&format!("baton rollout show | grep -q '{advice}'"));
    assert_eq!(lab["web1"].output("curl -sf localhost:8000"), "v1");
    run_on_laptop(&lab, advice, 0);
    assert_eq!(lb.output("curl -sf localhost"), "v2");

    // `--allow-downtime` applies to one deployment only, and the dead server needs no second port.
    assert!(
        run_on_laptop(&lab, "echo v3 >index.html && baton deploy --version v3", 2)
            .contains("add --allow-downtime")
    );
    run_on_laptop(&lab, "baton group set web --second-port 8001 && baton deploy --version v3", 0);
    assert_eq!(lb.output("curl -sf localhost"), "v3");
    lab["web2"].power_on();
    lab["web2"].wait_for("(curl -s localhost:8000; curl -s localhost:8001) | grep -qx v3");
}

#[test]
fn command_changes_nothing_before_confirmation() {
    let Some(lab) = start("--kind static --yes", &["web3"]) else { return };
    let members = r#"baton server list -o json | grep -o '"id":"[^"]*"'"#;
    let before = run_on_laptop(&lab, members, 0);
    lab["web2"].power_off();
    lab["web1"].wait_for("baton server show web2 -o json | grep -q '\"connected\": *false' && baton status | grep -q web2");
    for command in [
        "server add dev@web3",
        "server replace web2 dev@web3",
        "group create wiki --kind static --servers web1 --port 8100 --builder dev@web3",
    ] {
        let output = run_on_laptop(&lab, &format!("baton {command}"), 2);
        assert!(
            output.contains("on web3, baton will:") && output.contains("add --yes"),
            "{output}"
        );
        assert_eq!(run_on_laptop(&lab, members, 0), before);
        assert_eq!(lab["web3"].output("ls -A /usr/bin /etc /var/lib | grep baton || true"), "");
    }
    let output = run_on_laptop(
        &lab,
        "yes | head -n 2 | script -qec 'baton server replace web2 dev@web3' /dev/null",
        0,
    );
    assert_eq!(output.matches("Make these changes?").count(), 1, "{output}");
    assert!(output.contains("web3 has replaced the old web2"), "{output}");
}

#[test]
fn reinstalled_server_gets_its_roles_after_an_interrupted_replacement() {
    let Some(lab) = start("", &[]) else { return };
    let web2 = &lab["web2"];
    let wait_until_unreachable =
        || lab["web1"].wait_for("baton server show web2 -o json | grep -q '\"connected\": *false'");
    run_on_laptop(&lab, "baton deploy --version v1", 0);
    web2.output("systemctl stop baton baton-web && rm -r /var/lib/baton /etc/baton/node.toml");
    wait_until_unreachable();
    let rejected = run_on_laptop(&lab, "baton server add dev@web2 --yes", 2);
    assert!(
        rejected.contains("baton server replace web2 dev@web2") && !rejected.contains("install"),
        "{rejected}"
    );
    web2.output("! systemctl is-active baton && test ! -e /var/lib/baton/mesh");
    // `baton init` does not check the names first. When it fails, it must leave no daemon that
    // keeps trying to join.
    let rejected = run_on_laptop(&lab, "baton init acme --with dev@web1,dev@web2", 1);
    assert!(rejected.contains("another node is called web2"), "{rejected}");
    web2.output("! systemctl is-active baton && test ! -e /var/lib/baton/mesh");

    // The first replacement gets as far as the join, and that member is lost, too.
    run_on_laptop(&lab, "baton server replace web2 | grep ^btn1 | ssh dev@web2 sudo baton join", 0);
    web2.output("systemctl stop baton && rm -r /var/lib/baton");
    wait_until_unreachable();
    for _ in 0..2 {
        run_on_laptop(&lab, "baton server replace dev@web2 --yes", 0);
        assert!(run_on_laptop(&lab, "baton group show web | grep ^servers", 0).contains("web2"));
    }
    assert_eq!(web2.output("curl -sf localhost:8000"), "v1");
}
