//! Deployments by a machine outside the mesh, such as a CI runner.

mod permissions;
mod pipelines;
mod uploads;

use std::path::Path;
use std::process::{Child, Command, Stdio};

use baton_api::upload::{UploadRequest, with_length};
use baton_base::codec;
use baton_base::id::{Generation, LogIndex, NodeId, ReleaseId};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::compression::Encoding;
use baton_mesh::trust::credential::Signer;
use baton_node::server::remote;
use baton_rollout::group::log_access::LogAccessPass;
use baton_rollout::log::command::{ClusterCommand as LogCommand, NewRollout};
use baton_rollout::log::signed_command::{CommandEnvelope, ExternallySignedCommand};
use baton_rollout::rollout::state::RolloutDirection;
use baton_tests::binaries::{ExitOutput, baton, run};
use baton_tests::mesh::{TestMesh, wait};
use baton_tests::ports::free_port;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Starts a mesh whose second node accepts deployments from outside, and returns that node's
/// address. The node has no key for operator commands.
pub(crate) fn start_remote_mesh() -> (TestMesh, String) {
    let mut mesh = TestMesh::start(3, "1");
    let address = format!("127.0.0.1:{}", free_port());
    mesh.kill_daemon(1);
    std::fs::remove_file(mesh.data_dir(1).join("signing.key")).unwrap();
    mesh.launch(1, Command::new(baton()).env("BATON_REMOTE_LISTEN", &address));
    mesh.settle();
    (mesh, address)
}

pub(crate) fn new_key(mesh: &TestMesh, name: &str, service: &str, group: &str) -> String {
    let create = ["key", "new", name, "--service", service, "--deploy", group];
    mesh.cli(0, &create).assert_code(0).stdout.trim().to_owned()
}

/// Runs a command as a CI job does: with the key in a variable.
fn run_job(key: &str, address: &str, arguments: &[&str]) -> ExitOutput {
    run(&mut job_command(key, address, arguments))
}

fn job_command(key: &str, address: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(baton());
    command.env("BATON_KEY", key).args(["--remote", address]).args(arguments);
    // The tests themselves may run in a CI system.
    for name in ["GITHUB_SHA", "CI_COMMIT_SHA", "CIRCLE_SHA1", "GIT_COMMIT"] {
        command.env_remove(name);
    }
    command
}

fn commit(source: &str) {
    for args in [
        &["init", "--quiet"][..],
        &["add", "."],
        &["-c", "user.name=Ann", "-c", "user.email=a@example.org", "commit", "-qm", "Change"],
    ] {
        run(Command::new("git").arg("-C").arg(source).args(args)).assert_code(0);
    }
}

#[test]
fn ci_job_uploads_only_new_chunks_and_rolls_back_when_rerun() {
    let (mesh, address) = start_remote_mesh();
    let key = new_key(&mesh, "github", "web", "web");
    let deploy = |version: &str, mode: &str| {
        let source = mesh.release(version, mode);
        if !Path::new(&source).join(".git").exists() {
            commit(&source);
        }
        run_job(&key, &address, &["deploy", &source, "-g", "web", "--version", version])
    };
    let first = deploy("v1", "").assert_code(0).stdout;
    mesh.assert_version("v1");
    let second = deploy("v2", "").assert_code(0).stdout;
    mesh.assert_version("v2");
    let sent = |text: &str| {
        text.lines().find_map(|line| line.split("uploading ").nth(1)).unwrap().to_owned()
    };
    assert_ne!(sent(&first), sent(&second), "most of it was there already");

    // Another build of the same commit differs, and is not a new release.
    std::fs::write(Path::new(&mesh.release("v1", "")).join("built-at"), "later").unwrap();
    let again = deploy("v1", "").assert_code(0).stdout;
    assert!(again.contains("release web v1 is in the mesh already"), "{again}");
    mesh.assert_version("v1");

    let bad = deploy("v3", "unready").assert_code(3);
    assert!(bad.stdout.contains("rolled back") || bad.stdout.contains("back"), "{bad:?}");
    mesh.assert_version("v1");
    let audit = mesh.cli(0, &["audit"]).assert_code(0).stdout;
    assert!(audit.contains("github"), "{audit}");

    let refused = run_job(&key, &address, &["status"]).assert_code(2).stderr;
    assert!(refused.contains("can only deploy"), "{refused}");
    let stranger = mesh.dir().join("other");
    run(Command::new(baton()).args(["init", "other", "--data-dir"]).arg(&stranger)).assert_code(0);
    let foreign = std::fs::read_to_string(stranger.join("signing.key")).unwrap();
    let refused = run_job(&foreign, &address, &["deploy", "v1", "-g", "web"]);
    assert!(refused.stderr.contains("this mesh does not know the key"), "{refused:?}");
    mesh.cli(0, &["key", "remove", "github"]).assert_code(0);
    let refused = wait("the key is revoked everywhere", || {
        let output = deploy("v2", "");
        (output.code != 0).then_some(output.stderr)
    });
    assert!(refused.contains("the key github was revoked"), "{refused}");
}

