//! Build jobs that are started with a key: lost connections, Ctrl-C, and revocation of the key.

use baton_tests::lab::LabImage;
use baton_tests::lab::laptop::LAPTOP;

use super::{READY, commit, enable_remote_on_witness, with_key};
use crate::groups::{run_on_laptop, start_with_laptop};
use crate::laptop::assert_contains_all;

/// Project whose build waits while the server has the file `/srv/hold`. Its page lists all builds
/// that its cache has seen.
const RELEASE: &str = r#"service = "shop"
build.command = ["sh", "-ec", "cat source >>~/builds; for i in $(seq 1200); do test -e /srv/hold || break; sleep 0.1; done; xargs <~/builds >index.html"]
run.command = ["busybox", "httpd", "-f", "-p", "${port}"]
"#;

#[test]
fn job_survives_a_lost_connection_and_stops_on_ctrl_c_or_key_revocation() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &[]) else { return };
    let (laptop, web2) = (&lab[LAPTOP], &lab["web2"]);
    laptop.put_in_project("baton.toml", &[RELEASE, READY].concat());
    enable_remote_on_witness(&lab);
    run_on_laptop(
        &lab,
        "git init -q && baton group create web --servers web2 --port 8000 && baton group set web --min-healthy 1s --allow-downtime",
        0,
    );
    run_on_laptop(
        &lab,
        "for name in robot next; do baton key new $name --service shop --deploy web >~/$name.key; done",
        0,
    );
    let deploy = format!("{} deploy", with_key("robot"));
    let page = || web2.output("curl -sf localhost:8000");
    let begin = |source: &str| {
        web2.output("touch /srv/hold");
        let line = format!("{} && echo $$ >~/pid && exec env {deploy}", commit(source));
        let command = laptop.user_command(&line).spawn().unwrap();
        web2.wait_for(&format!("grep -qx {source} /var/cache/baton/web/builds"));
        command
    };
    let no_build = "! systemctl is-active baton-build@web && ! ls /var/tmp/baton-checkout-*";

    // The CI runner dies, and the build finishes without it. Another deployment is not blocked.
    let mut command = begin("one");
    laptop.output("kill -KILL $(cat ~ann/pid)");
    command.wait().unwrap();
    web2.output("rm /srv/hold");
    run_on_laptop(&lab, &format!("{} && baton deploy && git checkout -q HEAD~", commit("two")), 0);
    assert_eq!(page(), "one two");
    assert_contains_all(
        &run_on_laptop(&lab, &deploy, 0),
        &["an earlier command has begun this build", "done: 1 of 1"],
    );
    assert_eq!(page(), "one");
    assert_contains_all(&run_on_laptop(&lab, "baton audit | tail -n 4", 0), &["robot"]);

    // The command survives a restart of both daemons that it goes through.
    let mut command = begin("three");
    lab["lb1"].output("systemctl restart baton");
    web2.output("systemctl restart baton");
    web2.wait_for("baton status | grep '3 connected' && rm /srv/hold");
    assert!(command.wait().unwrap().success());
    assert_eq!(page(), "one two three");

    // A second command only watches.
    let mut command = begin("watched");
    let interrupted = "timeout -s INT 600 env {} >~/second 2>&1 & until grep -q 'this one watches' ~/second; do sleep 0.1; done; kill -INT $!; ! wait $!";
    run_on_laptop(&lab, &interrupted.replace("{}", &deploy), 0);
    web2.output("rm /srv/hold");
    assert!(command.wait().unwrap().success());
    run_on_laptop(&lab, "git reset -q --hard HEAD~", 0);

    for signal in ["INT", "TERM"] {
        let mut command = begin(signal);
        laptop.output(&format!("kill -{signal} $(cat ~ann/pid)"));
        assert!(!command.wait().unwrap().success());
        web2.wait_for(no_build);
    }

    web2.output("rm /srv/hold");
    run_on_laptop(
        &lab,
        "git reset -q --hard HEAD~2 && cp -r . ~/other && cd ~/other && sed -i s/shop/bank/ baton.toml",
        0,
    );
    assert_contains_all(
        &run_on_laptop(&lab, &format!("cd ~/other && {deploy}"), 2),
        &["not of bank"],
    );

    let mut command = begin("revoked");
    run_on_laptop(&lab, "baton key remove robot", 0);
    assert!(!command.wait().unwrap().success());
    web2.wait_for(no_build);
    web2.output("rm /srv/hold");
    assert_contains_all(&run_on_laptop(&lab, "baton rollback", 2), &["revoked"]);
    // Neither the key's release of this commit nor its cache is used again.
    run_on_laptop(&lab, &format!("git reset -q --hard HEAD~ && {} deploy", with_key("next")), 0);
    assert_eq!(page(), "three");

    // A hotfix that is deployed through another server overtakes a running build.
    run_on_laptop(
        &lab,
        "cp ~/next.key ~/robot.key && mkdir ~/fix && cp baton.toml ~/fix && echo fix >~/fix/index.html",
        0,
    );
    let mut command = begin("slow");
    run_on_laptop(&lab, "baton deploy ~/fix", 0);
    web2.output("rm /srv/hold");
    assert_eq!((command.wait().unwrap().code(), page()), (Some(5), "fix".to_owned()));
}
