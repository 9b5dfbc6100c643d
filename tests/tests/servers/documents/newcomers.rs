//! New servers that lack something which the group's other servers have.

use baton_tests::lab::laptop::LAPTOP;

use super::{
    RELEASE, assert_all_were_served, create_and_deploy, distinct_responses, start, start_users,
};
use crate::groups::run_on_laptop;

#[test]
fn server_without_secrets_is_reported_and_blocks_no_rollout() {
    let Some(lab) = start(&["web1", "web2", "web3"]) else { return };
    let task =
        "[[task]]\nname = 'migrate'\ncommand = ['printenv', 'GREETING']\neach_server = true\n";
    create_and_deploy(&lab, "web", "--servers web1,web2 --port 8000");
    run_on_laptop(&lab, "printf hello | baton env set GREETING -g web", 0);
    lab["web3"]
        .output("printf '\\n[groups.web]\\n' >>/etc/baton/node.toml && systemctl restart baton");
    lab["web1"].wait_for("baton status | grep 'web3.*gets no secrets'");

    lab[LAPTOP].put_in_project("baton.toml", &format!("{RELEASE}{task}"));
    run_on_laptop(&lab, "baton deploy -g web --version second", 0);
    let status = lab["web1"].shell("baton status").stdout;
    assert!(status.contains("gets no secrets") && !status.contains("All is well"), "{status}");
}

#[test]
fn server_that_fails_what_the_others_serve_gets_no_users_until_it_is_mended() {
    let Some(lab) = start(&["web1", "web2", "web3", "lb1"]) else { return };
    let picky = r#"require("http").createServer((request, answer) => request.resume().on("end", () => {
      const works = request.url == "/up" || require("fs").existsSync("/etc/shop.conf");
      answer.writeHead(works ? 200 : 500).end(`${works ? "ok" : "failed"} ${require("os").hostname()}`);
    })).listen(process.argv[2]);"#;
    lab[LAPTOP].put_in_project("shop.js", picky);
    lab[LAPTOP].put_in_project("baton.toml", &RELEASE.replace("${port}/", "${port}/up"));
    lab["web1"].output("touch /etc/shop.conf");
    lab["web2"].output("touch /etc/shop.conf");
    create_and_deploy(&lab, "web", "--servers web1,web2 --port 8000 --balancer lb1");
    start_users(&lab, "http://lb1/");

    let refusal = run_on_laptop(&lab, "baton server add web3 -g web --yes", 4);
    assert!(refusal.contains("/ answers 500"), "{refusal}");
    run_on_laptop(&lab, "baton deploy -g web --version second", 0);
    assert_eq!(distinct_responses(&lab, "http://lb1/"), "ok web1,ok web2");
    lab["web1"].wait_for("baton status | grep 'works on another server'");

    assert_all_were_served(&lab);

    let others = ["web1", "web2"];
    others.iter().for_each(|server| drop(lab[*server].output("systemctl stop baton-web")));
    lab[LAPTOP].wait_for("curl -s lb1 | grep 'failed web3'");
    others.iter().for_each(|server| drop(lab[*server].output("systemctl start baton-web")));
    lab[LAPTOP].wait_for("! curl -s -w '\\n' 'lb1/?[1-24]' | grep -v ^ok");

    lab["web3"].output("touch /etc/shop.conf");
    lab[LAPTOP].wait_for("curl -s lb1 | grep 'ok web3'");
}

#[test]
fn server_is_not_held_back_for_a_page_that_fails_everywhere() {
    let Some(lab) = start(&["web1", "web2"]) else { return };
    let api = r#"require("http").createServer((request, answer) =>
      answer.writeHead(request.url == "/up" || !require("fs").existsSync("/etc/down") ? 200 : 500).end()
    ).listen(process.argv[2]);"#;
    lab[LAPTOP].put_in_project("shop.js", api);
    lab[LAPTOP].put_in_project("baton.toml", &RELEASE.replace("${port}/", "${port}/up"));
    create_and_deploy(&lab, "web", "--servers web1 --port 8000");
    lab["web1"].output("touch /etc/down");
    lab["web2"].output("touch /etc/down");
    run_on_laptop(&lab, "baton server add web2 -g web --yes", 0);
}
