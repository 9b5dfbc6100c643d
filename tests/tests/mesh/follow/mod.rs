//! Tests of `baton follow`, which deploys each push to a branch or each GitHub release, and of
//! deploying a release's asset. They use a fake GitHub.

mod failures;

use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use baton_tests::binaries::{ExitOutput, baton, run, run_with_input};
use baton_tests::github::{FakeGithub, TOKEN};
use baton_tests::guide::exact_steps;
use baton_tests::mesh::{TestMesh, wait};
use baton_tests::ports::free_port;
use baton_tests::prober::probe;
use serde_json::json;

const GUIDE: &str = include_str!("../../../steps/releases.txt");

/// Sources of a service, and the bare repository to which they are pushed.
struct Sources {
    work: PathBuf,
    bare: PathBuf,
}

impl Sources {
    fn new(mesh: &TestMesh) -> Self {
        let work = PathBuf::from(mesh.release("first", ""));
        let bare = mesh.dir().join("acme/shop.git");
        run(Command::new("git").args(["init", "--quiet", "--bare"]).arg(&bare)).assert_code(0);
        let sources = Self { work, bare };
        sources.git(&["init", "--quiet", "--initial-branch=main"]);
        sources.git(&["remote", "add", "origin", sources.bare.to_str().unwrap()]);
        sources
    }

    fn git(&self, arguments: &[&str]) -> String {
        let mut git = Command::new("git");
        git.arg("-C").arg(&self.work);
        git.args(["-c", "user.name=Ann", "-c", "user.email=ann@example.org"]);
        run(git.args(arguments)).assert_code(0).stdout.trim().to_owned()
    }

    /// Pushes a version, and returns its commit.
    fn push(&self, version: &str, mode: &str) -> String {
        std::fs::write(self.work.join("VERSION"), version).unwrap();
        std::fs::write(self.work.join("MODE"), mode).unwrap();
        self.git(&["add", "."]);
        self.git(&["commit", "--quiet", "--allow-empty", "--message", version]);
        self.git(&["push", "--quiet", "origin", "main"]);
        self.git(&["rev-parse", "HEAD"])
    }
}

/// Running `baton follow`.
struct Follower(Child);

impl Follower {
    /// Follows the branch `main` on a node.
    fn start(mesh: &TestMesh, at: usize, api: &FakeGithub, options: &[&str]) -> Self {
        Self::start_for_ref("#main", mesh, at, api, options)
    }

    /// Follows the repository or one of its branches. git finds the repository in the directory of
    /// the mesh.
    fn start_for_ref(
        branch: &str,
        mesh: &TestMesh,
        at: usize,
        api: &FakeGithub,
        options: &[&str],
    ) -> Self {
        let config = mesh.dir().join("gitconfig");
        let url = format!(
            "[url \"file://{}/\"]\n\tinsteadOf = https://{}/\n",
            mesh.dir().display(),
            api.address
        );
        let trace = format!("[trace2]\n\tnormalTarget = {}/git-trace\n", mesh.dir().display());
        std::fs::write(&config, url + &trace).unwrap();
        let (source, address) = (address(api, branch), format!("http://{}/api/v3", api.address));
        let mut command = mesh.command(at, &["follow", &source, "--api", &address]);
        Self::spawn(mesh, at, command.args(options).env("GIT_CONFIG_GLOBAL", config))
    }

    fn spawn(mesh: &TestMesh, at: usize, command: &mut Command) -> Self {
        let log = std::fs::File::create(mesh.dir().join(format!("follower-{at}"))).unwrap();
        command.args(["-g", "web", "--foreground", "--github-token-file"]).arg(token_file(mesh));
        let child =
            command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn();
        Self(child.unwrap())
    }

