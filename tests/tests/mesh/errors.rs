//! User errors: each gets a clear message and an exit code, and changes nothing.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::process::Command;

use baton_tests::binaries::{baton, run};
use baton_tests::mesh::{TestMesh, wait};
use serde_json::Value;

#[test]
fn invalid_deployments_are_rejected_and_change_nothing() {
    let mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let rollouts = || mesh.json(0, "rollout show -g web").unwrap()["id"].clone();
    let before = rollouts();

    let zero = mesh.cli(0, &["group", "set", "web", "--max-unavailable", "10%"]).assert_code(2);
    assert!(
        zero.stderr.contains("rounds down to 0") && zero.stderr.contains("34%"),
        "{}",
        zero.stderr
    );

    let file = mesh.data_dir(0).join("baton.toml");
    let no_dir = mesh.cli(0, &["deploy", file.to_str().unwrap(), "-g", "web"]).assert_code(2);
    assert!(no_dir.stderr.contains("is neither a directory"), "{}", no_dir.stderr);

    let escaping = mesh.release("v9", "");
    std::os::unix::fs::symlink("/etc/passwd", format!("{escaping}/way-out")).unwrap();
    let escapes =
        mesh.cli(0, &["deploy", &escaping, "-g", "web", "--version", "v9"]).assert_code(2);
    assert!(escapes.stderr.contains("way-out"), "{}", escapes.stderr);

    let changed = mesh.release("v1", "");
    std::fs::write(format!("{changed}/data"), "other").unwrap();
    let taken = mesh.cli(0, &["deploy", &changed, "-g", "web", "--version", "v1"]).assert_code(2);
    assert!(taken.stderr.contains("other contents"), "{}", taken.stderr);

    let nobody = mesh.cli(0, &["deploy", "v1", "-g", "nosuch"]).assert_code(2);
    assert!(nobody.stderr.contains("nosuch"), "{}", nobody.stderr);

    assert_eq!(rollouts(), before, "no rollout was made");
    mesh.assert_version("v1");

    let same = mesh.release("v1", "");
    let nothing_to_do =
        mesh.cli(0, &["deploy", &same, "-g", "web", "--version", "v1"]).assert_code(0);
    assert!(nothing_to_do.stdout.contains("it was here already"), "{}", nothing_to_do.stdout);
}

#[test]
fn operator_commands_are_validated_applied_and_audited() {
    let mesh = TestMesh::start(4, "1");
    let in_json = |arguments: &[&str]| {
        let output = mesh.cli(0, &[arguments, &["-o", "json"]].concat()).assert_code(0);
        serde_json::from_str::<Value>(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };
    let cap = |arguments: &[&str]| {
        let groups = in_json(&[&["group", "set", "web"], arguments].concat());
        (groups[0]["max_unavailable"].as_str().unwrap().to_owned(), groups[0]["limit"].clone())
    };
    // `--allow-half` stays set when the cap changes, until it is revoked.
    let two = mesh.cli(0, &["group", "set", "web", "--max-unavailable", "2"]).assert_code(2);
    assert!(two.stderr.contains("allow-half"), "{}", two.stderr);
    assert_eq!(cap(&["--max-unavailable", "2", "--allow-half"]).1, 2);
    assert_eq!(cap(&["--min-healthy", "1s"]).1, 2);
    assert_eq!(cap(&["--max-unavailable", "2"]).1, 2);
    mesh.cli(0, &["group", "set", "web", "--allow-half=false"]).assert_code(2);
    assert_eq!(cap(&["--max-unavailable", "1", "--allow-half=false"]).1, 1);

    let never = mesh.cli(0, &["rollout", "show", "-g", "web", "--wait"]).assert_code(2);
    assert!(never.stderr.contains("no rollout"), "{}", never.stderr);
    let nobody = mesh.cli(0, &["server", "remove", "no such"]).assert_code(2);
    assert!(nobody.stderr.contains("is not a name"), "{}", nobody.stderr);
    let permit = ["rollout", "override", "26", "--fenced", "--reason", "x"];
    let permit = mesh.cli(0, &permit).assert_code(2);
    assert!(permit.stderr.contains("p26.0"), "{}", permit.stderr);

    mesh.deploy("v1");
    let voters = in_json(&["status"])["voters"].clone();
    let voters: Vec<_> = voters.as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let names = mesh.nodes.iter().map(|node| node.name.as_str());
    let spare = names.clone().find(|name| !voters.contains(name)).unwrap();
    let quarantined = in_json(&["server", "quarantine", spare, "-g", "web"]);
    assert_eq!(quarantined["quarantined"], true);
    mesh.cli(0, &["server", "quarantine", spare, "-g", "web", "--end"]).assert_code(0);
    assert_eq!(in_json(&["server", "remove", spare])["removed"], spare);
    let audit = in_json(&["audit"]);
    let removed = format!("\"remove {spare} from the mesh\"");
    assert!(audit.to_string().contains(&removed), "{audit}");
}

#[test]
fn api_errors_all_have_the_same_format() {
    let mesh = TestMesh::start(1, "1");
    let socket = mesh.data_dir(0).join("baton.sock");
    let send = |request: &str| {
        let mut stream = UnixStream::connect(&socket).unwrap();
        stream.write_all(request.replace('\n', "\r\n").as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let error: Value = serde_json::from_str(body).unwrap_or_else(|_| panic!("{response}"));
        assert!(error["error"].is_string() && error["kind"].is_string(), "{response}");
        head.split(' ').nth(1).unwrap().to_owned()
    };
    let head = "host: x\nconnection: close\ncontent-type: application/json\n";
    let post = |path: &str, body: &str| {
        send(&format!("POST {path} HTTP/1.1\n{head}content-length: {}\n\n{body}", body.len()))
    };
    assert_eq!(post("/v1/rollouts", "{"), "422");
    assert_eq!(post("/v1/groups/web", "{\"max_unavailabel\": \"1\"}"), "422");
    assert_eq!(post("/v1/status", ""), "422");
    assert_eq!(send(&format!("GET /v1/logs/web?lines=many HTTP/1.1\n{head}\n")), "422");
    assert_eq!(send(&format!("GET /v1/nothing HTTP/1.1\n{head}\n")), "404");
    let mode = std::fs::metadata(&socket).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "{mode:o}");
}

#[test]
fn invalid_config_is_reported_in_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("baton.toml");
    let node = |text: &str| {
        std::fs::write(&config, text).unwrap();
        let output = run(Command::new(baton()).arg("daemon").arg("--config").arg(&config));
        assert_ne!(output.code, 0, "{text}");
        assert_eq!(output.stderr.trim().lines().count(), 1, "{}", output.stderr);
        output.stderr
    };
    let data_dir = format!("data_dir = \"{}\"\n", dir.path().join("data").display());

    let unknown = node(&format!("{data_dir}lisen = \"127.0.0.1:1\"\n"));
    assert!(unknown.contains("lisen") && unknown.contains("listen"), "{unknown}");

    let file = dir.path().join("token");
    std::fs::write(&file, "btn1.abc").unwrap();
    let token = node(&format!("{data_dir}token_file = {file:?}\n"));
    assert!(token.contains("the token is incomplete"), "{token}");

    let no_mesh = node(&data_dir);
    assert!(no_mesh.contains("baton init"), "{no_mesh}");

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let data = dir.path().join("data");
    run(Command::new(baton()).args(["init", "test", "--data-dir"]).arg(&data)).assert_code(0);
    let in_use = node(&format!("{data_dir}agent_check = \"off\"\nlisten = \"{address}\"\n"));
    assert!(in_use.contains(&address), "{in_use}");
}

