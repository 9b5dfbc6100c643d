//! Plain files that are seeded from one node, and activated in stages.

use std::io::{BufRead as _, Write as _};

use baton_tests::binaries::run;
use baton_tests::mesh::{TestMesh, wait};
use serde_json::Value;

/// Logs its beginning and its end, and fails for a file that says `bad`.
const ACTIVATE: &str = "activate = 'cd $BATON_DIRECTORY; echo + $BATON_NODE $BATON_VERSION >>LOG; sleep 0.2; \
    echo - >>LOG; if grep -q bad model; then echo unknown tensor layout >&2; exit 1; fi'";

/// Adds a node to the group `models`, with its directory in `model-NUMBER`.
fn add_server(mesh: &mut TestMesh, settings: &str) {
    let directory = mesh.dir().join(format!("model-{}", mesh.nodes.len()));
    let settings = settings.replace("LOG", mesh.dir().join("log").to_str().unwrap());
    mesh.add_node_with(|data_dir| {
        let mut config = std::fs::File::options().append(true).open(data_dir.join("baton.toml"));
        writeln!(
            config.as_mut().unwrap(),
            "[groups.models]\ndirectory = {directory:?}\n{settings}"
        )
        .unwrap();
    });
}

/// Starts a mesh whose first node only seeds.
pub(crate) fn start(servers: usize, settings: &str) -> TestMesh {
    let mut mesh = TestMesh::start(1, "1");
    (0..servers).for_each(|_| add_server(&mut mesh, settings));
    wait("all members", || {
        let json = mesh.json(0, "group show models")?.to_string();
        json.contains(&format!("\"members\":{servers}")).then_some(())
    });
    mesh.settle();
    shell(&mesh, "baton group set models --min-healthy 500ms", 0);
    mesh
}

#[track_caller]
fn shell(mesh: &TestMesh, script: &str, code: i32) -> String {
    run(&mut mesh.shell(0, &format!("set -e; {{ {script}; }} 2>&1"))).assert_code(code).stdout
}

#[track_caller]
fn deploy(mesh: &TestMesh, version: &str, code: i32) -> String {
    let script =
        format!("printf {version} >model; baton deploy model -g models --version {version}");
    shell(mesh, &script, code)
}

/// Returns the largest number of activation commands that have run at once.
fn most_at_once(mesh: &TestMesh) -> i32 {
    let log = shell(mesh, "cat log", 0);
    let counts = log.lines().scan(0, |count, line| {
        *count += if line.starts_with('+') { 1 } else { -1 };
        Some(*count)
    });
    counts.max().unwrap()
}

#[test]
fn seeding_spreads_a_file_before_the_first_rollout_and_activates_nothing() {
    let mesh = start(2, ACTIVATE);
    let seed =
        "head -c 300000 /dev/urandom >model; baton release seed model -g models --wait -o json";
    let output = run(&mut mesh.shell(0, seed)).assert_code(0).stdout;
    let result: Value = serde_json::from_str(&output).unwrap();
    let servers = result["servers"].as_array().unwrap();
    assert_eq!(servers.len(), 2, "{result}");
    for server in servers {
        assert!(server["bytes_received"].as_u64().unwrap() >= 300_000, "{server}");
        assert!(server["seconds"].is_number() && server["state"] == "verified", "{server}");
    }
    shell(&mesh, "test ! -e log; test ! -e model-1/model", 0);

    let rejection = shell(&mesh, "baton release seed model -g web", 2);
    assert!(rejection.contains("--directory"), "{rejection}");
}

#[test]
fn failed_activation_rolls_back_and_a_new_server_activates_the_good_release() {
    let mut mesh = start(3, ACTIVATE);
    let mut output = deploy(&mesh, "v1", 0) + &deploy(&mesh, "bad", 3);
    assert!(output.contains("unknown tensor layout"), "{output}");
    assert_eq!(shell(&mesh, "cat model-?/model", 0), "v1v1v1");
    assert_eq!(shell(&mesh, "grep + log | cut -d' ' -f3 | xargs", 0), "v1 v1 v1 bad v1\n");

    add_server(&mut mesh, ACTIVATE);
    wait("the new server", || shell(&mesh, "cat log", 0).contains("n5 v1\n-").then_some(()));
    assert_eq!(most_at_once(&mesh), 1);

    output += &shell(&mesh, "baton rollout show -g models --wait", 0);
    for word in ["page", "port ", "balancer"] {
        assert!(!output.contains(word), "{word}: {output}");
    }
}

