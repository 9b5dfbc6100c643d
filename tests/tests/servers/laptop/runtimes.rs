//! Releases that bundle their runtime, on servers that have none, and releases whose requirements a
//! server does not meet.

use baton_tests::client::LoadClient;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabServer};

use super::{assert_contains_all, run_as_user, start};
use crate::shop::assert_none_failed;

const SITE: &str =
    "server { listen 80 default_server; location / { include /etc/nginx/baton/web.conf; } }";

const SERVER: &str = "require('http').createServer((request, answer) => request.resume().on('end', () => answer.end(WORD + ' ' + parseInt(process.versions.node)))).listen(process.env.PORT)";

const TASK_AND_WORKER: &str = r#"
[[task]]
name = "migrate"
each_server = true
command = ["sh", "-c", "node -v >>data/task"]
[[worker]]
name = "mail"
command = ["node", "-e", "fs.writeFileSync('data/worker', process.version); setTimeout(() => {}, 600000)"]
"#;

/// Starts a mesh without Node.js and without the shop, whose balancer has a mirror.
fn start_without_node(runtimes: &[&str]) -> Option<Lab> {
    let lab = start(&[])?;
    lab.servers().iter().for_each(|it| _ = it.output("rm /usr/bin/node"));
    run_as_user(&lab[LAPTOP], "rm -r * .env", 0);
    lab["lb1"].put_mirror(runtimes).then_some(())?;
    lab["lb1"].output("systemctl start nginx && systemd-run --unit=mirror -p RuntimeMaxSec=900 busybox httpd -f -p 81 -h /srv/mirror");
    Some(lab)
}

fn configure_mirror(laptop: &LabServer, group: &str) {
    let lines = r"MAMBA_CHANNEL_ALIAS=http://lb1:81\nMICROMAMBA_URL=http://lb1:81/micromamba\nNPM_CONFIG_AUDIT=false\n";
    run_as_user(
        laptop,
        &format!(
            "printf '{lines}' | baton env import -g {group} --build=only && baton group set {group} --min-healthy 1s"
        ),
        0,
    );
}

