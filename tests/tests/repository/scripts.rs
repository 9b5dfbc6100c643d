//! Runs the tests that are scripts: the integrations, each with its ecosystem's tools, and the
//! fuzzer.

use std::process::{Command, Stdio};

use baton_tests::binaries::{baton, find_installed};

use crate::ROOT;

const CI_TOOLS: [&str; 4] = ["java", "node", "npm", "python3"];
const PUPPET_TOOLS: [&str; 6] =
    ["curl", "python3", "puppet", "puppet-lint", "metadata-json-lint", "rspec-puppet-init"];

/// Runs a command line in the repository, if the `needed` commands are installed. `$0` is the
/// binary under test.
fn assert_passes(needed: &[&str], line: &str) {
    if !needed.iter().all(|name| find_installed(name).is_some()) {
        return;
    }
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).arg(baton()).current_dir(ROOT).stdin(Stdio::null());
    // The fuzzer is a workspace of its own, and the rules of Clippy for `protocol` do not fit it.
    shell.env_remove("RUSTC_WORKSPACE_WRAPPER");
    assert!(shell.status().unwrap().success(), "{line}");
}

/// The fuzzer has a lock file of its own, which a new dependency of `protocol` outdates.
#[test]
fn the_lock_file_of_the_fuzzer_is_current() {
    assert_passes(
        &[],
        "cargo update --quiet --workspace --locked --manifest-path protocol/fuzz/Cargo.toml",
    );
}

#[test]
fn ci_systems_report_each_way_in_which_baton_can_end() {
    assert_passes(&CI_TOOLS, "integrations/test");
}

#[test]
fn ci_systems_drive_a_mesh() {
    assert_passes(&CI_TOOLS, r#"integrations/conformance/with-mesh "$0" integrations/test"#);
}

#[test]
fn ci_workflows_of_github_deploy_and_roll_back_under_act() {
    assert_passes(
        &["curl", "make", "python3"],
        r#"integrations/conformance/with-mesh "$0" integrations/github/test"#,
    );
}

#[test]
fn the_ansible_collection_passes_the_checks_of_ansible() {
    assert_passes(&["python3"], "integrations/ansible/test");
}

#[test]
fn puppet_drives_a_mesh() {
    let line =
        r#"integrations/conformance/with-mesh "$0" integrations/puppet/test check_conformance"#;
    assert_passes(&PUPPET_TOOLS, line);
}

#[test]
fn the_puppet_module_passes_its_lints_and_keeps_the_cap_on_ten_nodes() {
    assert_passes(&PUPPET_TOOLS, r#"integrations/puppet/test "$0""#);
}

#[test]
fn chef_drives_a_mesh() {
    assert_passes(&["curl", "python3", "ruby", "rubocop"], r#"integrations/chef/test "$0""#);
}

#[test]
fn the_decoders_withstand_a_minute_of_fuzzing_each() {
    assert_passes(&["c++"], "protocol/fuzz/run 60 frames log releases");
}

#[test]
fn the_readers_of_files_withstand_a_minute_of_fuzzing_each() {
    assert_passes(&["c++"], "protocol/fuzz/run 60 baton_toml node_toml variables haproxy_cfg");
}
