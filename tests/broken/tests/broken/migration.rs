//! A PostgreSQL migration never runs twice, even if the server that runs it is killed at any step.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use baton_tests::binaries::run;
use baton_tests::mesh::{TestMesh, wait};
use baton_tests::skip::skip;

/// User that runs the database: its server refuses to run as root.
const USER: &str = "nobody";

/// Private database server for this test. It listens only on a socket in its directory.
struct Database {
    bin_dir: PathBuf,
    dir: tempfile::TempDir,
    server: Child,
}

impl Database {
    /// Starts a database server; `None` if PostgreSQL is not installed.
    fn start() -> Option<Self> {
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let programs = versions.map(|version| version.path().join("bin"));
        let programs = programs.filter(|it| it.join("initdb").exists()).max()?;
        let dir = tempfile::Builder::new().prefix("bt-db-").tempdir_in("/tmp").unwrap();
        run(Command::new("chown").arg(USER).arg(dir.path())).assert_code(0);
        let data = dir.path().join("data");
        let mut create = unprivileged_command(&programs.join("initdb"));
        run(create.args(["--username=shop", "--auth=trust", "--no-sync", "--pgdata"]).arg(&data))
            .assert_code(0);
        let mut server = unprivileged_command(&programs.join("postgres"));
        server.arg("-D").arg(&data).arg("-k").arg(dir.path()).args(["-c", "listen_addresses="]);
        let server = server.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let database = Self { bin_dir: programs, server: server.spawn().unwrap(), dir };
        wait("the database answers", || {
            let output = run(&mut database.query("CREATE TABLE migrations (version text)"));
            (output.code == 0).then_some(())
        });
        Some(database)
    }

    fn query(&self, sql: &str) -> Command {
        let mut psql = Command::new(self.bin_dir.join("psql"));
        psql.arg("--host").arg(self.dir.path());
        psql.args(["--username=shop", "--no-psqlrc", "--tuples-only", "--no-align", "postgres"]);
        psql.args(["--command", sql]);
        psql
    }

    /// Returns how often the migration of a release has run.
    fn migration_count(&self, version: &str) -> u32 {
        let sql = format!("SELECT count(*) FROM migrations WHERE version = '{version}'");
        run(&mut self.query(&sql)).assert_code(0).stdout.trim().parse().unwrap()
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn unprivileged_command(program: &Path) -> Command {
    let mut command = Command::new("runuser");
    command.args(["-u", USER, "--"]).arg(program).current_dir("/");
    command
}

/// Writes a release whose migration keeps running for three seconds after it has changed the
/// database.
fn release(mesh: &TestMesh, database: &Database, version: &str) -> String {
    let source = PathBuf::from(mesh.release(version, ""));
    let program = source.join("migrate");
    let script = format!(
        "#!/bin/sh\n{}/psql --host={} --username=shop postgres --command \"INSERT INTO migrations VALUES \
         ('{version}')\" && sleep 3\n",
        database.bin_dir.display(),
        database.dir.path().display()
    );
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(program, Permissions::from_mode(0o755)).unwrap();
    let path = source.join("baton.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, text + "\n[[task]]\nname = \"migrate\"\ncommand = [\"./migrate\"]\n")
        .unwrap();
    source.to_str().unwrap().to_owned()
}

/// Deploys a release with a migration, and interrupts the server that runs it with `inject_fault`
/// at `step`. Returns whether an admin had to decide the outcome.
fn migrate(
    mesh: &mut TestMesh,
    database: &Database,
    (version, step): (&str, &str),
    inject_fault: impl FnOnce(&mut TestMesh, usize),
) -> bool {
    let all = 0..mesh.nodes.len();
    for index in all.clone() {
        mesh.kill_daemon(index);
        mesh.start_with_failpoint(index, step);
    }
    mesh.settle();
    let source = release(mesh, database, version);
    // The daemon that this command talks to may freeze before it has responded.
    let deploy = ["deploy", &source, "-g", "web", "--version", version, "--no-wait"];
    let mut deploy = mesh.command(0, &deploy).spawn().unwrap();
    let index =
        wait("a daemon is at its step", || all.clone().find(|index| mesh.is_frozen(*index)));
    deploy.kill().and_then(|()| deploy.wait()).unwrap();
    inject_fault(mesh, index);
    for other in all.filter(|other| *other != index) {
        mesh.kill_daemon(other);
        mesh.start_daemon(other); // without the failpoint
    }
    mesh.start_daemon(index);
    mesh.settle();
    let other = (index + 1) % mesh.nodes.len();
    let wait_args = ["rollout", "show", "-g", "web", "--wait", "--timeout", "60s"];
    let output = mesh.cli(other, &wait_args);
    let is_unclear = output.code == 4;
    if is_unclear {
        assert!(output.stdout.contains("the task migrate was interrupted"), "{}", output.stdout);
        let is_done = database.migration_count(version) == 1;
        let decision = if is_done { "done" } else { "again" };
        mesh.cli(other, &["task", decision, "migrate", "-g", "web"]).assert_code(0);
        mesh.cli(other, &wait_args).assert_code(0);
    }
    assert_eq!(database.migration_count(version), 1, "{step}");
    mesh.assert_version(version);
    is_unclear
}

#[test]
fn a_migration_that_is_interrupted_at_any_step_never_runs_twice() {
    let Some(database) = Database::start() else { return skip("PostgreSQL is not installed") };
    let mut mesh = TestMesh::start(3, "1");
    mesh.deploy("v0");
    let daemon_dies = |mesh: &mut TestMesh, index: usize| mesh.kill_daemon(index);
    let power_fails = |mesh: &mut TestMesh, index: usize| {
        mesh.kill_daemon(index);
        mesh.kill_all_processes(index);
    };
    assert!(migrate(&mut mesh, &database, ("v1", "TaskRecorded"), daemon_dies));
    assert!(!migrate(&mut mesh, &database, ("v2", "TaskStarted"), daemon_dies));
    assert!(!migrate(&mut mesh, &database, ("v3", "TaskEnded"), daemon_dies));
    assert!(migrate(&mut mesh, &database, ("v4", "TaskStarted"), power_fails));
}
