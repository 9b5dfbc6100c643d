//! Container images: their distribution to every server, and the removal of old ones.

use baton_tests::client::LoadClient;
use baton_tests::guide::steps;
use baton_tests::lab::LabServer;

use super::{CONTAINERS, assert_version, gitlab, start, web_servers};

const LAYER_BYTES: u64 = 200 * 1024 * 1024;

const RELEASE: &str = "service = 'shop'\n[container]\n[run]\nenv = { PORT = '${port}' }\n[ready]\nhttp = 'http://127.0.0.1:${port}/'\n";

fn config(engine: &str) -> String {
    format!(
        "[groups.web]\nvars = {{ port = '8000' }}\n[groups.web.container]\nengine = '{engine}'\nnetwork = 'host'\n"
    )
}

/// Returns the bytes that the server has received, according to its kernel.
fn received_bytes(server: &LabServer) -> u64 {
    server
        .output("awk '/:/ && $1 != \"lo:\" { print $2 }' /proc/net/dev")
        .lines()
        .map(|it| it.parse::<u64>().unwrap())
        .sum()
}

fn deploy_update_and_roll_back(engine: &str) {
    let Some(lab) = start(&["web1", "web2", "web3", "web4", "web5", "lb1"], &config(engine)) else {
        return;
    };
    web_servers(&lab).for_each(|server| server.start_engine(engine, false));
    let web = &lab["web1"];
    web.put_file("/root/shop/baton.toml", RELEASE);
    web.output(&format!(
        "mkdir shop/www && head -c {LAYER_BYTES} /dev/urandom | split -d -a 3 -b {} - shop/www/",
        LAYER_BYTES.div_ceil(1000)
    ));
    web.build_image(engine, "v1");
    web.output(
        "baton group set web --max-unavailable 2 && baton deploy shop --image shop:v1 -g web",
    );
    assert_version(&lab, "v1");
    lab.start_balancer();
    // All files get a new time, as in a fresh checkout.
    web.output("head -c 100001 /dev/urandom >shop/www/500 && touch shop/www/*");
    web.build_image(engine, "v2");
    let before: Vec<_> = web_servers(&lab).map(received_bytes).collect();
    let client = LoadClient::browse((lab["lb1"].address, 80).into(), 20);
    web.output("baton release seed shop --image shop:v2 && baton deploy v2 -g web");
    assert_version(&lab, "v2");
    let most = web_servers(&lab)
        .zip(before)
        .map(|(server, before)| received_bytes(server) - before)
        .max()
        .unwrap();
    web.output("baton rollback -g web");
    assert_version(&lab, "v1");
    let served = client.finish();
    eprintln!("{engine}: at most {most} bytes received for the update; {served:?}");
    assert!(served.failed == 0 && most <= LAYER_BYTES / 10);
    for server in web_servers(&lab).skip(1) {
        // No registry can be reached from a lab, either.
        let images = server.output(&format!("{engine} images --format '{{{{.Repository}}}}'"));
        assert_eq!(images.replace("localhost/", ""), "baton/shop\nbaton/shop");
    }
}

#[test]
fn docker_updates_200_mib_on_five_servers_without_a_failed_request() {
    deploy_update_and_roll_back("docker");
}

#[test]
fn podman_updates_200_mib_on_five_servers_without_a_failed_request() {
    deploy_update_and_roll_back("podman");
}

fn switch_to_green_and_back(engine: &str) {
    let config = config(engine).replace("}\n", "}\nsecond_port = 8001\n");
    let Some(lab) = start(&["web1", "lb1"], &config) else { return };
    let web = &lab["web1"];
    web.start_engine(engine, false);
    web.put_file("/root/baton.toml", RELEASE);
    ["v1", "v2"].iter().for_each(|version| web.build_image(engine, version));
    web.output("baton deploy --image shop:v1 -g web");
    lab.start_balancer();
    web.output("baton group set web --strategy blue-green --gates approval");
    let client = LoadClient::browse((lab["lb1"].address, 80).into(), 10);
    web.shell("baton deploy --image shop:v2 -g web").assert_code(4);
    assert_eq!(web.output("curl -sf -m 30 lb1 lb1 localhost:8001"), "v1v1v2");
    for (subcommand, versions) in [("rollout promote", "v2v2"), ("rollback", "v1v1")] {
        web.output(&format!("baton {subcommand} -g web && baton rollout show -g web --wait"));
        assert_eq!(web.output("curl -sf -m 30 lb1 lb1"), versions);
    }
    let served = client.finish();
    assert_eq!(served.failed, 0, "{served:?}");
}

#[test]
fn docker_switches_to_green_and_back() {
    switch_to_green_and_back("docker");
}

#[test]
fn podman_switches_to_green_and_back() {
    switch_to_green_and_back("podman");
}

