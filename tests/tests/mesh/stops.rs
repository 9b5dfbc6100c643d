//! Walks all kinds of problems. Each that stops a command is caused, and then lifted as its message says.

use baton_tests::binaries::{ExitOutput, run, testd_binary};
use baton_tests::mesh::{TestMesh, wait};
use baton_tests::ports::free_port;
use serde_json::Value;

const API: &str = include_str!("../../../docs/openapi.json");

/// Kinds that only `status` reports, that never block, or for whose end a rollout waits.
const NEVER_STOP: &str = "daemon permissions membership quorum voters level versions silent connection copy clock disk damage \
    refused-group notifications service worker unadmitted drift transfer balancer nginx reboots certificate site alarm requests \
    release job permit rollout maintenance follower other rejected gate no-balancer memory unchecked";

/// Kinds whose stop needs a setup of its own, each with the file of the test that lifts it.
const ELSEWHERE: [(&str, &str); 12] = [
    ("adoption", "tests/tests/servers/applications/adopted.rs"),
    ("build-values", "tests/tests/servers/groups/stops.rs"),
    ("container-data", "tests/tests/servers/containers/volumes.rs"),
    ("debug-mode", "tests/tests/servers/first_tries/checks.rs"),
    ("deleted-release", "tests/tests/mesh/rollouts.rs"),
    ("dropped-files", "tests/tests/servers/groups/stops.rs"),
    ("hidden-files", "tests/tests/servers/groups/stops.rs"),
    ("open-port", "tests/tests/servers/closed/ports.rs"),
    ("proxy", "tests/tests/servers/groups/stops.rs"),
    ("rollback", "tests/tests/mesh/stops.rs"),
    ("uninspected-container", "node/src/checks/tests.rs"),
    ("variables", "tests/tests/servers/applications/variables.rs"),
];