#[test]
fn slow_activation_survives_a_restart_of_the_daemon() {
    // Longer than the deadline of a plain release's probe.
    let activate = "activate = 'echo $BATON_VERSION >>LOG; test $BATON_VERSION = v1 || sleep 13'";
    let mut mesh = start(1, activate);
    shell(&mesh, "baton group set models --allow-downtime", 0);
    deploy(&mesh, "v1", 0);
    shell(&mesh, "printf v2 >model; baton deploy model -g models --version v2 --no-wait", 0);
    wait("the activation", || shell(&mesh, "cat log", 0).contains("v2").then_some(()));
    mesh.kill_daemon(1);
    mesh.start_daemon(1);
    shell(&mesh, "baton rollout show -g models --wait", 0);
    assert_eq!(shell(&mesh, "cat model-1/model", 0), "v2");
}

#[test]
fn first_deployment_ends_without_a_dead_server_and_names_it() {
    let mut mesh = start(4, "");
    mesh.kill_daemon(4);
    let output = deploy(&mesh, "v1", 0);
    assert!(output.contains("left out n5"), "{output}");
    mesh.start_daemon(4);
    wait("its release", || mesh.dir().join("model-4/model").exists().then_some(()));
}

#[test]
fn release_after_a_removed_one_is_newer_than_that() {
    let mesh = start(1, "");
    deploy(&mesh, "v1", 0);
    deploy(&mesh, "v2", 0);
    shell(&mesh, "baton rollback -g models && baton release remove v2 -g models", 0);
    wait("its deletion", || (!shell(&mesh, "baton release list", 0).contains("v2")).then_some(()));
    deploy(&mesh, "v3", 0);
}

#[test]
fn files_roll_back_if_after_ready_fails_only_for_the_new_release() {
    let hook = "hooks.after_ready = ['sh', '-c', '! grep -q bad $BATON_DIRECTORY/model']";
    let mesh = start(2, hook);
    deploy(&mesh, "v1", 0);
    let output = deploy(&mesh, "bad", 3);
    assert!(output.contains("after_ready failed"), "{output}");
    assert_eq!(shell(&mesh, "cat model-?/model", 0), "v1v1");
}

#[test]
fn twenty_servers_activate_under_the_cap_while_the_leader_is_killed() {
    let mut mesh = start(20, ACTIVATE);
    wait("five voters", || {
        (mesh.json(0, "status")?["voters"].as_array()?.len() == 5).then_some(())
    });
    shell(&mesh, "baton group set models --max-unavailable 3", 0);
    shell(
        &mesh,
        "printf v1 >model; touch log; baton deploy model -g models --version v1 --no-wait",
        0,
    );
    let count = |mesh: &TestMesh| {
        let log = std::fs::read_to_string(mesh.dir().join("log")).unwrap();
        let names = log.lines().filter_map(|line| line.split(' ').nth(1));
        std::collections::BTreeSet::from_iter(names).len()
    };
    let leader = mesh.leader();
    wait("some activations", || (count(&mesh) >= 7).then_some(()));
    mesh.kill_daemon(leader);
    mesh.start_daemon(leader);
    wait("most activations", || (count(&mesh) >= 14).then_some(()));
    wait("the rollout", || {
        (mesh.json(0, "rollout show -g models")?["phase"] == "done").then_some(())
    });
    assert_eq!(count(&mesh), 20);
    assert!(most_at_once(&mesh) <= 3, "{}", shell(&mesh, "cat log", 0));
}

#[test]
fn deployment_leaves_dead_servers_out_and_they_catch_up() {
    let mut mesh = start(6, ACTIVATE);
    shell(&mesh, "baton group set models --absent-after 10s", 0);
    deploy(&mesh, "v1", 0);
    let dead = [5, 6];
    dead.into_iter().for_each(|index| mesh.kill_daemon(index));
    for version in ["v2", "v3"] {
        let output = deploy(&mesh, version, 0);
        let last_lines = Vec::from_iter(output.lines().rev().take(2)).join("\n");
        assert!(["4 of 4", "n6", "n7"].iter().all(|it| last_lines.contains(it)), "{output}");
    }
    for index in dead {
        mesh.start_daemon(index);
        let file = mesh.dir().join(format!("model-{index}/model"));
        wait("it catches up", || std::fs::read_to_string(&file).ok().filter(|it| it == "v3"));
    }
    assert_eq!(most_at_once(&mesh), 1);
}

