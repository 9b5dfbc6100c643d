//! Runs the first example of each integration, with a project that has a `[build]`. Ansible's
//! example is in `ansible.rs`.

use std::process::Command;

use baton_tests::binaries::{baton, find_installed, run};
use baton_tests::lab::LabImage;

use super::enable_remote_on_witness;
use crate::groups::{run_on_laptop, start_with_laptop};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../integrations/conformance/examples");

#[test]
fn each_first_example_deploys_a_checkout_and_gitlab_promotes_a_canary() {
    if !["java", "npm", "puppet"].iter().all(|name| find_installed(name).is_some()) {
        return;
    }
    let Some(lab) = start_with_laptop(LabImage::Standard, &[]) else { return };
    enable_remote_on_witness(&lab);
    run_on_laptop(
        &lab,
        "baton group create web --servers web1,web2 --port 8000 && baton group set web --min-healthy 1s",
        0,
    );
    let key = run_on_laptop(&lab, "baton key new ci --service shop --deploy web --promote", 0);
    lab.allow_ssh("web1");
    let [identity, hosts] = ["id_ed25519", "known_hosts"].map(|name| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, lab["web1"].output(&format!("cat .ssh/{name}")) + "\n").unwrap();
        file
    });
    let options = format!(
        "-i {} -oHostKeyAlias=web1 -oUserKnownHostsFile={}",
        identity.path().display(),
        hosts.path().display()
    );
    let mut script = Command::new(SCRIPT);
    script.env("BATON_PROGRAM", baton()).env("BATON_KEY", key.trim()).env("SSH_OPTIONS", options);
    script.env("BATON_REMOTE", lab["lb1"].address.to_string());
    script.env("SERVERS", format!("{} {}", lab["web1"].address, lab["web2"].address));
    println!("{}", run(&mut script).assert_code(0).stdout);
}
