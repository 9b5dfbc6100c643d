//! Operator commands during a rollout: at every step of a node that holds a permit, and two
//! commands at once.

use baton_tests::mesh::{TestMesh, wait};
use baton_tests::prober::{PortProber, probe};

/// Starts a rollout of `version`, and returns the last node, frozen at `step`.
fn deploy_until(mesh: &mut TestMesh, version: &str, step: &str) -> usize {
    let index = mesh.nodes.len() - 1;
    mesh.kill_daemon(index);
    mesh.start_with_failpoint(index, step);
    mesh.settle();
    let source = mesh.release(version, "");
    mesh.cli(0, &["deploy", &source, "-g", "web", "--version", version, "--no-wait"])
        .assert_code(0);
    wait(&format!("the holder is at {step}"), || mesh.is_frozen(index).then_some(()));
    index
}

fn wait_for_end(mesh: &TestMesh, code: i32) {
    mesh.cli(0, &["rollout", "show", "-g", "web", "--wait", "--timeout", "60s"]).assert_code(code);
}

fn wait_for_no_permits(mesh: &TestMesh) {
    wait("no permit is open", || {
        let permits = mesh.json(0, "permit list")?;
        permits.as_array()?.is_empty().then_some(())
    });
}

fn rollout_command(mesh: &TestMesh, subcommand: &str) {
    mesh.cli(0, &["rollout", subcommand, "-g", "web"]).assert_code(0);
}

#[test]
fn pause_and_resume_at_any_step_end_in_the_new_version() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v0");
    let prober = PortProber::start(&mesh.ports());
    for (version, step) in [("v1", "Granted"), ("v2", "Stopped"), ("v3", "Proven")] {
        let index = deploy_until(&mut mesh, version, step);
        rollout_command(&mesh, "pause");
        mesh.thaw(index);
        wait_for_no_permits(&mesh);
        rollout_command(&mesh, "resume");
        wait_for_end(&mesh, 0);
        mesh.assert_version(version);
    }
    assert_eq!(prober.finish().max_down, 1);
}

#[test]
fn a_rollback_at_any_step_ends_in_the_old_version() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v0");
    let prober = PortProber::start(&mesh.ports());
    for (version, step) in [("v1", "Begun"), ("v2", "Drained"), ("v3", "Started")] {
        let index = deploy_until(&mut mesh, version, step);
        mesh.cli(0, &["rollback", "-g", "web", "--no-wait"]).assert_code(0);
        mesh.thaw(index);
        wait_for_end(&mesh, 3);
        mesh.assert_version("v0");
    }
    assert_eq!(prober.finish().max_down, 1);
}

#[test]
fn abort_at_any_step_finishes_begun_restarts_and_starts_none() {
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v0");
    let prober = PortProber::start(&mesh.ports());
    for (version, step, begun) in
        [("v1", "Granted", false), ("v2", "BegunRecorded", true), ("v3", "Ready", true)]
    {
        let index = deploy_until(&mut mesh, version, step);
        let before: Vec<_> = mesh.ports().into_iter().take(index).map(probe).collect();
        let holder_version = probe(mesh.nodes[index].service_port);
        rollout_command(&mesh, "abort");
        mesh.thaw(index);
        wait_for_no_permits(&mesh);
        let after: Vec<_> = mesh.ports().into_iter().take(index).map(probe).collect();
        assert_eq!(after, before, "nobody else is touched after the abort");
        let now = probe(mesh.nodes[index].service_port);
        assert_eq!(now, if begun { Some(version.to_owned()) } else { holder_version }, "at {step}");
    }
    assert_eq!(prober.finish().max_down, 1);
}

#[test]
fn one_of_two_concurrent_deploys_is_rejected() {
    let mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    for version in ["v2", "v3"] {
        mesh.cli(0, &["release", "seed", &mesh.release(version, ""), "--version", version])
            .assert_code(0);
    }
    let deploy =
        |index, version| mesh.command(index, &["deploy", version, "-g", "web", "--no-wait"]);
    let (mut one, mut other) = (deploy(0, "v2"), deploy(1, "v3"));
    let (mut one, mut other) = (one.spawn().unwrap(), other.spawn().unwrap());
    let codes = [one.wait().unwrap().code().unwrap(), other.wait().unwrap().code().unwrap()];
    let winner = match codes {
        [0, 5] => "v2",
        [5, 0] => "v3",
        _ => panic!("exit codes {codes:?}"),
    };
    wait_for_end(&mesh, 0);
    mesh.assert_version(winner);
}

#[test]
fn lowering_cap_below_open_permits_revokes_none_and_grants_none() {
    let mut mesh = TestMesh::start(5, "2");
    mesh.deploy("v1");
    mesh.deploy("v2");
    // Choose nodes that do not vote, so that the quorum remains while they are frozen.
    let holders: Vec<_> = (1..5).filter(|index| !mesh.is_voter(*index)).take(2).collect();
    for index in holders.clone() {
        mesh.kill_daemon(index);
        mesh.start_with_failpoint(index, "Drained");
    }
    mesh.settle();
    // A rollback to a proven release updates two nodes at once from the beginning.
    mesh.cli(0, &["rollback", "-g", "web", "--to", "v1", "--no-wait"]).assert_code(0);
    wait("both are at their step", || {
        holders.iter().all(|index| mesh.is_frozen(*index)).then_some(())
    });
    mesh.cli(0, &["group", "set", "web", "--max-unavailable", "1"]).assert_code(0);
    // Probe only from now on: before, two others may have been down at once.
    let mut others = mesh.ports();
    others.retain(|port| !holders.iter().any(|index| mesh.nodes[*index].service_port == *port));
    let prober = PortProber::start(&others);
    let open = mesh.json(0, "permit list").unwrap().as_array().unwrap().len();
    assert_eq!(open, 2, "nothing is taken back");
    for index in holders {
        mesh.thaw(index);
    }
    wait_for_end(&mesh, 0);
    mesh.assert_version("v1");
    assert!(prober.finish().max_down <= 1, "the others were restarted under the new cap");
}

#[test]
fn rollout_completes_if_members_change_while_a_permit_is_open() {
    let mut mesh = TestMesh::start(5, "1");
    mesh.deploy("v0");
    let index = deploy_until(&mut mesh, "v1", "Started");
    let prober = PortProber::start(&mesh.ports());
    let removed = (1..index).find(|index| !mesh.is_voter(*index)).unwrap();
    let name = mesh.nodes[removed].name.clone();
    mesh.kill_daemon(removed);
    mesh.cli(0, &["server", "remove", &name]).assert_code(0);
    mesh.renew_token(0, &[]); // the removal has withdrawn the old one
    let added = mesh.add_node();
    wait("the group has the new one", || {
        let groups = mesh.json(0, "status")?["groups"].clone();
        let web = groups.as_array()?.iter().find(|it| it["name"] == "web")?.clone();
        (web["members"] == 5).then_some(())
    });
    mesh.thaw(index);
    wait_for_end(&mesh, 0);
    mesh.nodes.remove(removed);
    wait("the new one serves", || probe(mesh.nodes[added - 1].service_port));
    mesh.assert_version("v1");
    assert!(prober.finish().max_down <= 1);
}
