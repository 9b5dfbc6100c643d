//! Voters that are slow, that receive but cannot send, or whose clocks are wrong.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use baton_tests::binaries::{baton, libfaketime};
use baton_tests::mesh::{MeshOptions, TestMesh, wait};
use baton_tests::namespace::Namespace;
use baton_tests::ports::free_port;
use baton_tests::prober::PortProber;

/// Returns a voter that does not lead.
fn follower(mesh: &TestMesh) -> usize {
    let leader = mesh.leader();
    (1..mesh.nodes.len()).find(|index| *index != leader && mesh.is_voter(*index)).unwrap()
}

#[test]
fn slow_voter_does_not_block_a_rollout() {
    let mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let (slow, prober) = (follower(&mesh), PortProber::start(&mesh.ports()));
    std::thread::scope(|scope| {
        let deploy = scope.spawn(|| mesh.deploy("v2"));
        while !deploy.is_finished() {
            mesh.freeze(slow);
            std::thread::sleep(Duration::from_millis(400));
            mesh.thaw(slow);
            std::thread::sleep(Duration::from_millis(100));
        }
        deploy.join().unwrap();
    });
    assert_eq!(prober.finish().max_down, 1);
}

/// Third voter, in a network namespace of its own. It runs no service.
struct Witness(Child);

impl Witness {
    fn join(mesh: &TestMesh, namespace: &Namespace) -> Self {
        let dir = mesh.dir().join("witness");
        std::fs::create_dir(&dir).unwrap();
        let founder = std::fs::read_to_string(mesh.data_dir(0).join("baton.toml")).unwrap();
        let listen = founder.lines().find_map(|line| line.strip_prefix("listen = ")).unwrap();
        let token =
            mesh.cli(0, &["token", "--address", listen.trim_matches('"')]).assert_code(0).stdout;
        let token_file = dir.join("token");
        std::fs::write(&token_file, token).unwrap();
        let text = format!(
            "data_dir = \"{}\"\nname = \"w\"\nlisten = \"{}:{}\"\nagent_check = \"off\"\n\
             witness = true\ntoken_file = {:?}\n",
            dir.display(),
            namespace.inside,
            free_port(),
            token_file,
        );
        std::fs::write(dir.join("baton.toml"), text).unwrap();
        let mut daemon = namespace.command(baton());
        daemon.args(["daemon", "--config"]).arg(dir.join("baton.toml"));
        daemon.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let witness = Self(daemon.spawn().unwrap());
        wait("the witness votes", || {
            let status = mesh.json(0, "status")?;
            (status["voters"].as_array()?.len() == 3).then_some(())
        });
        witness
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn voter_that_cannot_send_blocks_nothing_and_votes_again_later() {
    let Some(namespace) = Namespace::new() else { return };
    let mut mesh = TestMesh::start_with(MeshOptions {
        nodes: 2,
        address: &namespace.outside,
        ..MeshOptions::default()
    });
    mesh.deploy("v1");
    let _witness = Witness::join(&mesh, &namespace);
    namespace.mute();
    let prober = PortProber::start(&mesh.ports());
    mesh.deploy("v2");
    assert_eq!(prober.finish().max_down, 1);
    namespace.unmute();
    // Now only the first node and the witness are left as a majority.
    mesh.kill_daemon(1);
    let set = ["group", "set", "web", "--min-healthy", "2s"];
    wait("the witness votes again", || (mesh.cli(0, &set).code == 0).then_some(()));
}

/// The clocks jump while the daemons run, in the middle of a rollout.
#[test]
fn clocks_that_jump_a_day_back_or_a_year_ahead_change_nothing() {
    let Some(library) = libfaketime() else { return };
    let mut mesh = TestMesh::start(4, "1");
    mesh.deploy("v1");
    let clock = |mesh: &TestMesh, index| mesh.data_dir(index).with_extension("clock");
    let set =
        |mesh: &TestMesh, index, offset: &str| std::fs::write(clock(mesh, index), offset).unwrap();
    for index in 0..4 {
        set(&mesh, index, "+0");
        mesh.kill_daemon(index);
        let mut daemon = Command::new(baton());
        daemon
            .env("LD_PRELOAD", &library)
            .env("FAKETIME_TIMESTAMP_FILE", clock(&mesh, index))
            .envs([("FAKETIME_NO_CACHE", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        mesh.launch(index, &mut daemon);
    }
    mesh.settle();
    let prober = PortProber::start(&mesh.ports());
    let (leader, other) = (mesh.leader(), follower(&mesh));
    for (version, index, offset) in
        [("v2", leader, "+365d"), ("v3", other, "-1d"), ("v4", leader, "-1d")]
    {
        let source = mesh.release(version, "");
        let deploy = ["deploy", &source, "-g", "web", "--version", version, "--no-wait"];
        mesh.cli(0, &deploy).assert_code(0);
        mesh.holder(0);
        set(&mesh, index, offset);
        mesh.cli(0, &["rollout", "show", "-g", "web", "--wait", "--timeout", "60s"]).assert_code(0);
        mesh.assert_version(version);
    }
    assert_eq!(prober.finish().max_down, 1);
}

#[test]
fn leadership_returns_to_the_only_voter_that_reaches_all() {
    let mut mesh = TestMesh::start(1, "1");
    for _ in 0..2 {
        // Nothing listens at the advertised address, as behind NAT.
        let advertise = format!("advertise = ['127.0.0.1:{}']", free_port());
        mesh.add_node_with(|data_dir| {
            let path = data_dir.join("baton.toml");
            let config = std::fs::read_to_string(&path).unwrap();
            std::fs::write(path, format!("{advertise}\n{config}")).unwrap();
        });
    }
    let status = wait("three voters and a missing link", || {
        let status = mesh.json(0, "status")?;
        let has_gap = status["missing_links"] == serde_json::json!([["n2", "n3"]]);
        (has_gap && status["voters"].as_array()?.len() == 3).then_some(status)
    });
    assert_eq!(status["voters_to_spare"], 0);
    let text = mesh.cli(0, &["status"]).stdout;
    assert!(text.contains("no connection between n2 and n3"), "{text}");

    // Any of the three may win the election.
    mesh.kill_daemon(0);
    mesh.start_daemon(0);
    wait("the first node leads", || (mesh.json(0, "status")?["leader"] == "n1").then_some(()));
    mesh.deploy("v1");
    mesh.assert_version("v1");
}