    fn resident_kib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn token_file(mesh: &TestMesh) -> PathBuf {
    let path = mesh.dir().join("github-token");
    if !path.exists() {
        std::fs::write(&path, format!("{TOKEN}\n")).unwrap();
    }
    path
}

fn give_second_server_a_release_key(mesh: &mut TestMesh) {
    let create = ["key", "new", "n2", "--all-services", "--all-groups"];
    let key = mesh.cli(0, &create).assert_code(0).stdout;
    run_with_input(&mut mesh.command(1, &["key", "use"]), &key).assert_code(0);
    mesh.kill_daemon(1);
    mesh.start_daemon(1);
    mesh.settle();
}

/// Returns the address of the repository on the fake GitHub.
fn address(api: &FakeGithub, reference: &str) -> String {
    format!("git+https://{}/acme/shop.git{reference}", api.address)
}

/// Waits until the follower has polled several more times. `poll_count` counts its requests.
fn wait_for_more_polls(poll_count: impl Fn() -> usize) {
    let before = poll_count();
    wait("the follower looks again", || (poll_count() >= before + 5).then_some(()));
}

fn wait_for_version(mesh: &TestMesh, version: &str) {
    wait("every server runs the push", || {
        let is_there = |port: &u16| probe(*port).as_deref() == Some(version);
        mesh.ports().iter().all(is_there).then_some(())
    });
}

#[test]
fn webhook_port_in_the_guide_does_not_collide_with_the_daemon() {
    let guide = include_str!("../../../../docs/reference/releases.md");
    let port = guide.split_once("--webhook 0.0.0.0:").unwrap().1.split('`').next().unwrap();
    let mut example = Command::new(baton());
    let config = run(example.args(["config", "example", "node.toml"])).assert_code(0).stdout;
    assert!(config.contains(":7403") && !config.contains(&format!(":{port}")), "{port}: {config}");
}

#[test]
fn pushes_are_deployed_or_rolled_back_and_reported_to_github() {
    let mesh = TestMesh::start(20, "4");
    let (sources, api) = (Sources::new(&mesh), FakeGithub::start());
    let good = sources.push("good", "");
    let _follower = Follower::start(&mesh, 0, &api, &["--every", "1s"]);
    wait_for_version(&mesh, "good");
    let (state, reason) = api.wait_for_final_status(&good);
    assert_eq!(
        (state.as_str(), reason.as_str()),
        ("success", format!("web runs {}", &good[..12]).as_str())
    );

    let bad = sources.push("bad", "unready");
    let (state, reason) = api.wait_for_final_status(&bad);
    assert!(
        state == "failure" && reason.contains("rolled back") && reason.contains("503"),
        "{state}: {reason}"
    );
    wait_for_version(&mesh, "good");
    // It stays the latest commit, and is not tried again.
    wait_for_more_polls(|| {
        let trace = std::fs::read_to_string(mesh.dir().join("git-trace")).unwrap();
        trace.lines().filter(|it| it.contains(" cmd_name upload-pack")).count()
    });
    let past = mesh.json(1, "rollout list -g web").unwrap();
    let of_bad = past.as_array().unwrap().iter().filter(|it| it["commit"] == bad.as_str()).count();
    assert_eq!(of_bad, 1, "{past}");
    let (better, pushed) = (sources.push("better", ""), Instant::now());
    wait_for_version(&mesh, "better");
    assert_eq!(api.wait_for_final_status(&better).0, "success");
    println!("from the push to its status: {:.1?}", pushed.elapsed());
    assert_eq!(api.deployments(), 3);
}

/// Two servers follow the same branch. Webhooks arrive in any order and number, and some are
/// malformed.
#[test]
fn webhook_flood_deploys_the_last_push_and_no_commit_twice() {
    let mut mesh = TestMesh::start(2, "1");
    let refused = mesh.cli(1, &["follow", "github:acme/shop#main", "-g", "web", "--foreground"]);
    assert!(refused.assert_code(2).stderr.contains("no key to sign releases"));
    give_second_server_a_release_key(&mut mesh);
    let (sources, api) = (Sources::new(&mesh), FakeGithub::start());
    sources.push("0", "");
    let ports = [free_port(), free_port()];
    let followers = [0, 1].map(|at| {
        Follower::start(
            &mesh,
            at,
            &api,
            &["--every", "1h", "--webhook", &format!("127.0.0.1:{}", ports[at])],
        )
    });
    wait_for_version(&mesh, "0");
    let before: Vec<_> = followers.iter().map(Follower::resident_kib).collect();
    for push in 1..=10 {
        sources.push(&push.to_string(), "");
        for number in 0..100 {
            let mut stream = TcpStream::connect(("127.0.0.1", ports[number % 2])).unwrap();
            let body =
                json!({ "ref": "refs/heads/other", "after": format!("{number:040}") }).to_string();
            let request = format!(
                "POST / HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            let _ = stream.write_all(if number % 10 == 0 {
                b"nonsense\r\n\r\n"
            } else {
                request.as_bytes()
            });
        }
    }
    // The last webhook comes after the last push, as GitHub sends one for each.
    wait_for_version(&mesh, "10");
    let past = mesh.json(0, "rollout list -g web").unwrap();
    let mut commits: Vec<_> =
        past.as_array().unwrap().iter().map(|it| it["commit"].as_str().unwrap()).collect();
    let all = commits.len();
    commits.sort_unstable();
    commits.dedup();
    assert_eq!(commits.len(), all, "{past}");
    for (follower, before) in followers.iter().zip(before) {
        assert!(
            follower.resident_kib() < before + 10_000,
            "{before} -> {} KiB",
            follower.resident_kib()
        );
    }
    let log = std::fs::read_to_string(Path::new(mesh.dir()).join("follower-0")).unwrap();
    assert!(log.contains("following main of"), "{log}");
}

