//! Keys that sign releases outside the mesh, as a CI system does, and keys that sign operator
//! commands.

use std::process::Command;

use baton_tests::binaries::{ExitOutput, baton, run, run_with_input};
use baton_tests::guide::{command, exact_steps};
use baton_tests::mesh::{TestMesh, wait};

const GUIDE: &str = include_str!("../../steps/releases.txt");
const KEYS: &str = include_str!("../../steps/keys.txt");

/// Signs a version of the service `web`, as a machine outside the mesh would. Returns the path of
/// the release file and the command's result.
fn sign(mesh: &TestMesh, version: &str, key: &str) -> (String, ExitOutput) {
    let source = mesh.release(version, "");
    let file = mesh.dir().join(format!("{version}.release")).to_str().unwrap().to_owned();
    let mut sign = Command::new(baton());
    sign.env("BATON_KEY", key).args([
        "release",
        "sign",
        &source,
        "--version",
        version,
        "--to",
        &file,
    ]);
    (file, run(&mut sign))
}

/// Gives a node a key, and restarts its daemon.
fn use_key(mesh: &mut TestMesh, at: usize, key: &str) {
    run_with_input(&mut mesh.command(at, &["key", "use"]), key).assert_code(0);
    restart(mesh, at);
}

fn restart(mesh: &mut TestMesh, at: usize) {
    mesh.kill_daemon(at);
    mesh.start_daemon(at);
    mesh.settle();
}

#[test]
fn server_submits_only_commands_that_its_key_allows() {
    let mut mesh = TestMesh::start(3, "1");
    std::fs::remove_file(mesh.data_dir(1).join("signing.key")).unwrap();
    restart(&mut mesh, 1);
    let set_policy = ["group", "set", "web", "--min-healthy", "2s"];
    let refused = mesh.cli(1, &set_policy).assert_code(2).stderr;
    assert!(refused.contains("baton key new NAME --group web"), "{refused}");
    mesh.cli(1, &["drain", "n3"]).assert_code(2);
    // Each server may take itself out of service.
    mesh.cli(1, &["drain", "n2"]).assert_code(0);
    mesh.cli(1, &["return", "n2"]).assert_code(0);

    let create = ["key", "new", "web-team", "--group", "web"];
    let key = mesh.cli(0, &create).assert_code(0).stdout;
    use_key(&mut mesh, 1, &key);
    mesh.cli(1, &set_policy).assert_code(0);
    let audit = mesh.cli(2, &["audit"]).assert_code(0).stdout;
    assert!(audit.contains("web-team"), "{audit}");
    let refused = mesh.cli(1, &["drain", "n3"]).assert_code(2).stderr;
    assert!(refused.contains("web-team of this server may sign commands about web"), "{refused}");
    mesh.cli(0, &["key", "remove", "web-team"]).assert_code(0);
    let refused = mesh.cli(1, &set_policy).assert_code(2).stderr;
    assert!(refused.contains("the key web-team") && refused.contains("revoked"), "{refused}");
}

#[test]
fn a_ci_system_releases_its_own_service_until_its_key_is_revoked() {
    let mesh = TestMesh::start(3, "1");
    let create = |name, service| {
        let created = mesh.cli(0, &["key", "new", name, "--service", service]).assert_code(0);
        created.stdout.trim().to_owned()
    };
    let (own, other) = (create("ci", "web"), create("billing-ci", "billing"));

    // The second server has no key for releases.
    let (file, signed) = sign(&mesh, "v1", &own);
    signed.assert_code(0);
    mesh.cli(1, &["deploy", &file, "-g", "web"]).assert_code(0);
    mesh.assert_version("v1");
    let (_, refused) = sign(&mesh, "v2", &other);
    assert!(refused.assert_code(2).stderr.contains("may sign releases of billing"));
    let stranger = mesh.dir().join("other");
    run(Command::new(baton()).args(["init", "other", "--data-dir"]).arg(&stranger)).assert_code(0);
    let foreign = std::fs::read_to_string(stranger.join("signing.key")).unwrap();
    let (file, signed) = sign(&mesh, "v3", &foreign);
    signed.assert_code(0);
    let refused = mesh.cli(1, &["deploy", &file, "-g", "web"]).assert_code(2);
    assert!(refused.stderr.contains("no key of this mesh has signed"), "{}", refused.stderr);

    let (file, signed) = sign(&mesh, "v4", &own);
    signed.assert_code(0);
    mesh.cli(1, &["release", "seed", &file]).assert_code(0);
    mesh.cli(0, &["key", "remove", "ci"]).assert_code(0);
    for what in ["v4", &file] {
        let refused = mesh.cli(0, &["deploy", what, "-g", "web"]).assert_code(2);
        assert!(refused.stderr.contains("the key ci"), "{}", refused.stderr);
    }
    let status = mesh.cli(2, &["status"]).assert_code(0).stdout;
    assert!(status.contains("web runs v1: the key ci"), "{status}");
    mesh.cli(2, &["restart", "-g", "web"]).assert_code(0);

    // Another server gets a key of its own, and signs the same files again.
    let [make_key, store_key] = exact_steps(KEYS, "Give a server a key");
    store_key
        .run_in_mesh_with_input(&mesh, &make_key.run_in_mesh(&mesh).assert_code(0).stdout)
        .assert_code(0);
    let mut mesh = mesh;
    restart(&mut mesh, 1);
    let source = mesh.release("v4", "");
    mesh.cli(1, &["deploy", &source, "-g", "web", "--version", "v4"]).assert_code(0);
    mesh.assert_version("v4");
}

