//! Deployments that include a build. Whether started over ssh, with `--remote` or by `follow`, the
//! build runs as a job on the right server.

mod build_home;
mod examples;
mod keys;

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabImage};

use crate::containers::dockerfile::import_base_image;
use crate::groups::{run_on_laptop, start_with_laptop};
use crate::laptop::assert_contains_all;

/// Projects whose builds turn the file `source` into the front page: the service, the options of
/// its group, and its `baton.toml`. Commands reach `web1` or the witness `lb1`, and `web3` has no
/// key for releases.
const PROJECTS: [(&str, &str, &str); 3] = [
    (
        "app",
        "--servers web1 --port 8000",
        r#"runtime.node = "24"
build.command = ["node", "-e", "fs.writeFileSync('page', 'built ' + fs.readFileSync('source'))"]
run.command = ["node", "-e", "http.createServer((_, answer) => answer.end(fs.readFileSync('page'))).listen(${port})"]"#,
    ),
    (
        "image",
        "--servers web2 --port 8000 --kind podman",
        "build.dockerfile = 'Dockerfile'\ncontainer.port = 8080",
    ),
    (
        "site",
        "--servers web3 --port 8000 --kind static",
        r#"files = {}
build = { command = ["sh", "-c", "mkdir dist && echo built $(cat source) >dist/index.html"], output = "dist" }"#,
    ),
];

const DOCKERFILE: &str = r#"FROM base:1
COPY source .
RUN echo built $(cat source) >index.html
CMD ["sh", "-c", "trap exit TERM; httpd -f -p 8080 & wait"]
"#;

const READY: &str = "ready.http = 'http://127.0.0.1:${port}/'";

/// Returns the shell command that commits a new `source`.
fn commit(source: &str) -> String {
    format!(
        "echo {source} >source && git add . && git -c user.name=ann -c user.email=ann@shop.example commit -qm {source}"
    )
}

/// Returns the prefix of a remote `baton` command that uses the key in `~/{name}.key`.
fn with_key(name: &str) -> String {
    format!("BATON_KEY=$(cat ~/{name}.key) baton --remote lb1")
}

fn enable_remote_on_witness(lab: &Lab) {
    run_on_laptop(lab, "baton --ssh dev@lb1 config set remote_listen 0.0.0.0:7402", 0);
}

#[test]
fn each_kind_of_project_builds_over_ssh_with_a_key_and_on_push() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &["web3"]) else { return };
    let (laptop, web1, lb1) = (&lab[LAPTOP], &lab["web1"], &lab["lb1"]);
    if !lb1.put_mirror(&["nodejs=24"]) {
        return;
    }
    lb1.output(
        "systemd-run --unit=mirror -p RuntimeMaxSec=900 busybox httpd -f -p 81 -h /srv/mirror",
    );
    web1.output("rm /usr/bin/node && git config --global safe.directory '*'");
    lab["web2"].start_engine("podman", true);
    import_base_image(&lab["web2"], "podman");
    lab["web3"].install_package(&baton_tests::package::uncompressed_package());
    run_on_laptop(&lab, "baton token | baton --ssh dev@web3 join", 0);
    enable_remote_on_witness(&lab);
    laptop.put_in_project("image/Dockerfile", DOCKERFILE);
    for (service, options, definition) in PROJECTS {
        laptop.put_in_project(
            &format!("{service}/baton.toml"),
            &format!("service = '{service}'\n{definition}\n{READY}\n"),
        );
        run_on_laptop(
            &lab,
            &format!(
                "baton group create {service}s {options} --yes && baton group set {service}s --service {service} --min-healthy 1s --allow-downtime"
            ),
            0,
        );
    }
    run_on_laptop(
        &lab,
        r"cd app && printf 'MAMBA_CHANNEL_ALIAS=http://lb1:81\nMICROMAMBA_URL=http://lb1:81/micromamba\n' | baton env import --build=only",
        0,
    );

    // No command names a group or the server that builds.
    let deploy_each_way = |service: &str, server: &str| {
        let inside =
            |line: &str, code| run_on_laptop(&lab, &format!("cd {service} && {line}"), code);
        let page = format!("curl -sf {server}:8000");
        inside(&format!("git init -qb main && {} && baton deploy", commit("ssh")), 0);
        assert_eq!(lb1.output(&page), "built ssh");

        let new_key = format!(
            "baton key new {service} --service {service} --deploy {service}s >~/{service}.key"
        );
        let deploy = format!("{} deploy", with_key(service));
        inside(&format!("{} && {new_key}", commit("key")), 0);
        if service == "image" {
            assert_contains_all(&inside(&deploy, 2), &["--deploy images --dockerfile"]);
            assert_contains_all(&inside(&format!("{new_key} --dockerfile"), 0), &["as root"]);
        }
        inside(&deploy, 0);
        assert_eq!(lb1.output(&page), "built key");

        inside(
            &format!(
                "{} && ssh dev@web1 git init -q --bare {service} && git push -q dev@web1:{service} main",
                commit("push")
            ),
            0,
        );
        inside(&format!("baton --ssh dev@web1 follow git+file:///home/dev/{service}#main"), 0);
        lb1.wait_for(&format!("{page} | grep -x 'built push'"));
        inside("baton rollout show --wait", 0);
    };
    std::thread::scope(|scope| {
        for ((service, ..), server) in PROJECTS.into_iter().zip(["web1", "web2", "web3"]) {
            scope.spawn(move || deploy_each_way(service, server));
        }
    });
    lb1.output("! curl -sf web3:8000/source");
    let again =
        "cd site && baton rollback && baton --ssh dev@web1 follow git+file:///home/dev/site#main";
    assert_contains_all(
        &run_on_laptop(&lab, again, 0),
        &["is not deployed again: sites has gone on"],
    );
    web1.wait_for("baton status | grep 'is not deployed again'");
}