/// How a stop is lifted.
enum Lift {
    /// The last command that the message prints.
    Printed,
    /// A script that does what the message says in words.
    Edit(&'static str),
}

struct Stop {
    kind: &'static str,
    cause: &'static str,
    /// Arguments of `baton plan` and `baton deploy`.
    arguments: &'static str,
    lift: Lift,
}

const fn stop(
    kind: &'static str,
    cause: &'static str,
    arguments: &'static str,
    lift: Lift,
) -> Stop {
    Stop { kind, cause, arguments, lift }
}

const APP: &str = "./source-app -g web";
const SITE: &str = "./site -g site";

/// In this order, each begins where the one before it has ended.
const STOPS: [Stop; 14] = [
    stop(
        "migration",
        "mkdir source-app/migrations; touch source-app/migrations/1.sql",
        APP,
        Lift::Edit("sed -i '1i migrations = false' source-app/baton.toml"),
    ),
    stop(
        "source",
        "printf 'version https://git-lfs.github.com/spec/v1\\noid sha256:%064d\\nsize 9\\n' 0 >source-app/logo.png",
        APP,
        Lift::Edit("echo picture >source-app/logo.png"),
    ),
    stop(
        "requirements",
        "cp source-app/baton.toml saved; printf '[runtime]\\npackages = [\"no-such-package\"]\\n' >>source-app/baton.toml",
        APP,
        Lift::Edit("cp saved source-app/baton.toml; echo 1 >source-app/page"),
    ),
    stop(
        "freeze",
        "baton group set web --freeze '2020-01-01 00:00..2099-01-01 00:00'; echo 2 >source-app/page",
        APP,
        Lift::Edit("baton group set web --freeze none"),
    ),
    stop(
        "conflict",
        "baton group set web --watch 1h; echo 3 >source-app/page; baton deploy ./source-app -g web --no-wait; echo 4 >source-app/page",
        APP,
        Lift::Edit("baton group set web --watch 0s; baton rollout show -g web --wait"),
    ),
    stop(
        "persist",
        "printf sqlite:///shop.db | baton env set DATABASE_URL -g web --no-restart; echo 5 >source-app/page",
        APP,
        Lift::Edit("printf postgres://db/shop | baton env set DATABASE_URL -g web --no-restart"),
    ),
    stop(
        "lost-commit",
        "cd source-app; git init -q; commit() { git add .; git -c user.name=Bo -c user.email=bo@example.org commit -qm $1; }
        commit one; echo fix >page; commit two; SUDO_USER=bo baton deploy . -g web --version two; git reset -q --hard HEAD~; echo 6 >page; commit three",
        APP,
        Lift::Printed,
    ),
    stop("split-data", "true", SITE, Lift::Printed),
    stop("public-files", "echo 'closed = [\"private\"]' >>site/baton.toml", SITE, Lift::Printed),
    stop(
        "single-task",
        "printf '[[task]]\\nname = \"migrate\"\\ncommand = [\"true\"]\\n' >>site/baton.toml",
        SITE,
        Lift::Printed,
    ),
    stop(
        "empty-file",
        "echo weights >model.bin; baton deploy model.bin -g models --version good; : >model.bin",
        "model.bin -g models",
        Lift::Printed,
    ),
    stop(
        "canary",
        "baton group set web --strategy canary --stages 5,100 --soak 1s; echo 7 >source-app/page",
        APP,
        Lift::Edit("baton group set web --strategy rolling --stages 100 --soak 0s"),
    ),
    stop(
        "setting",
        "mkdir blog; echo 9 >blog/index.html; printf 'service = \"blog\"\\n[files]\\n' >blog/baton.toml; printf 1 | baton env set A -g blog --no-restart",
        "./blog -g blog",
        Lift::Edit("baton env unset A -g blog --no-restart"),
    ),
    stop(
        "downtime",
        "echo 10 >blog/index.html; baton deploy ./blog -g solo; baton release seed ./source-app --service blog --version process",
        "process -g solo",
        Lift::Edit("baton group set solo --allow-downtime"),
    ),
];

fn shell(mesh: &TestMesh, script: &str) -> ExitOutput {
    run(mesh.shell(0, &format!("set -e; {script}")).env("GIT_CONFIG_NOSYSTEM", "1"))
}

/// Runs the last command that a refusal prints.
fn run_printed_fix(mesh: &TestMesh, refusal: &str) {
    let (_, command) = refusal.trim_end().rsplit_once(": baton ").expect(refusal);
    shell(mesh, &format!("baton {command}")).assert_code(0);
}

#[test]
fn each_kind_of_problem_is_lifted_by_a_test_or_never_stops() {
    let api: Value = serde_json::from_str(API).unwrap();
    for variant in api["components"]["schemas"]["FindingKind"]["oneOf"].as_array().unwrap() {
        let kind = variant["const"].as_str().unwrap();
        let is_known = NEVER_STOP.split_whitespace().any(|known| known == kind)
            || ELSEWHERE.iter().any(|(known, _)| *known == kind)
            || STOPS.iter().any(|stop| stop.kind == kind);
        assert!(is_known, "no test lifts a stop of the kind {kind}");
    }
}

#[test]
fn each_stop_is_lifted_as_its_message_says() {
    let mut mesh = TestMesh::start(3, "1");
    for index in 0..3 {
        let directory = |name: &str| mesh.dir().join(format!("{name}-{index}"));
        let groups = format!(
            "[groups.site]\ndirectory = {:?}\npersist = ['uploads', 'site.db']\n[groups.blog]\ndirectory = {:?}\ngroup_env = false\n[groups.models]\ndirectory = {:?}\n",
            directory("www"),
            directory("old"),
            directory("model")
        );
        let solo = format!(
            "[groups.solo]\nvars = {{ port = '{}' }}\ndirectory = {:?}",
            free_port(),
            directory("solo")
        );
        mesh.add_config(index, &(groups + if index == 0 { &solo } else { "" }));
    }
    wait("the groups", || (mesh.json(0, "group show models")?["members"] == 3).then_some(()));
    mesh.settle();
    mesh.release("app", "");
    let setup = "for server in n1 n2 n3; do for group in web blog; do baton server allow $server --group $group; done; done
        for group in site blog models solo; do baton group set $group --min-healthy 100ms; done
        mkdir site; echo shop >site/index.html; printf 'service = \"site\"\\n[files]\\n' >site/baton.toml";
    shell(&mesh, setup).assert_code(0);
    for Stop { kind, cause, arguments, lift } in &STOPS {
        shell(&mesh, cause).assert_code(0);
        let plan = shell(&mesh, &format!("baton plan {arguments} -o json"));
        let problems = serde_json::from_str::<Value>(&plan.stdout).expect(kind)["problems"].take();
        let is_listed = |problem: &Value| problem["kind"] == *kind && problem["blocks"] == true;
        assert!(problems.as_array().unwrap().iter().any(is_listed), "{kind}: {problems}");
        let deploy = format!("baton deploy {arguments}");
        let refusal = shell(&mesh, &deploy);
        assert!([2, 5, 8].contains(&refusal.code), "{kind}: {refusal:?}");
        match lift {
            Lift::Printed => run_printed_fix(&mesh, &refusal.stderr),
            Lift::Edit(script) => drop(shell(&mesh, script).assert_code(0)),
        }
        shell(&mesh, &deploy).assert_code(0);
    }
}

#[test]
fn rollback_past_a_task_is_judged_once_and_then_refused_until_its_work_is_undone() {
    let mesh = TestMesh::start(3, "1");
    let (marker, testd) = (mesh.dir().join("migrated"), testd_binary().display());
    for version in ["v1", "v2"] {
        let definition = format!("{}/baton.toml", mesh.release(version, ""));
        let text = std::fs::read_to_string(&definition).unwrap();
        let text = match version {
            "v1" => text.replace(
                &format!("[\"{testd}\""),
                &format!("['sh', '-c', 'test ! -e {} && exec {testd} $0'", marker.display()),
            ),
            _ => text + &format!("[[task]]\nname = 'migrate'\ncommand = ['touch', {marker:?}]\n"),
        };
        std::fs::write(definition, text).unwrap();
        shell(&mesh, &format!("baton deploy ./source-{version} -g web --version {version}"))
            .assert_code(0);
    }
    shell(&mesh, "baton rollback -g web").assert_code(3);
    mesh.assert_version("v2");
    let refusal = shell(&mesh, "baton rollback -g web --to v1").assert_code(2).stderr;
    std::fs::remove_file(marker).unwrap();
    run_printed_fix(&mesh, &refusal);
    shell(&mesh, "baton rollback -g web --to v1").assert_code(0);
    mesh.assert_version("v1");
}