#[test]
fn misspelled_group_and_empty_secret_are_reported() {
    let mesh = TestMesh::start(1, "1");
    let made = mesh.cli(0, &["key", "new", "ci", "--service", "web", "--deploy", "web,wbe"]);
    let warnings = made.assert_code(0).stderr;
    assert!(warnings.contains("no group wbe") && !warnings.contains("no group web"), "{warnings}");

    let sign = ["release", "sign", &mesh.release("v1", ""), "--version", "v1"];
    let refused = run(mesh.command(0, &sign).env("BATON_KEY", "\n")).assert_code(2).stderr;
    assert!(refused.contains("BATON_KEY is not set, or empty: pass the secret"), "{refused}");
}

#[test]
fn a_release_file_is_signed_deployed_and_revoked_as_the_guide_says() {
    let mesh = TestMesh::start(1, "1");
    mesh.cli(0, &["group", "set", "web", "--allow-downtime"]).assert_code(0);
    let key = command(GUIDE, "baton key new github").run_in_mesh(&mesh).assert_code(0).stdout;
    std::fs::rename(mesh.release("v42", ""), mesh.dir().join("build")).unwrap();
    run(&mut mesh.shell(0, r#"sed -i 's/^service = .*/service = "shop"/' build/baton.toml"#))
        .assert_code(0);
    let sign = GUIDE.lines().find(|line| line.starts_with("baton release sign ")).unwrap();
    run(mesh.shell(0, sign).env("BATON_KEY", key.trim()).env_remove("BATON_DATA_DIR"))
        .assert_code(0);
    let [deploy] = exact_steps(GUIDE, "Without a connection to the servers");
    deploy.run_in_mesh(&mesh).assert_code(0);
    mesh.assert_version("v42");

    let [revoke] = exact_steps(KEYS, "If a key was stolen");
    revoke.run_in_mesh(&mesh).assert_code(0);
    assert!(deploy.run_in_mesh(&mesh).assert_code(2).stderr.contains("the key github"));
    mesh.assert_version("v42");
}

#[test]
fn token_limits_groups_and_withdrawn_token_admits_nobody() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.renew_token(0, &["--group", "billing"]);
    let new = mesh.add_node(); // its configuration names the group web
    let status = wait("the status says what the token lacks", || {
        let status = mesh.cli(new, &["status"]).stdout;
        status.contains("baton server allow").then_some(status)
    });
    let command = status.split("baton ").find(|text| text.starts_with("server allow")).unwrap();
    let args: Vec<_> = command.split_whitespace().take(5).collect();
    mesh.cli(0, &args).assert_code(0);
    wait("it is in the group", || {
        (mesh.json(0, "status")?["groups"][0]["members"] == 4).then_some(())
    });

    let tokens = mesh.json(0, "token list").unwrap();
    let billing = |entry: &&serde_json::Value| entry["groups"] == serde_json::json!(["billing"]);
    let token = tokens.as_array().unwrap().iter().find(billing).unwrap();
    assert_eq!((&token["uses"], &token["admitted"]), (&99.into(), &1.into()), "{tokens}");
    let id = token["token"].as_str().unwrap()[..12].to_owned();
    mesh.cli(1, &["token", "remove", &id]).assert_code(0);
    assert!(mesh.cli(2, &["token", "list"]).assert_code(0).stdout.contains("withdrawn"));
    let late = mesh.add_node();
    wait("it is not admitted", || {
        mesh.cli(late, &["status"]).stdout.contains("the join token was withdrawn").then_some(())
    });
    assert!(!mesh.data_dir(new).join("token").exists(), "nobody can read the used token");
}