/// Commit of the releases on the fake GitHub. No repository needs to have it.
const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

/// Runs `baton deploy` for an asset of a release on the fake GitHub.
fn deploy_asset(mesh: &TestMesh, api: &FakeGithub, tag: &str, options: &[&str]) -> ExitOutput {
    let (source, address) = (address(api, tag), format!("http://{}/api/v3", api.address));
    let mut command = mesh.command(0, &["deploy", &source, "-g", "web", "--api", &address]);
    run(command.arg("--github-token-file").arg(token_file(mesh)).args(options))
}

/// Packs a release into an archive, below a directory as GitHub does.
fn pack(mesh: &TestMesh, version: &str, mode: &str) -> PathBuf {
    let (source, archive) =
        (mesh.release(version, mode), mesh.dir().join(format!("shop-{version}.tar.gz")));
    let name = Path::new(&source).file_name().unwrap();
    let mut tar = Command::new("tar");
    run(tar.arg("-czf").arg(&archive).arg("-C").arg(mesh.dir()).arg(name)).assert_code(0);
    archive
}

#[test]
fn an_asset_of_a_release_is_deployed_and_only_the_api_gets_the_token() {
    let mesh = TestMesh::start(2, "1");
    let mut api = FakeGithub::start();
    let missing = deploy_asset(&mesh, &api, "#v1", &["--asset", "shop.zip"]).assert_code(2).stderr;
    assert!(missing.contains("acme/shop has no releases"), "{missing}");
    api.publish("v1", COMMIT);
    api.attach(&pack(&mesh, "1", ""));
    api.publish("v2", COMMIT);
    api.attach(&pack(&mesh, "2", ""));

    deploy_asset(&mesh, &api, "#v1", &["--asset", "shop-1.tar.gz"]).assert_code(0);
    mesh.assert_version("1");
    deploy_asset(&mesh, &api, "", &["--asset", "shop-*.tar.gz"]).assert_code(0);
    mesh.assert_version("2");
    let releases = mesh.json(1, "release list").unwrap();
    let versions: Vec<_> = releases.as_array().unwrap().iter().map(|it| &it["version"]).collect();
    assert_eq!(versions, ["v1", "v2"]);
    assert_eq!(releases[0]["origin"]["commit"], COMMIT);
    assert_eq!(releases[0]["origin"]["author"], "Ann");

    let downloads = api.download_requests();
    assert_eq!(downloads.len(), 4, "each download is redirected once more");
    assert!(downloads.iter().all(|head| !head.contains(TOKEN)), "{downloads:?}");

    let missing = deploy_asset(&mesh, &api, "#v9", &["--asset", "shop.zip"]).assert_code(2).stderr;
    assert!(missing.contains("no release v9 on GitHub; the latest are v2, v1"), "{missing}");
    let missing = deploy_asset(&mesh, &api, "#v2", &["--asset", "shop.zip"]).assert_code(2).stderr;
    assert!(missing.contains("no asset shop.zip, only shop-2.tar.gz"), "{missing}");

    // A public repository on github.com needs no options.
    mesh.add_fake_command("baton", &api.baton_script());
    let archive = mesh.dir().join("shop.tar.gz");
    std::fs::rename(pack(&mesh, "42", ""), &archive).unwrap();
    api.publish("v42", COMMIT);
    api.attach(&archive);
    api.publish("v43", COMMIT);
    api.attach(&pack(&mesh, "43", ""));
    let [deploy_tag, deploy_latest] = exact_steps(GUIDE, "From a GitHub release");
    deploy_tag.run_in_mesh(&mesh).assert_code(0);
    mesh.assert_version("42");
    deploy_latest.run_in_mesh(&mesh).assert_code(0);
    mesh.assert_version("43");
}