#[test]
fn cache_of_uploads_in_the_deployed_directory_stays_out_of_the_release() {
    let (mesh, address) = start_remote_mesh();
    let key = new_key(&mesh, "ci", "web", "web");
    let (first, second) = (mesh.release("v1", ""), mesh.release("v2", ""));
    let cache = Path::new(&second).join("cache");
    let deploy = |source: &str, version: &str| {
        let arguments = ["deploy", source, "-g", "web", "--version", version];
        run(job_command(&key, &address, &arguments).env("XDG_CACHE_HOME", &cache))
            .assert_code(0)
            .stdout
    };
    let file_count = |output: &str| {
        output.split_once(" files, ").unwrap().0.rsplit('(').next().unwrap().to_owned()
    };
    let first_count = file_count(&deploy(&first, "v1"));
    assert!(cache.join("baton/uploads/chunks").read_dir().unwrap().count() > 0);
    assert_eq!(file_count(&deploy(&second, "v2")), first_count);
    assert!(deploy(&second, "v2").contains("is in the mesh already"));
}

#[test]
fn second_build_of_a_commit_reuses_the_first_even_without_git() {
    let (mesh, address) = start_remote_mesh();
    let (key, source) = (new_key(&mesh, "circleci", "web", "web"), mesh.release("v1", ""));
    let build = |time: &str, variable: &str, commit: &str| {
        std::fs::write(Path::new(&source).join("built-at"), time).unwrap();
        let args = ["deploy", &source, "-g", "web", "--version", "v1"];
        run(job_command(&key, &address, &args).env("PATH", "/nonexistent").env(variable, commit))
    };
    let (commit, other) = ("c0ffee00".repeat(5), "decade00".repeat(5));
    build("10:00", "CIRCLE_SHA1", &commit).assert_code(0);
    assert_eq!(mesh.json(0, "release list").unwrap()[0]["origin"]["commit"], commit.as_str());
    let again = build("11:00", "CI_COMMIT_SHA", &commit).assert_code(0).stdout;
    assert!(again.contains("from another build of this commit"), "{again}");
    let refused = build("12:00", "CIRCLE_SHA1", &other).assert_code(2).stderr;
    assert!(refused.contains("other contents"), "{refused}");
}

