//! Server that its own `node.toml` brings into a group.

use baton_tests::lab::laptop::LAPTOP;

use super::{RELEASE, create, start};
use crate::groups::typed;

#[test]
fn a_server_without_the_secrets_is_a_problem_and_holds_up_no_rollout() {
    let Some(lab) = start(&["web1", "web2", "web3"]) else { return };
    let task =
        "[[task]]\nname = 'migrate'\ncommand = ['printenv', 'GREETING']\neach_server = true\n";
    create(&lab, "web", "--servers web1,web2 --port 8000");
    typed(&lab, "printf hello | baton env set GREETING -g web", 0);
    lab["web3"]
        .output("printf '\\n[groups.web]\\n' >>/etc/baton/node.toml && systemctl restart baton");
    lab["web1"].wait_for("baton status | grep 'web3.*gets no secrets'");

    lab[LAPTOP].put_in_project("baton.toml", &format!("{RELEASE}{task}"));
    typed(&lab, "baton deploy -g web --version second", 0);
    let status = lab["web1"].shell("baton status").stdout;
    assert!(status.contains("gets no secrets") && !status.contains("All is well"), "{status}");
}
