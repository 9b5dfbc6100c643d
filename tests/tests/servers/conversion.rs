//! `baton group convert`, which replaces adopted units with units that baton generates, and
//! `--back`, which undoes that.

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabServer};

use crate::documents::{
    assert_all_were_served, distinct_responses, edit_and_apply, start, start_users,
};
use crate::groups::run_on_laptop;

const COMMON_UNIT: &str = "[Install]\nWantedBy=multi-user.target\n[Service]\nUser=shop\nWorkingDirectory=/srv/shop\nEnvironmentFile=/etc/shop.env\n";

/// Service that responds with everything that a conversion must preserve. While `/etc/picky`
/// exists, it fails to start in a generated unit.
const SHOP: &str = r#"
const fs = require("fs"), { PORT, SECRET, COLOUR, BATON_GROUP } = process.env;
if (BATON_GROUP && fs.existsSync("/etc/picky")) process.exit(1);
require("http").createServer((request, answer) => request.resume().on("end", () =>
  answer.end(`ok ${require("os").userInfo().username} ${SECRET} ${COLOUR} ${process.argv[2]} ${fs.readFileSync("uploads/photo")}`))).listen(PORT);
"#;

const SITE: &str = "upstream shop {\n  server web1:8000;\n  server web2:8000;\n}\nserver {\n  listen 80 default_server;\n  access_log /var/log/nginx/shop.log;\n  \
    location / {\n    proxy_pass http://shop;\n    proxy_next_upstream off;\n  }\n}\n";

/// Starts the shop with a worker on `web1` and `web2`, adopts both units, and deploys once.
fn adopt_shop(lab: &Lab) {
    for server in [&lab["web1"], &lab["web2"]] {
        server.put_file("/etc/systemd/system/shop.service", format!("{COMMON_UNIT}Environment=COLOUR=red\nExecStartPre=/bin/true\nExecStart=/usr/bin/node shop.js ${{COLOUR}}dish\n"));
        server.put_file(
            "/etc/systemd/system/shop-mail.service",
            format!("{COMMON_UNIT}ExecStart=/bin/sleep 900\n"),
        );
        server.put_file("/etc/shop.env", "PORT=8000\nSECRET=hush\n");
        server.put_file("/srv/shop/shop.js", SHOP);
        server.put_file("/srv/shop/uploads/photo", "kept");
        server.output(
            "useradd -r shop && chown -R shop /srv/shop && systemctl enable --now shop shop-mail",
        );
        server.wait_for("curl -sf localhost:8000");
    }
    lab["lb1"].put_file("/etc/nginx/sites-enabled/default", SITE);
    lab["lb1"].output("systemctl start nginx");
    lab[LAPTOP].put_in_project("shop.js", SHOP);
    lab[LAPTOP].put_in_project(
        "baton.toml",
        "service = 'shop'\n[ready]\nhttp = 'http://127.0.0.1:8000/'\ndeadline = '15s'\n",
    );
    let shown = run_on_laptop(
        lab,
        "baton adopt shop.service shop-mail.service -g web --persist uploads --with dev@web1,dev@web2 --balancer lb1",
        0,
    );
    assert!(["web.count;", "web.cookie;"].iter().all(|include| shown.contains(include)), "{shown}");
    run_on_laptop(
        lab,
        "baton group set web --min-healthy 1s --separate-files && baton deploy --version v1",
        0,
    );
}

#[test]
fn interrupted_conversion_does_not_switch_back_and_its_repetition_finishes() {
    let Some(lab) = start(&["web1", "web2", "lb1"]) else { return };
    adopt_shop(&lab);
    let servers = [&lab["web1"], &lab["web2"]];
    start_users(&lab, "http://lb1/");

    // The service cannot start, so the command is still waiting when the signal arrives.
    servers.iter().for_each(|server| drop(server.output("touch /etc/picky")));
    let output = std::thread::scope(|threads| {
        let conversion = threads.spawn(|| run_on_laptop(&lab, "baton group convert --yes", 4));
        lab["lb1"].wait_for("baton status -o json | grep '\"state\":\"returning\"'");
        for server in servers {
            server.output(
                "for pid in $(pgrep -f '^[^ ]*baton .*api-stdio'); do kill -INT $pid; done",
            );
        }
        conversion.join().unwrap()
    });
    assert!(output.contains("the command was interrupted"), "{output}");
    let is_converted =
        |server: &&&LabServer| server.shell("grep ^converted /etc/baton/node.toml").code == 0;
    assert_eq!(servers.iter().filter(is_converted).count(), 1);
    servers.iter().for_each(|server| drop(server.output("rm /etc/picky")));
    run_on_laptop(&lab, "baton group convert --yes", 0);
    assert_eq!(servers.iter().filter(is_converted).count(), 2);

    // `--back` leaves this state if it is killed before it changes `node.toml`.
    lab["web2"].output(
        "cd /etc/systemd/system/shop.service.d && rm baton-converted.conf && touch baton.conf && systemctl enable shop",
    );
    run_on_laptop(&lab, "baton group convert --yes", 0);
    lab["web2"].output("! systemctl is-enabled shop && systemctl is-active baton-web");
    assert_all_were_served(&lab);
}