/// Daemon that ends with the test.
struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A load balancer is often the only server that is reachable from outside. Its witness does not
/// receive releases from other nodes, but must forward the ones that are uploaded to it.
#[test]
fn a_ci_job_deploys_through_a_witness() {
    let mesh = TestMesh::start(2, "1");
    let (directory, address) = (mesh.dir().join("lb"), format!("127.0.0.1:{}", free_port()));
    std::fs::create_dir(&directory).unwrap();
    let founder = std::fs::read_to_string(mesh.data_dir(0).join("baton.toml")).unwrap();
    let listen = founder.lines().find_map(|line| line.strip_prefix("listen = ")).unwrap();
    let token =
        mesh.cli(0, &["token", "--address", listen.trim_matches('"')]).assert_code(0).stdout;
    std::fs::write(directory.join("token"), token).unwrap();
    let mut witness = Command::new(baton());
    witness.args(["daemon", "--witness", "--name", "lb", "--agent-check", "off"]);
    witness.args(["--listen", &format!("127.0.0.1:{}", free_port()), "--remote-listen", &address]);
    witness.arg("--token-file").arg(directory.join("token")).arg("--data-dir").arg(&directory);
    let log = std::fs::File::create(directory.join("log")).unwrap();
    let _witness = Daemon(witness.stdin(Stdio::null()).stderr(log).spawn().unwrap());
    wait("the witness is a member", || (mesh.json(0, "status")?["members"] == 3).then_some(()));

    let key = new_key(&mesh, "github", "web", "web");
    let source = mesh.release("v1", "");
    let deploy = ["deploy", &source, "-g", "web", "--version", "v1", "--timeout", "30s"];
    run_job(&key, &address, &deploy).assert_code(0);
    mesh.assert_version("v1");
}

/// Connection with a stolen key.
struct Thief {
    signer: Signer,
    address: String,
    runtime: tokio::runtime::Runtime,
}

impl Thief {
    fn new(key: &str, address: &str) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { signer: key.parse().unwrap(), address: address.to_owned(), runtime }
    }

    /// Sends a request. Returns the response body, or the error message if the request is rejected.
    fn call(&self, method: &str, path: &str, body: &[u8]) -> Result<Value, String> {
        let response = self.runtime.block_on(async {
            let (_, mut stream) = baton_host::connection::connect(&self.address, &self.signer).await.unwrap();
            let head = format!(
                "{method} {path} HTTP/1.1\r\nhost: baton\r\ncontent-type: application/json\r\nconnection: close\r\n\
                 content-length: {}\r\n\r\n",
                body.len()
            );
            stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
            stream.flush().await.unwrap();
            let mut response = Vec::new();
            let _ = stream.read_to_end(&mut response).await;
            String::from_utf8(response).unwrap()
        });
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let body: Value = serde_json::from_str(body).unwrap();
        match head.starts_with("HTTP/1.1 200") {
            true => Ok(body),
            false => Err(body["error"].as_str().unwrap().to_owned()),
        }
    }
}

