//! A server that joins a group only through its own `node.toml`.

use baton_tests::lab::laptop::LAPTOP;

use super::{RELEASE, create_and_deploy, start};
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