#[test]
fn guide_and_gitlab_deploy_and_drain_waits_for_requests_on_a_published_port() {
    let Some(mut lab) = start(&["web1", "web2", "lb1"], "") else { return };
    web_servers(&lab).for_each(|server| server.start_engine("docker", true));
    let web = &lab["web1"];
    web.put_image_sources("v1");
    steps(CONTAINERS, "Deploy an image").iter().for_each(|step| step.follow(&lab, 0));
    assert_version(&lab, "v1");
    steps(CONTAINERS, "From a CI system").iter().for_each(|step| step.follow(&lab, 0));
    // baton monitors no balancer here, so only the kernel knows about these requests.
    std::thread::scope(|scope| {
        let slow = scope.spawn(|| {
            lab["lb1"]
                .output("curl -sf -m 60 --parallel --parallel-immediate 'http://web[1-2]:8000/?6'")
        });
        web_servers(&lab).for_each(|server| server.wait_for("pgrep -fx 'sleep 6'"));
        web.output("baton restart -g web");
        assert_eq!(slow.join().unwrap(), "v1v1");
    });
    gitlab::deploy_commits_and_roll_back(&mut lab);
}

#[test]
fn every_kind_of_archive_gives_the_same_release() {
    let Some(lab) = start(&["web1"], "") else { return };
    let web = &lab["web1"];
    web.start_engine("podman", false);
    web.build_image("podman", "v1");
    web.put_file("/root/baton.toml", RELEASE);
    for (format, path) in
        [("oci-dir", "layout"), ("oci-archive", "oci.tar"), ("docker-archive", "docker.tar")]
    {
        web.output(&format!("podman save -q --format {format} -o {path} shop:v1"));
    }
    web.output("gzip -k docker.tar && baton release seed --image shop:v1");
    for path in ["layout", "oci.tar", "docker.tar", "docker.tar.gz"] {
        assert!(
            web.output(&format!("baton release seed --image {path}"))
                .ends_with("it was here already"),
            "{path}"
        );
    }
    let damaged = web
        .shell("sed -i s/httpd/HTTPD/ docker.tar && baton release seed --image docker.tar")
        .assert_code(1);
    assert!(damaged.stderr.contains("is damaged"), "{}", damaged.stderr);
}

fn remove_old_images(engine: &str) {
    let Some(lab) = start(&["web1"], &config(engine)) else { return };
    let web = &lab["web1"];
    web.start_engine(engine, false);
    web.put_file("/root/baton.toml", RELEASE);
    web.output("baton group set web --allow-downtime");
    let images = ["v1", "v2", "v3"].map(|version| {
        web.build_image(engine, version);
        web.output(&format!("baton deploy --image shop:{version} -g web"));
        web.output(&format!("{engine} inspect --format '{{{{.Image}}}}' baton-web"))
    });
    // v1 keeps its own name, v2 gets a container, and nobody needs v3.
    web.output(&format!(
        "{engine} rmi shop:v2 shop:v3 && {engine} create --name other --network host {}",
        images[1]
    ));
    web.build_image(engine, "v4");
    let has = |image: &String| web.shell(&format!("{engine} image inspect {image}")).code == 0;
    for version in (4..12).take_while(|_| has(&images[2])) {
        web.output(&format!("baton deploy --image shop:v4 --version v{version} -g web"));
    }
    assert_eq!(images.each_ref().map(has), [true, true, false]);
}

#[test]
fn only_unused_docker_images_are_removed() {
    remove_old_images("docker");
}

#[test]
fn only_unused_podman_images_are_removed() {
    remove_old_images("podman");
}

#[test]
fn image_is_not_fetched_until_the_engine_has_disk_space() {
    let Some(lab) = start(&["web1", "web2"], &config("docker")) else { return };
    let (web, full) = (&lab["web1"], &lab["web2"]);
    full.output("mount -t tmpfs -o size=8M tmpfs /var/lib/docker");
    web_servers(&lab).for_each(|server| server.start_engine("docker", false));
    web.put_file("/root/baton.toml", RELEASE);
    web.put_file("/root/shop/www/noise", baton_tests::pseudo_random_bytes(8_000_000));
    web.build_image("docker", "v1");
    web.output("baton deploy --image shop:v1 -g web --no-wait");
    web.wait_for("baton rollout show -g web | grep '/var/lib/docker: .* are needed'");
    assert!(received_bytes(full) < 2_000_000);
    full.output("mount -o remount,size=100M /var/lib/docker");
    web.output("baton rollout show -g web --wait --timeout 3m");
    assert_version(&lab, "v1");
}

/// Stand-in for Docker's snap, whose client cannot write to a file that it is given. snapd itself
/// does not run in a lab.
const SNAP: &str =
    "#!/bin/sh\ncase \"$*\" in *--output*) exit 1;; esac\nexec /usr/bin/docker.real \"$@\"\n";

#[test]
fn docker_snap_can_seed_a_release_but_is_rejected_for_running_one() {
    let Some(lab) = start(&["web1"], &config("docker")) else { return };
    let web = &lab["web1"];
    web.start_engine("docker", false);
    web.put_file("/root/baton.toml", RELEASE);
    web.build_image("docker", "v1");
    web.put_file("/usr/bin/snap", SNAP);
    web.output("chmod +x /usr/bin/snap && mv /usr/bin/docker /usr/bin/docker.real && mkdir -p /snap/bin && ln -s /usr/bin/snap /snap/bin/docker");
    web.output("baton release seed --image shop:v1 --version v1");
    let rejected = web.shell("baton deploy v1 -g web").assert_code(2).stderr;
    assert!(rejected.contains("docker is installed as a snap"), "{rejected}");
    web.output("cp /usr/bin/docker.real /usr/bin/docker && baton deploy v1 -g web");
    assert_version(&lab, "v1");
}
