//! Variables and secrets that the mesh stores for a group, and reloading a daemon's configuration.

use baton_tests::binaries::{ExitOutput, run, run_with_input, testd_binary};
use baton_tests::mesh::{TestMesh, wait};

/// Value with every character that a shell, systemd or a dotenv file would alter.
const SPECIAL_VALUE: &str = " s3cr3t 'a' \"b\" \\n $HOME `c` # ä\r\n\tend\n";

fn baton(mesh: &TestMesh, at: usize, args: &str) -> ExitOutput {
    run(&mut mesh.shell(at, &format!("baton {args}")))
}

fn set(mesh: &TestMesh, at: usize, value: &str, options: &str) -> ExitOutput {
    run_with_input(&mut mesh.shell(at, &format!("baton env set KEY -g web {options}")), value)
}

/// Returns the value of `KEY` in the environment of a node's service.
pub(crate) fn service_key_value(mesh: &TestMesh, at: usize) -> Option<String> {
    let variables =
        std::fs::read_to_string(format!("/proc/{}/environ", mesh.service_pid(at))).ok()?;
    variables.split('\0').find_map(|it| it.strip_prefix("KEY=")).map(str::to_owned)
}

#[track_caller]
fn assert_values(mesh: &TestMesh, expected: &str) {
    assert_eq!(
        [0, 1, 2].map(|at| service_key_value(mesh, at)),
        [(); 3].map(|()| Some(expected.to_owned()))
    );
}

/// Deploys a release that prints its secret and exits at once if the secret starts with `fatal`.
fn deploy(mesh: &TestMesh, version: &str) {
    let source = mesh.release(version, "");
    let file = format!("{source}/baton.toml");
    let start = format!("command = [\"{}\"", testd_binary().display());
    let script = "case $KEY in fatal*) echo \"cannot use $KEY\"; exit 1;; esac; exec \"$@\"";
    std::fs::write(format!("{source}/start"), script).unwrap();
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace(&start, &start.replace('[', "[\"sh\", \"start\", ")))
        .unwrap();
    baton(mesh, 0, &format!("deploy {source} -g web --version {version}")).assert_code(0);
}

#[test]
fn secret_reaches_only_allowed_servers_and_a_bad_one_is_reverted() {
    let mut mesh = TestMesh::start(3, "1");
    deploy(&mesh, "v1");
    assert!(set(&mesh, 0, SPECIAL_VALUE, "").assert_code(2).stderr.contains("baton server allow"));
    baton(&mesh, 0, "group create web --servers n1,n2,n3").assert_code(0);
    assert!(set(&mesh, 1, SPECIAL_VALUE, "").assert_code(2).stderr.contains("--service web"));
    assert!(!baton(&mesh, 0, "env set KEY=hunter2").assert_code(2).stderr.contains("hunter2"));
    set(&mesh, 0, SPECIAL_VALUE, "").assert_code(0);
    assert_values(&mesh, SPECIAL_VALUE);
    assert_eq!(
        baton(&mesh, 1, "run -g web -- printenv KEY").assert_code(0).stdout,
        format!("{SPECIAL_VALUE}\n")
    );
    assert!(set(&mesh, 0, SPECIAL_VALUE, "").assert_code(0).stdout.contains("already"));

    let failed = set(&mesh, 0, "fatal s3cr3t", "").assert_code(3).stdout;
    assert!(
        failed.contains("cannot use ${KEY}") && failed.contains("the old KEY again"),
        "{failed}"
    );
    assert_values(&mesh, SPECIAL_VALUE);

    set(&mesh, 0, "rotated s3cr3t", "--no-restart").assert_code(0);
    assert!(baton(&mesh, 0, "status").stdout.contains("a change of KEY waits"));
    assert_values(&mesh, SPECIAL_VALUE);
    deploy(&mesh, "v2");
    baton(&mesh, 0, "rollback -g web").assert_code(0);
    mesh.assert_version("v1");
    assert_values(&mesh, "rotated s3cr3t");

    let stranger = mesh.add_node();
    wait("the stranger to be named", || {
        baton(&mesh, 0, "status")
            .stdout
            .contains("n4 has joined by its own node.toml")
            .then_some(())
    });
    set(&mesh, 0, "last s3cr3t", "").assert_code(0);
    let shown = "baton status; baton audit; baton rollout list -g web; baton env list -o json; baton events; baton export mesh.tar; cat mesh.tar";
    let shown = run(&mut mesh.shell(
        0,
        &format!("({shown}) 2>&1 | tr -d '\\0' | grep -aoE 'set KEY for web|s3cr3t' | sort -u"),
    ))
    .stdout;
    assert_eq!(shown, "set KEY for web\n");
    run(&mut mesh.shell(0, "grep -rl s3cr3t n4 n?/state.redb n?/events")).assert_code(1);
    baton(&mesh, 0, "server allow n4 --group web").assert_code(0);
    baton(&mesh, 0, "server add n4 -g web").assert_code(0);
    assert_eq!(service_key_value(&mesh, stranger).unwrap(), "last s3cr3t");
}