#[test]
fn rollback_command_and_button_finish_an_aborted_rollback() {
    let mesh = start(3, ACTIVATE);
    let shown = || shell(&mesh, "cat model-?/model", 0);
    let abort_after_the_first_server = |command: &str, version: &str| {
        let count = || shown().matches(version).count();
        let before = count();
        shell(&mesh, &format!("{command} -g models --no-wait"), 0);
        wait("the first server has switched", || (count() > before).then_some(()));
        shell(&mesh, "baton rollout abort -g models", 0);
    };
    deploy(&mesh, "v1", 0);
    deploy(&mesh, "v2", 0);
    shell(&mesh, "baton group set models --min-healthy 5s", 0);
    abort_after_the_first_server("baton rollback", "v1");
    let view = run(&mut mesh.shell(0, "baton rollout show -g models -o json")).stdout;
    let actions = &serde_json::from_str::<Value>(&view).unwrap()["actions"];
    assert_eq!(actions[0]["order"], "rollback", "{actions}");
    shell(
        &mesh,
        "baton group set models --min-healthy 0s --allow-unproven; baton rollback -g models",
        0,
    );
    assert_eq!(shown(), "v1v1v1");
}

#[test]
fn server_has_each_kept_release_once_and_a_seeded_one_until_it_is_removed() {
    let mesh = start(1, "");
    let copies = |expected: &str| {
        let data_dir = mesh.data_dir(1).display();
        let script = format!(
            "find {data_dir} model-1 -type f -name model -printf '%i\\n' | sort -u | wc -l"
        );
        let count = || run(&mut mesh.shell(0, &script)).stdout;
        wait(&format!("{expected} copies"), || (count().trim() == expected).then_some(()));
    };
    for version in ["v1", "v2", "v3"] {
        deploy(&mesh, version, 0);
    }
    copies("2");

    for version in ["next", "unwanted"] {
        shell(
            &mesh,
            &format!(
                "printf {version} >model; baton release seed model -g models --version {version} --wait"
            ),
            0,
        );
    }
    deploy(&mesh, "hotfix", 0);
    copies("4");
    shell(&mesh, "baton release remove hotfix -g models", 2);
    shell(&mesh, "baton release remove unwanted -g models; baton group set models --keep 1", 0);
    shell(&mesh, "baton deploy next -g models", 0);
    assert_eq!(shell(&mesh, "cat model-1/model", 0), "next");
    copies("1");
    let refusal = shell(&mesh, "baton rollback -g models --to v1", 2);
    assert!(refusal.contains("no server has v1 any more"), "{refusal}");
}

#[test]
fn failed_check_rolls_back_from_the_first_server_and_is_a_problem_later() {
    // The consumer passes its first check of a bad model, as one that is still loading it does.
    let check = "check = 'echo $BATON_NODE $BATON_VERSION >>LOG; test ! -e LOG-dead && \
        { ! grep -q bad $BATON_DIRECTORY/model || test $(grep -c bad LOG) = 1; }'";
    let mesh = start(2, check);
    deploy(&mesh, "v1", 0);
    let output = deploy(&mesh, "bad", 3);
    assert!(output.contains("the check `echo"), "{output}");
    assert_eq!(shell(&mesh, "cat model-?/model; grep bad log | sort -u | wc -l", 0), "v1v11\n");

    shell(&mesh, "touch log-dead", 0);
    wait("the problem", || {
        mesh.cli(0, &["status"]).stdout.contains("the check `echo").then_some(())
    });
}