#[test]
fn node_upgrade_rolls_out_and_back_and_the_runtime_is_fetched_and_sent_once() {
    let Some(lab) = start_without_node(&["nodejs=22", "nodejs=24"]) else { return };
    let (laptop, web2, lb1) = (&lab[LAPTOP], &lab["web2"], &lab["lb1"]);
    let put_word = |word: &str| {
        laptop.put_in_project("server.js", &SERVER.replace("WORD", &format!("'{word}'")))
    };
    put_word("first");
    laptop.put_in_project(
        "package.json",
        r#"{"scripts": {"start": "node server.js"}, "engines": {"node": "22.x"}}"#,
    );
    laptop.put_file("/tmp/beside", TASK_AND_WORKER);
    run_as_user(
        laptop,
        "baton new && cat /tmp/beside >>baton.toml && baton group create web --servers web1,web2 --port 8000 --persist data --separate-files --balancer lb1",
        0,
    );
    lb1.put_file("/etc/nginx/sites-enabled/default", SITE);
    lb1.output("systemctl reload nginx");
    configure_mirror(laptop, "web");
    lb1.output("cd /srv/mirror && mv micromamba whole && head -c 1M whole >micromamba");
    assert_contains_all(&run_as_user(laptop, "baton deploy", 2), &["does not have the SHA-256"]);
    lb1.output("cd /srv/mirror && mv whole micromamba");
    assert_contains_all(
        &run_as_user(laptop, "baton deploy --version v1", 0),
        &["with node 22.", "done: 2 of 2"],
    );
    let versions = || {
        let beside = web2.output(
            "cd /var/lib/baton-groups/web/data; tail -qn 1 task worker | cut -c 2-3 | xargs",
        );
        format!(
            "{} {beside} {}",
            lb1.output("curl -sf lb1"),
            run_as_user(laptop, "baton run -- node -v | cut -c 2-3", 0).trim()
        )
    };
    assert_eq!(versions(), "first 22 22 22 22");

    let users = LoadClient::browse((lb1.address, 80).into(), 20);
    run_as_user(
        laptop,
        r#"sed -i 's/^node = .*/node = "24"/' baton.toml && baton deploy --version v2"#,
        0,
    );
    assert_eq!(versions(), "first 24 24 24 24");
    assert_contains_all(
        &run_as_user(laptop, "baton release list -o json", 0),
        &[r#""node":"22."#, r#""node":"24."#],
    );
    lb1.output("systemctl stop mirror");
    // The cached runtimes must survive this failed clean build, because the next build needs them.
    run_as_user(laptop, "baton deploy --clean-build", 2);
    put_word("second");
    let received =
        || web2.output("cat /sys/class/net/eth0/statistics/rx_bytes").parse::<u64>().unwrap();
    let before = received();
    run_as_user(laptop, "baton deploy --version v3", 0);
    println!("web2 has received {} bytes, with the requests", received() - before);
    assert!(received() - before < 4_000_000);
    run_as_user(laptop, "baton rollback --to v1", 0);
    assert_eq!(versions(), "first 22 24 22 22");
    assert_none_failed(users);
}

#[test]
fn workspace_members_deploy_from_their_directory_and_from_the_repository() {
    let Some(lab) = start_without_node(&["nodejs=26"]) else { return };
    let laptop = &lab[LAPTOP];
    laptop.put_in_project("package.json", r#"{"workspaces": ["apps/*", "words"]}"#);
    laptop.put_in_project("words/package.json", r#"{"name": "words", "version": "1.0.0"}"#);
    laptop.put_in_project("words/index.js", "module.exports = 'shared'");
    for (name, port) in [("api", 8001), ("admin", 8002)] {
        let package = format!(
            r#"{{"name": "{name}", "scripts": {{"start": "node server.js"}}, "dependencies": {{"words": "*"}}}}"#
        );
        laptop.put_in_project(&format!("apps/{name}/package.json"), &package);
        laptop.put_in_project(
            &format!("apps/{name}/server.js"),
            &SERVER.replace("WORD", &format!("require('words') + ' {name}'")),
        );
        run_as_user(
            laptop,
            &format!(
                "baton new apps/{name} && baton group create {name} --servers web1,web2 --port {port}"
            ),
            0,
        );
        configure_mirror(laptop, name);
    }
    assert_contains_all(
        &run_as_user(laptop, "baton new", 2),
        &["apps/admin (Node.js), apps/api (Node.js)"],
    );
    run_as_user(
        laptop,
        "git init -qb main && git add . && git -c user.name=ann -c user.email=ann@shop.example commit -qm first",
        0,
    );
    run_as_user(laptop, "cd apps/api && baton deploy -g api", 0);
    assert_contains_all(
        &run_as_user(laptop, "baton deploy git+file://$PWD#main -g admin", 0),
        &["using apps/admin/baton.toml"],
    );
    assert_eq!(
        lab["lb1"].output("curl -sf -w ', ' web2:8001 web2:8002"),
        "shared api 26, shared admin 26,"
    );
    assert_contains_all(
        &run_as_user(
            laptop,
            r#"cd apps/api && sed -i 's|^root = .*|root = "../../.."|' baton.toml && baton deploy -g api"#,
            2,
        ),
        &["is not the top"],
    );
}

#[test]
fn missing_requirements_are_all_reported_before_a_build_and_before_server_add() {
    let Some(lab) = start(&["web3"]) else { return };
    let (laptop, web2, web3) = (&lab[LAPTOP], &lab["web2"], &lab["web3"]);
    run_as_user(
        laptop,
        "baton group create web --servers web1,web2 --port 8000 && baton group set web --min-healthy 1s && cp baton.toml /tmp/good",
        0,
    );
    web2.output("mv /usr/bin/node /root");
    let task = r#"printf '[[task]]\nname = "a"\ncommand = ["node", "-v"]\n' >>baton.toml"#;
    let packages = r#"printf '[runtime]\npackages = ["git", "libvips42"]\n' >>baton.toml && sed -i 's/^.build./&\npackages = ["libvips-dev"]/' baton.toml"#;
    let output = run_as_user(laptop, &format!("{task} && {packages} && baton deploy"), 2);
    assert_contains_all(
        &output,
        &[
            "on web1: the build needs libvips-dev",
            "on web1: the release needs libvips42.",
            "on web2: the release needs node, libvips42. To install: sudo apt install libvips42 nodejs",
        ],
    );
    assert!(!output.contains("building"), "{output}");

    web2.put_file("/usr/local/bin/node", "#!/bin/sh\necho v99.1.0\n");
    web2.output("chmod 755 /usr/local/bin/node");
    assert_contains_all(
        &run_as_user(laptop, &format!("cp /tmp/good baton.toml && {task} && baton deploy"), 0),
        &["different versions of node", "on web2: 99"],
    );
    web3.output("mv /usr/bin/gunicorn /root");
    assert_contains_all(
        &run_as_user(laptop, "baton server add dev@web3", 2),
        &["on web3: the release needs gunicorn", "apt install gunicorn"],
    );
    assert_contains_all(&run_as_user(laptop, "baton status", 0), &["2/2"]);
    web3.output("mv /root/gunicorn /usr/bin");
    assert_contains_all(&run_as_user(laptop, "baton server add web3", 0), &["web3 runs"]);
}