#[test]
fn status_counts_serving_nodes_and_plan_reports_blockers() {
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    mesh.deploy("v2");
    mesh.settle();
    let serving =
        |mesh: &TestMesh, at| mesh.json(at, "status").unwrap()["groups"][0]["serving"].clone();
    for at in 0..3 {
        let rollout = mesh.json(at, "rollout show -g web").unwrap();
        let nodes = rollout["nodes"].as_array().unwrap();
        assert!(nodes.iter().all(|node| node["condition"] == "available"), "{rollout}");
        assert_eq!(serving(&mesh, at), 3);
    }

    let refused = |mesh: &TestMesh, at, what: &str| {
        mesh.cli(at, &["plan", what, "-g", "web"]).assert_code(2).stdout
    };
    let old = refused(&mesh, 0, "v1");
    assert!(old.contains("not newer"), "{old}");
    let good = mesh.release("v3", "");
    let plan_as = |source: &str, version: &str, code| {
        mesh.cli(0, &["plan", source, "-g", "web", "--version", version]).assert_code(code).stdout
    };
    let taken = plan_as(&good, "v1", 2);
    assert!(taken.contains("web v1 exists with other contents"), "{taken}");
    let source_of = |version| format!("{}/source-{version}", mesh.dir().display());
    assert!(plan_as(&source_of("v1"), "v1", 2).contains("not newer"));
    assert!(plan_as(&source_of("v2"), "v2", 0).contains("already on this release: n1, n2, n3"));
    let elsewhere = refused(&mesh, 1, &good);
    assert!(elsewhere.contains("no key to sign releases"), "{elsewhere}");
    std::fs::remove_file(format!("{good}/baton.toml")).unwrap();
    let inherited = mesh.cli(0, &["plan", &good, "-g", "web"]).assert_code(0).stdout;
    assert!(inherited.contains("baton deploy copies that of release"), "{inherited}");
    std::fs::write(format!("{good}/baton.toml"), "").unwrap();
    let incomplete = refused(&mesh, 0, &good);
    assert!(incomplete.contains("baton.toml"), "{incomplete}");

    mesh.kill_daemon(2);
    wait("the third is not counted as serving", || (serving(&mesh, 0) == 2).then_some(()));
    let off = refused(&mesh, 0, "v2");
    assert!(off.contains("n3 cannot be reached"), "{off}");
}
