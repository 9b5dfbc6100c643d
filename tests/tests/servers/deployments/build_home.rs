//! Files that an admin puts in the home directory of a group's builds survive whenever baton clears
//! the build caches.

use baton_tests::lab::LabImage;
use baton_tests::lab::laptop::LAPTOP;

use super::{READY, enable_remote_on_witness, with_key};
use crate::groups::{run_on_laptop, start_with_laptop};
use crate::laptop::assert_contains_all;

/// Project whose page has the settings and the cache that its build has seen. The build waits while
/// the server has the file `/srv/hold`.
const RELEASE: &str = r#"service = "shop"
build.install = ["sh", "-ec", "test ! -e /srv/fail"]
build.install_from = ["baton.toml"]
build.command = ["sh", "-ec", "mkdir -p ~/.m2/repository; cat source >>~/.m2/repository/builds; for i in $(seq 1200); do test -e /srv/hold || break; sleep 0.1; done; cat ~/.npmrc ~/.m2/repository/builds | xargs >index.html"]
run.command = ["busybox", "httpd", "-f", "-p", "${port}"]
"#;

const HOME: &str = "/var/cache/baton/web";

#[test]
fn admin_files_and_mounts_in_the_build_home_survive_cache_clearing() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &[]) else { return };
    let (laptop, web) = (&lab[LAPTOP], &lab["web1"]);
    laptop.put_in_project("baton.toml", &[RELEASE, READY].concat());
    enable_remote_on_witness(&lab);
    run_on_laptop(
        &lab,
        "baton group create web --servers web1 --port 8000 && baton group set web --min-healthy 1s --allow-downtime",
        0,
    );
    run_on_laptop(&lab, "baton key new robot --service shop --deploy web >~/robot.key", 0);
    let deploy = |source: &str, command: &str, code| {
        run_on_laptop(&lab, &format!("echo {source} >source && {command}"), code)
    };
    let page = || web.output("curl -sf localhost:8000");
    let has_all =
        || web.output(&format!("cd {HOME} && ls .npmrc .m2/settings.xml disk/file link/file"));

    // The settings are there before the first build, and the mount has a file of the build's user.
    web.output(&format!("mkdir -p {HOME} && cd {HOME} && umask 077 && mkdir .m2 && echo mirror >.npmrc && touch .m2/settings.xml"));
    deploy("key", &format!("{} deploy", with_key("robot")), 0);
    web.output(&format!(
        "install -d -o baton_build-web /srv/disk {HOME}/disk && install -o baton_build-web /dev/null /srv/disk/file \
         && mount --bind /srv/disk {HOME}/disk && ln -s /srv/disk {HOME}/link && touch {HOME}/single && mount --bind /srv/disk/file {HOME}/single"
    ));
    web.output("touch /srv/fail");
    deploy("failed", "baton deploy --clean-build", 2);
    web.output("rm /srv/fail");
    deploy("two", "baton deploy", 0);
    assert_eq!(page(), "mirror key two");
    has_all();

    run_on_laptop(&lab, "baton key remove robot", 0);
    assert_contains_all(
        &deploy("three", "baton deploy", 2),
        &["uses no cache", "web/disk is a mount point"],
    );
    web.output("mv /srv/disk/file /srv/file");
    deploy("three", "baton deploy", 0);
    web.output("mv /srv/file /srv/disk/file");
    assert_eq!(page(), "mirror three");
    deploy("four", "baton deploy --clean-build", 0);
    assert_eq!(page(), "mirror four");

    // Ctrl-C in a second command, which only watches, does not cancel the first command's build.
    web.output("touch /srv/hold");
    let mut first = laptop.user_command("echo five >source && exec baton deploy").spawn().unwrap();
    web.wait_for(&format!("grep -qx five {HOME}/.m2/repository/builds"));
    run_on_laptop(
        &lab,
        "timeout -s INT 600 baton deploy >~/second 2>&1 & until grep -q 'this one watches' ~/second; do sleep 0.1; done; kill -INT $!; ! wait $!",
        0,
    );
    web.output("rm /srv/hold");
    assert!(first.wait().unwrap().success());

    assert_contains_all(&run_on_laptop(&lab, "baton group remove web --yes", 0), &["web/.npmrc"]);
    has_all();
    web.output(&format!("test ! -e {HOME}/.m2/repository"));

    // A home without mounts, with a key that the admin has given to the user of the builds.
    web.output(
        "cd /var/cache/baton && install -d -o nobody blog blog/.npm && mkdir blog/.ssh \
         && for file in .npm/index .ssh/key; do install -o nobody /dev/null blog/$file; done",
    );
    web.output("dpkg --purge baton");
    has_all();
    assert_eq!(
        web.output("cd /var/cache/baton/blog && find . -mindepth 1 | sort"),
        "./.ssh\n./.ssh/key"
    );
}
