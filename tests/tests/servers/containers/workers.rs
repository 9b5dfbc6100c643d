//! Workers in containers, in units that baton writes, and in adopted units.

use baton_tests::guide::steps;
use baton_tests::lab::LabServer;

use super::{WORKERS, assert_version, start};

const GROUP: &str = "[groups.web]\nvars = { port = '8000' }\n";
const RELEASE: &str = "service = 'shop'\n[ready]\nhttp = 'http://127.0.0.1:${port}/'\n[run]\nenv = { PORT = '${port}', LOG = '/srv/log' }\n";

fn prepare(web: &LabServer) {
    web.output("install -m 666 /dev/null /srv/log && ln -s /bin/busybox /usr/bin/httpd");
    web.output("baton group set web --allow-downtime");
}

/// Updates from v1 to v2, and then deploys a release whose worker fails. `source` prepares a
/// version, and returns the arguments for `baton deploy`.
fn update_and_fail(web: &LabServer, source: impl Fn(&str) -> String) {
    let deploy = |version| {
        web.shell(&format!("baton deploy {} -g web --version {version}", source(version)))
    };
    web.wait_for("grep 'start v1' /srv/log");
    deploy("v2").assert_code(0);
    web.wait_for("grep 'start v2' /srv/log");
    web.output("baton group set web --min-healthy 10s"); // longer than the bad worker needs to start and fail
    let failed = deploy("xx").assert_code(3).stdout;
    web.output("baton group set web --min-healthy 1s");
    assert!(failed.contains("mail.service has ended") && failed.contains("no queue"), "{failed}");
    assert!(!failed.contains("(image="), "podman's events are no output of the worker: {failed}");
    web.wait_for("tail -n 1 /srv/log | grep 'start v2'");
    assert_eq!(web.output("cat /srv/log"), "start v1\nquit v1\nstart v2\nquit v2\nstart v2");
}

fn put_files_release(web: &LabServer, version: &str) -> String {
    web.put_image_sources(version);
    web.output("cp shop/baton.toml shop/www");
    "shop/www".to_owned()
}

fn check_workers_in_containers(engine: &str) {
    let container = format!(
        "[groups.web.container]\nengine = '{engine}'\nnetwork = 'host'\nvolumes = ['/srv:/srv']\n"
    );
    let Some(lab) = start(
        &["web1"],
        &format!("{GROUP}env_command = ['echo', 'export KEY=secret']\n{container}"),
    ) else {
        return;
    };
    let web = &lab["web1"];
    prepare(web);
    web.start_engine(engine, false);
    let task = "[[task]]\nname = 'migrate'\ncommand = ['sh', '-c', 'cat VERSION >>/srv/$KEY']\n";
    web.put_file("/root/shop/baton.toml", format!("{RELEASE}[container]\n{task}"));
    steps(WORKERS, "In a release").iter().for_each(|step| step.follow(&lab, 0));
    let image = |version: &str| {
        web.build_image(engine, version);
        format!("shop --image shop:{version}")
    };
    web.output(&format!("baton deploy {} -g web", image("v1")));
    let open_files = web.output("baton run -g web -- sh -c 'ulimit -n'");
    assert_eq!(
        open_files,
        web.output("systemd-run -qP -p LimitNOFILE=65536:524288 sh -c 'ulimit -n'")
    );
    // The builder of Debian's Docker ignores this option.
    if engine == "podman" {
        web.output("podman build --quiet --platform linux/s390x --tag shop:other shop");
        let stderr = web.shell("baton deploy shop --image shop:other -g web").assert_code(2).stderr;
        assert!(stderr.contains("on web1: the image is for s390x"), "{stderr}");
    }
    update_and_fail(web, image);
    assert_eq!(
        web.shell("baton run -g web -- sh -c 'cat /srv/$KEY; exit 7'").assert_code(7).stdout,
        "v1v2xx"
    );
    // Back to a release without an image and without a worker.
    web.put_file("/root/shop/baton.toml", format!("{RELEASE}command = ['./serve']"));
    web.output(&format!("baton deploy {} -g web", put_files_release(web, "v3")));
    assert_version(&lab, "v3");
    web.wait_for(&format!("! {engine} ps --all --quiet | grep ."));
}

#[test]
fn docker_runs_workers_tasks_and_commands() {
    check_workers_in_containers("docker");
}

#[test]
fn podman_runs_workers_tasks_and_commands() {
    check_workers_in_containers("podman");
}

#[test]
fn a_worker_follows_the_slot_that_is_in_use() {
    let Some(lab) = start(&["web1"], &format!("{GROUP}second_port = 8001\n")) else { return };
    let web = &lab["web1"];
    prepare(web);
    web.put_file(
        "/root/shop/baton.toml",
        format!("{RELEASE}command = ['./serve']\n[drain]\nbalancer_delay = '4s'\n"),
    );
    steps(WORKERS, "In a release").iter().for_each(|step| step.follow(&lab, 0));
    web.output(&format!("baton deploy {} -g web", put_files_release(web, "v1")));
    update_and_fail(web, |version| put_files_release(web, version));
    web.output("systemctl stop baton-web:worker-mail");
    web.wait_for("baton status | grep 'the worker baton-web:worker-mail'");
}

#[test]
fn adopted_units_are_updated_and_unadopted_together() {
    let Some(lab) = start(&["web1"], "") else { return };
    let web = &lab["web1"];
    prepare(web);
    web.put_image_sources("v1");
    for (unit, program, signal) in [("shop", "serve", "TERM"), ("shop-mail", "jobs", "QUIT")] {
        let text = format!(
            "[Service]\nWorkingDirectory=/srv/shop\nEnvironment=PORT=8000 LOG=/srv/log\nExecStart=/srv/shop/{program}\nKillSignal=SIG{signal}\n"
        );
        web.put_file(&format!("/etc/systemd/system/{unit}.service"), text);
    }
    web.output("cp -r shop/www /srv/shop && systemctl start shop shop-mail");
    web.wait_for("curl -sf localhost:8000");
    steps(WORKERS, "With your own units").iter().for_each(|step| step.follow(&lab, 0));
    web.output("cp /srv/shop/baton.toml shop");
    update_and_fail(web, |version| put_files_release(web, version));
    web.output("baton unadopt -g web --last && ! systemctl cat shop shop-mail | grep baton");
    web.output("cat /proc/$(systemctl show -P MainPID shop-mail)/mountinfo >mounts && ! grep baton/releases mounts");
}