#[test]
fn a_stolen_key_deploys_its_service_to_its_group_and_does_nothing_else() {
    let (mesh, address) = start_remote_mesh();
    mesh.deploy("v1");
    mesh.cli(0, &["group", "create", "db"]).assert_code(0);
    let thief = Thief::new(&new_key(&mesh, "github", "web", "web"), &address);
    for call in baton_node::server::endpoints() {
        let path = call.path.replace("{group}", "db").replace("{name}", "n3");
        let refused = thief.call(call.method.as_str(), &path, b"{}");
        assert!(refused.is_err(), "{call:?}: {refused:?}");
    }

    // A release of another service, signed by its own key.
    let billing = new_key(&mesh, "billing-ci", "billing", "db");
    let source = mesh.release("v2", "");
    let file = mesh.dir().join("billing.release").display().to_string();
    let sign =
        ["release", "sign", &source, "--service", "billing", "--version", "v2", "--to", &file];
    run(Command::new(baton()).env("BATON_KEY", billing).args(sign)).assert_code(0);
    let release = std::fs::read(file).unwrap();
    let upload_bodies = [UploadRequest::Offer, UploadRequest::Finish].map(|last_request| {
        let (lens, payload) = (vec![release.len() as u32], release.clone());
        let put = UploadRequest::Put { lens, encoding: Encoding::Plain, payload };
        let requests = [put, last_request(vec![ChunkRef::from_bytes(&release)])];
        requests.map(|request| with_length(&codec::encode(&request))).concat()
    });

    let status = mesh.json(1, "status").unwrap();
    let by: NodeId = status["id"].as_str().unwrap().parse().unwrap();
    let sign_command = |command| {
        let mesh = thief.signer.credential().mesh;
        let (request, after) = (1 << 63, LogIndex(1));
        let statement = codec::encode(&CommandEnvelope {
            mesh,
            by,
            request_number: request,
            applied_index: after,
            command,
        });
        serde_json::to_vec(&ExternallySignedCommand::sign(&thief.signer, statement)).unwrap()
    };
    let registered = mesh.json(1, "release list").unwrap();
    let web: ReleaseId = registered[0]["id"].as_str().unwrap().parse().unwrap();
    let (group, expected) = ("db".parse().unwrap(), Generation(0));
    let deploy = NewRollout {
        group,
        release: web,
        expected_generation: expected,
        direction: RolloutDirection::Forward,
        person: String::new(),
        skips_error_guard: false,
        allow_downtime: false,
        canary: None,
    };
    let commands = [
        sign_command(LogCommand::CreateRollout(deploy)),
        sign_command(LogCommand::Remove { node: by, person: String::new() }),
        sign_command(LogCommand::Live { incarnation: baton_base::id::Incarnation(9) }),
    ];
    let to_db = serde_json::to_vec(&json!({"group": "db", "release": "v1", "person": ""})).unwrap();
    let abort = br#"{"order": "abort", "person": ""}"#;
    let pass = LogAccessPass::sign(&thief.signer, by, &"db".parse().unwrap());
    let lines = serde_json::to_vec(&json!({"query": {}, "pass": pass})).unwrap();
    for call in remote::endpoints() {
        let bodies: Vec<&[u8]> = match call.path {
            // The server proves its membership to every key that the mesh knows.
            "/v1/member" => continue,
            "/v1/offers" | "/v1/releases" => vec![&release],
            "/v1/uploads" => upload_bodies.iter().map(Vec::as_slice).collect(),
            "/v1/builders/{group}/uploads" => vec![b""],
            "/v1/plan" | "/v1/drafts" => vec![&to_db],
            "/v1/orders" => commands.iter().map(Vec::as_slice).collect(),
            "/v1/rollouts/{group}"
            | "/v1/groups/{group}/sites"
            | "/v1/groups/{group}/rollouts"
            | "/v1/logs/{group}/servers" => vec![b""],
            "/v1/groups/{group}/queue" => {
                vec![br#"{"ticket": 1, "waited_ms": 0, "leaves": false}"#]
            }
            "/v1/builders/{group}" => vec![b""],
            "/v1/builders/{group}/calls" => vec![br#"{"frame": ""}"#],
            "/v1/rollouts/{group}/drafts" => vec![abort],
            "/v1/logs/{group}/servers/{name}" => vec![&lines],
            other => panic!("the new call {other} needs a case here"),
        };
        let path = call.path.replace("{group}", "db").replace("{name}", "n2");
        for body in bodies {
            let refused = thief.call(call.method.as_str(), &path, body);
            let error = refused.expect_err(&path);
            let reasons = ["may sign releases of web", "has not drafted", "lacks the right"];
            assert!(reasons.iter().any(|reason| error.contains(reason)), "{path}: {error}");
        }
    }
    mesh.assert_version("v1");
    assert_eq!(mesh.json(0, "status").unwrap()["members"], 3);
}

#[test]
fn concurrent_releases_get_different_versions() {
    let (mesh, address) = start_remote_mesh();
    let key = new_key(&mesh, "github", "web", "web");
    let sources = ["a", "b", "c", "d", "e", "f"].map(|name| mesh.release(name, ""));
    let commands = sources.iter().enumerate().map(|(number, source)| match number % 2 {
        0 => mesh.command(0, &["deploy", source, "-g", "web", "--queue"]),
        _ => job_command(&key, &address, &["deploy", source, "-g", "web", "--queue"]),
    });
    std::thread::scope(|scope| {
        for mut command in commands {
            // A release that was made later may have overtaken this one in the queue.
            scope.spawn(move || {
                let output = run(&mut command);
                assert!(output.code == 0 || output.stderr.contains("is not newer"), "{output:?}");
            });
        }
    });
    assert_eq!(mesh.json(0, "release list").unwrap().as_array().unwrap().len(), sources.len());
}