#[test]
fn server_catches_up_on_a_missed_change() {
    let mut mesh = TestMesh::start(4, "1");
    deploy(&mesh, "v1");
    baton(&mesh, 0, "group create web --servers n1,n2,n3,n4").assert_code(0);
    mesh.kill_daemon(3);
    baton(&mesh, 0, "server quarantine n4 -g web").assert_code(0);
    set(&mesh, 0, "missed", "").assert_code(0);
    mesh.start_daemon(3);
    baton(&mesh, 0, "server quarantine n4 -g web --end").assert_code(0);
    wait("the end of a catch-up", || {
        baton(&mesh, 0, "rollout list -g web")
            .stdout
            .lines()
            .any(|line| line.contains("missed a rollout") && line.contains("done"))
            .then_some(())
    });
    assert_eq!(service_key_value(&mesh, 3).unwrap(), "missed");
}

#[test]
fn reload_applies_a_valid_file_and_rejects_an_invalid_one() {
    let mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    let (file, service) = (mesh.data_dir(1).join("baton.toml"), mesh.service_pid(1));
    let right = std::fs::read_to_string(&file).unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for wrong in
        ["zoen = 'a'".to_owned(), format!("metrics_listen = '{}'", taken.local_addr().unwrap())]
    {
        std::fs::write(&file, format!("{wrong}\n{right}")).unwrap();
        assert!(
            baton(&mesh, 1, "config reload")
                .assert_code(2)
                .stderr
                .contains("goes on with its old settings")
        );
    }
    std::fs::write(&file, format!("{right}\n[groups.jobs]\n")).unwrap();
    baton(&mesh, 1, "config reload").assert_code(0);
    wait("the new group", || (baton(&mesh, 0, "group show jobs").code == 0).then_some(()));
    assert_eq!(mesh.service_pid(1), service);
}

#[test]
fn a_value_at_the_prompt_arrives_whole_or_is_refused() {
    let mesh = TestMesh::start(3, "1");
    baton(&mesh, 0, "group create web --servers n1,n2,n3").assert_code(0);
    // `script` gives the command a terminal. It would close the command's input as soon as its own
    // input ends, so the pipe is kept open.
    let line = "rm -f screen done; (until grep -qs 'Value of' screen || test -e done; do sleep 0.1; done; cat keys; until test -e done; do sleep 0.1; done) |
        (timeout 60 script -qefc 'baton env set KEY -g web --no-restart' screen; code=$?; touch done; exit $code)";
    let type_in = |keys: &str| {
        std::fs::write(mesh.dir().join("keys"), keys).unwrap();
        run(&mut mesh.shell(0, line))
    };
    for value in ["-----BEGIN KEY-----\nabcdef\n-----END KEY-----".to_owned(), "x".repeat(6000)] {
        assert!(!type_in(&format!("{value}\n")).assert_code(0).stdout.contains(&value[..6]));
        type_in("\x04").assert_code(2);
        assert!(set(&mesh, 0, &value, "--dry-run").assert_code(0).stdout.contains("already"));
    }
    let many = "seq 100000 | sed 's/.*/A&=/' | baton env import -g web";
    assert!(run(&mut mesh.shell(0, many)).assert_code(2).stderr.contains("at most 256 variables"));
}

#[test]
fn without_systemd_a_stale_socket_is_deleted_and_a_job_may_finish_in_the_background() {
    let mesh = TestMesh::start(1, "1");
    baton(&mesh, 0, "group set web --allow-downtime").assert_code(0);
    let (socket, sent) = (mesh.dir().join("app.sock"), mesh.dir().join("sent"));
    let program = format!(
        "import socket\ns = socket.socket(socket.AF_UNIX); s.bind({socket:?}); s.listen()\n\
         while True: c, _ = s.accept(); c.recv(4096); c.sendall(b'HTTP/1.0 200 OK\\r\\n\\r\\n'); c.close()\n"
    );
    let release = format!(
        "service = 'web'\n[run]\ncommand = ['python3', 'app.py']\n[ready]\nhttp = 'http://localhost/'\nsocket = {socket:?}\n\
         [[job]]\nname = 'mail'\nschedule = '* * * * *'\ntimeout = '10s'\ncommand = ['sh', '-c', '(sleep 2; touch {sent:?}; sleep 600) &']\n"
    );
    for version in ["v1", "v2"] {
        let source = mesh.release(version, "");
        std::fs::write(format!("{source}/app.py"), &program).unwrap();
        std::fs::write(format!("{source}/baton.toml"), &release).unwrap();
        baton(&mesh, 0, &format!("deploy {source} -g web --version {version}")).assert_code(0);
    }
    let killed = "timeout 120 sh -c 'until baton job show mail | grep -q \"killed after\"; do sleep 0.5; done'";
    run(&mut mesh.shell(0, killed)).assert_code(0);
    assert!(sent.exists());
}