#[test]
fn scrub_repairs_the_file_that_programs_read_on_another_server() {
    let mesh = start(2, "");
    deploy(&mesh, "v1", 0);
    let output = shell(&mesh, "printf v9 >model-2/model; baton release scrub -g models", 0);
    assert!(output.contains("repaired: damage in"), "{output}");
    assert_eq!(shell(&mesh, "cat model-?/model", 0), "v1v1");
    wait("the edit is kept", || {
        (run(&mut mesh.shell(0, "cat model-2.baton-data/edited-*/model")).stdout == "v9")
            .then_some(())
    });
}

#[test]
fn deploying_the_release_in_service_puts_back_edited_and_deleted_files() {
    let mesh = start(2, "");
    deploy(&mesh, "v1", 0);
    for damage in
        ["printf v9 >model-2/model", "printf v9 >model-1/model", "rm model-2/.baton/current/model"]
    {
        shell(&mesh, damage, 0);
        let output = deploy(&mesh, "v1", 0);
        assert_eq!(shell(&mesh, "cat model-?/model", 0), "v1v1", "{damage}");
        assert!(output.contains("has repaired damage in"), "{output}");
    }
    assert!(!deploy(&mesh, "v1", 0).contains("repaired"));
}

#[test]
fn only_the_owner_reads_the_files_whatever_their_modes_are() {
    if !rustix::process::geteuid().is_root() {
        return baton_tests::skip::skip("only root can give files away");
    }
    let mesh = start(1, "owner = '1234'");
    let script = "chmod a+x .; mkdir files; printf a >files/open; printf b >files/closed; chmod 600 files/closed
        baton deploy ./files -g models >/dev/null; as() { setpriv --reuid $1 --regid $1 --clear-groups cat $2 $3; }
        as 1234 model-1/open model-1/closed; ! as 1235 model-1/open 2>/dev/null || exit 1
        ! setpriv --reuid 1234 truncate -s0 model-1/closed 2>/dev/null";
    assert!(shell(&mesh, script, 0).ends_with("ab"));
    let stored = format!("stat -c %a {}/releases/models/*", mesh.data_dir(1).display());
    assert_eq!(shell(&mesh, &stored, 0), "700\n");
}

/// Serves "weights" for so many requests, and returns the port and the requests. It cuts off its first response.
fn start_flaky_file_server(count: usize) -> (u16, std::thread::JoinHandle<Vec<String>>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let serve = move |(index, stream): (usize, std::io::Result<std::net::TcpStream>)| {
        let mut stream = stream.unwrap();
        let lines = std::io::BufReader::new(&stream).lines().map(Result::unwrap);
        let request = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
        let rest = match index {
            0 => "200 OK\r\netag: \"a\"\r\ncontent-length: 7\r\n\r\nwei",
            _ if request.contains("range: bytes=3-") => {
                "206 Part\r\netag: \"a\"\r\ncontent-range: bytes 3-6/7\r\ncontent-length: 4\r\n\r\nghts"
            }
            _ => "200 OK\r\ncontent-length: 7\r\n\r\nweights",
        };
        write!(stream, "HTTP/1.1 {rest}").unwrap();
        request
    };
    (
        port,
        std::thread::spawn(move || {
            listener.incoming().take(count).enumerate().map(serve).collect()
        }),
    )
}

#[test]
fn download_resumes_checks_its_sum_and_keeps_its_signature_secret() {
    let (mesh, (port, server)) = (start(1, ""), start_flaky_file_server(3));
    let deploy_url = |group: &str, content: &str, code| {
        let url = format!("'http://127.0.0.1:{port}/a/model?signature=hunter2'");
        let sum = format!("$(printf {content} | sha256sum | cut -c-64)");
        shell(
            &mesh,
            &format!("no_proxy=127.0.0.1 baton deploy {url} -g {group} --sha256 {sum}"),
            code,
        )
    };
    let output = [
        deploy_url("models", "weights", 0),
        deploy_url("web", "weights", 2),
        deploy_url("models", "other", 2),
    ]
    .concat();
    assert!(output.contains("from 3 B on") && output.contains("has the SHA-256"), "{output}");
    assert!(server.join().unwrap().iter().all(|request| request.contains("hunter2")));
    assert_eq!(shell(&mesh, "cat model-1/model", 0), "weights");
    assert!(!output.contains("hunter2"), "{output}");
    shell(&mesh, &format!("! grep -rl -D skip hunter2 . {}", mesh.data_dir(0).display()), 0);
}