#[test]
fn a_damaged_or_malicious_asset_changes_nothing() {
    let mesh = TestMesh::start(1, "1");
    let api = FakeGithub::start();
    api.publish("v1", COMMIT);
    let (good, other) = (pack(&mesh, "1", ""), pack(&mesh, "2", ""));
    api.attach(&good);
    api.replace_last_asset(&other);
    let refused =
        deploy_asset(&mesh, &api, "#v1", &["--asset", "shop-1.tar.gz"]).assert_code(2).stderr;
    assert!(refused.contains("shop-1.tar.gz has the SHA-256"), "{refused}");

    // Each archive has one bad entry beside the good files.
    let files = PathBuf::from(mesh.release("3", ""));
    std::fs::write(mesh.dir().join("evil"), "").unwrap();
    std::os::unix::fs::symlink("../../../etc", files.join("link")).unwrap();
    let bad = [
        ("outside.tar", "../evil", "../evil leads out of the directory"),
        ("link.tar", "link", "which leads out of the release"),
    ];
    for (name, entry, reason) in bad {
        let archive = mesh.dir().join(name);
        let mut tar = Command::new("tar");
        tar.arg("-Pcf").arg(&archive).arg("-C").arg(&files).args(["baton.toml", "VERSION", entry]);
        run(&mut tar).assert_code(0);
        api.attach(&archive);
        let refused = deploy_asset(&mesh, &api, "#v1", &["--asset", name]).assert_code(2).stderr;
        assert!(refused.contains(reason), "{refused}");
    }
    assert_eq!(mesh.json(0, "release list").unwrap(), json!([]));

    // `--sha256` overrides the checksum that GitHub reports.
    let sum = run(Command::new("sha256sum").arg(&good)).assert_code(0).stdout;
    let sum = sum.split(' ').next().unwrap();
    api.publish("v2", COMMIT);
    api.attach(&other);
    api.replace_last_asset(&good);
    deploy_asset(&mesh, &api, "", &["--asset", "shop-*", "--sha256", sum]).assert_code(0);
    mesh.assert_version("1");
}

#[test]
fn each_release_is_deployed_once_its_asset_is_there() {
    let mesh = TestMesh::start(2, "1");
    let api = FakeGithub::start();
    let options = ["--releases", "--asset", "shop-*.tar.gz", "--every", "1s"];
    api.publish("v1", COMMIT);
    let _follower = Follower::start_for_ref("", &mesh, 0, &api, &options);
    let log = mesh.dir().join("follower-0");
    wait("the follower waits for the asset", || {
        let log = std::fs::read_to_string(&log).ok()?;
        log.contains("release v1 has no assets").then_some(())
    });
    api.attach(&pack(&mesh, "1", ""));
    wait_for_version(&mesh, "1");
    assert_eq!(api.wait_for_final_status(COMMIT), ("success".to_owned(), "web runs v1".to_owned()));

    let bad = COMMIT.replace('0', "f");
    api.publish("v2", &bad);
    api.attach(&pack(&mesh, "2", "unready"));
    assert_eq!(api.wait_for_final_status(&bad).0, "failure");
    wait_for_version(&mesh, "1");
    // It stays the latest release, and is not tried again.
    wait_for_more_polls(|| api.read_count());
    let past = mesh.json(1, "rollout list -g web").unwrap();
    let versions: Vec<_> = past.as_array().unwrap().iter().map(|it| &it["version"]).collect();
    assert_eq!(versions, ["v2", "v1"]);
}

#[test]
fn without_an_asset_the_files_of_the_tag_are_deployed() {
    let mesh = TestMesh::start(1, "1");
    let (sources, api) = (Sources::new(&mesh), FakeGithub::start());
    let commit = sources.push("tagged", "");
    sources.git(&["tag", "v1"]);
    sources.git(&["push", "--quiet", "origin", "v1"]);
    sources.push("later", "");
    api.publish("v1", &commit);
    let _follower = Follower::start_for_ref("", &mesh, 0, &api, &["--releases", "--every", "1s"]);
    wait_for_version(&mesh, "tagged");
    assert_eq!(
        api.wait_for_final_status(&commit),
        ("success".to_owned(), "web runs v1".to_owned())
    );
}

#[test]
fn follower_ends_when_its_group_is_removed() {
    let (mesh, api) = (TestMesh::start(3, "1"), FakeGithub::start());
    Sources::new(&mesh).push("v1", "");
    let mut follower = Follower::start(&mesh, 0, &api, &[]);
    wait_for_version(&mesh, "v1");
    wait("the rollout has ended", || {
        (mesh.cli(0, &["rollout", "show", "--wait"]).code == 0).then_some(())
    });
    mesh.cli(0, &["group", "remove", "web", "--yes"]).assert_code(0);
    assert!(wait("the follower ends", || follower.0.try_wait().unwrap()).success());
}
