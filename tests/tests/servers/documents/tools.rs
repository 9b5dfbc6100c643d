//! Ansible, Puppet and Chef apply the same group document. No server can log in to another.
//!
//! Puppet and the runner for Chef's recipes run on the host, with a `baton` wrapper that forwards
//! to one server over ssh.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use baton_tests::binaries::run;
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::package::uncompressed_package;
use baton_tests::skip::skip;

use super::{assert_healthy, start};
use crate::ansible::{AnsibleController, SCRIPT};
use crate::groups::run_on_laptop;

const INTEGRATIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../integrations");

const SERVERS: [&str; 3] = ["lb1", "web1", "web2"];

/// Has a tool create the group and add a server. `converge` runs the tool on all servers, and
/// returns whether it has changed anything.
fn check_tool_converges(converge: impl Fn(&AnsibleController<'_>, &str) -> bool) {
    let Some(lab) = start(&SERVERS) else { return };
    let directory = tempfile::tempdir().unwrap();
    let controller =
        AnsibleController { lab: &lab, directory: directory.path(), started: Instant::now() };
    lab.allow_ssh("web1");
    controller.prepare(&uncompressed_package());
    lab["web1"].output("rm .ssh/id_ed25519");
    let document = |servers: &str| {
        format!(
            r#"{{"name": "web", "kind": "static", "servers": [{servers}], "port": 8000, "balancers": ["lb1"], "domains": ["shop.example"], "policy": {{"min_healthy": "1s"}}}}"#
        )
    };
    assert!(converge(&controller, &document(r#""web1""#)));
    run_on_laptop(&lab, "rm * && echo hello >index.html && baton new && baton deploy", 0);
    let grown = document(r#""web1", "web2""#);
    assert!(converge(&controller, &grown));
    assert_eq!(lab[LAPTOP].output("curl -sSf https://shop.example/"), "hello");
    assert_eq!(lab["lb1"].output("curl -sSf web2:8000"), "hello");
    assert!(!converge(&controller, &grown), "the second run changes something");
    assert_healthy(&lab);
}

/// Returns a shell command in which `baton` runs on `server`, over ssh.
fn shell_with_remote_baton(lab: &Lab, directory: &Path, server: &str, line: &str) -> Command {
    let (here, address) = (directory.display(), lab[server].address);
    let ssh = format!(
        "#!/bin/sh\nexec ssh -i {here}/id_ed25519 -o HostKeyAlias={server} -o UserKnownHostsFile={here}/known_hosts root@{address} baton \"$@\"\n"
    );
    std::fs::write(directory.join("baton"), ssh).unwrap();
    let mut command = Command::new("bash");
    command.current_dir(directory).args([
        "-c",
        &format!(
            "chmod +x baton && touch mesh && export PATH=$PWD:$PATH BATON_DATA_DIR=$PWD && {line}"
        ),
    ]);
    command
}

/// Runs the `role` on each server, and then the `group` on the first one. Returns all output.
fn run_on_each_server(
    controller: &AnsibleController<'_>,
    line: &str,
    role: &str,
    group: &str,
) -> String {
    let runs = SERVERS.map(|server| (server, role)).into_iter().chain([(SERVERS[0], group)]);
    let output = String::from_iter(runs.map(|(server, code)| {
        controller.write("code", &code.replace("\": ", "\" => "));
        run(&mut shell_with_remote_baton(controller.lab, controller.directory, server, line))
            .assert_code(0)
            .stdout
    }));
    println!("{output}");
    output
}

#[test]
fn ansible_makes_a_group_and_adds_a_server() {
    if run(Command::new(SCRIPT).arg("true")).code != 0 {
        return skip("Ansible cannot be installed");
    }
    check_tool_converges(|controller, document| {
        let role = format!(
            "{{role: baton.mesh.server, baton_mesh: acme, baton_founder: lb1, baton_package: baton.deb, baton_documents: [{document}]}}"
        );
        let task = format!("{{baton.mesh.group: {{name: web, document: {document}}}}}");
        controller.write("group.yml", &format!("- {{hosts: 'web:balancers', roles: [{role}]}}\n- {{hosts: lb1, gather_facts: false, tasks: [{task}]}}\n"));
        controller.run_playbook(&["group.yml"]).matches("changed=0 ").count() != SERVERS.len()
    });
}

#[test]
fn puppet_makes_a_group_and_adds_a_server() {
    if Command::new("puppet").arg("--version").output().is_err() {
        return skip("puppet is missing");
    }
    let line = format!(
        "mkdir -p modules && ln -sfn {INTEGRATIONS}/puppet modules/baton && puppet apply --detailed-exitcodes --color=false --facts_terminus=memory \
         --no-report --modulepath=$PWD/modules --{{conf,code,var,log,run,ssl,public}}dir=$PWD -e \"$(cat code)\" || {{ test $? = 2 && echo updated:; }}"
    );
    check_tool_converges(|controller, document| {
        let role =
            format!("baton_preparation {{ 'web': ensure => present, document => {document} }}");
        run_on_each_server(
            controller,
            &line,
            &role,
            &format!("baton_group {{ 'web': document => {document} }}"),
        )
        .contains("updated:")
    });
}

#[test]
fn chef_makes_a_group_and_adds_a_server() {
    if Command::new("ruby").arg("--version").output().is_err() {
        return skip("ruby is missing");
    }
    let line = format!("ruby {INTEGRATIONS}/conformance/run_recipe.rb {INTEGRATIONS}/chef . <code");
    check_tool_converges(|controller, document| {
        let role = format!("baton_server('baton') {{ documents [{document}] }}");
        run_on_each_server(
            controller,
            &line,
            &role,
            &format!("baton_group('web') {{ document({document}) }}"),
        )
        .contains("updated:")
    });
}