#[test]
fn conversion_and_its_reversal_preserve_user_variables_data_and_workers() {
    let Some(lab) = start(&["web1", "web2", "lb1", "web3"]) else { return };
    adopt_shop(&lab);
    let assert_described = || {
        let document = run_on_laptop(&lab, "baton group show web", 0);
        let keys =
            [r#"servers = ["web1", "web2"]"#, r#"balancers = ["lb1"]"#, "port = 8000", "uploads"];
        assert!(keys.iter().all(|key| document.contains(key)), "{document}");
    };
    assert_described();
    let assert_runs = |units: &str| {
        assert_eq!(distinct_responses(&lab, "http://lb1/"), "ok shop hush red reddish kept");
        lab["web2"].wait_for(&format!("[ \"$(ps -o unit= -u shop | sort | xargs)\" = '{units}' ]"));
    };
    start_users(&lab, "http://lb1/");

    lab["web1"].output("touch /etc/picky");
    assert!(run_on_laptop(&lab, "baton group convert --yes", 3).contains("earlier units again"));
    lab["web1"].output("rm /etc/picky && systemctl is-active shop");
    let output = run_on_laptop(&lab, "baton group convert --yes && cat baton.toml", 0);
    assert!(
        output.contains("not carry over ExecStartPre")
            && output.contains("PORT = \"${port}\"")
            && !output.contains("hush"),
        "{output}"
    );
    assert_runs("baton-web.service baton-web:worker-mail.service");
    assert_described();
    lab["web2"].output("! grep -E '^[^#]*\\bport *=' /etc/baton/node.toml");
    let refusal = edit_and_apply(&lab, r#"s/"web2"\]/"web2", "web3"]/"#, "--dry-run", 2);
    assert!(refusal.contains("baton server add web3 -g web --like web1"), "{refusal}");
    let script = r#"s/^gates = .*//; s/^stages = .*/stages = [50, 100]\ngates = ["aproval"]/"#;
    let warning = edit_and_apply(&lab, script, "--dry-run", 0);
    assert!(warning.contains("Did you mean approval?"), "{warning}");
    let refusal = run_on_laptop(&lab, "baton group set web --port 8005 --yes", 2);
    assert!(refusal.contains("names the old port"), "{refusal}");
    run_on_laptop(&lab, "baton deploy --version v2 && baton group set web --port 8005 --yes", 0);
    let refusal = run_on_laptop(&lab, "baton group convert --back --yes", 2);
    assert!(refusal.contains("baton group set web --port 8000"), "{refusal}");
    run_on_laptop(&lab, "baton group set web --port 8000 --yes && baton rollback", 0);
    assert_runs("baton-web.service baton-web:worker-mail.service");
    lab["web2"].output("cp /etc/baton/web.converted.json /root");
    // The old daemon gets the time to start its unit again.
    let slow = "#!/bin/sh\n[ \"$1 $3\" != 'enable shop.service' ] || sleep 8\nexec /bin/systemctl \"$@\"\n";
    lab["web1"].put_file("/usr/local/bin/systemctl", slow);
    lab["web1"].output("chmod 755 /usr/local/bin/systemctl");
    run_on_laptop(&lab, "baton group convert --back --yes", 0);
    assert_runs("shop-mail.service shop.service");
    lab["web2"]
        .output("systemctl is-enabled shop && grep -E '^[^#]*\\bport *=' /etc/baton/node.toml");

    // A conversion that is killed after its first two steps leaves this state.
    lab["web2"].output("cp /root/web.converted.json /etc/baton && systemctl disable shop");
    let refusal = run_on_laptop(&lab, "baton --ssh dev@web2 unadopt -g web", 2);
    assert!(refusal.contains("group convert web --back"), "{refusal}");
    run_on_laptop(&lab, "baton group convert --back --yes", 0);
    lab["web2"].output("systemctl is-enabled shop && ! test -e /etc/baton/web.converted.json");
    assert_all_were_served(&lab);

    run_on_laptop(&lab, "baton group maintenance --reason move && curl -s lb1 | grep 503", 0);
    lab["web2"].output("! systemctl is-active shop-mail");
    run_on_laptop(&lab, "baton group maintenance --end", 0);
    assert_runs("shop-mail.service shop.service");
}
