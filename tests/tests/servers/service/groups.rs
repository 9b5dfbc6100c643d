//! Staging and production on the same servers, following the guide.

use baton_tests::guide::{GuideStep, exact_steps};
use baton_tests::lab::{Lab, LabServer};

use super::{RELEASE, assert_version, baton, build, deploy, start, web_servers};

const GUIDE: &str = include_str!("../../../steps/staging.txt");

const WORKER: &str = "[[worker]]\nname = 'mail'\ncommand = ['sleep', '9999']\n";

/// Returns the response of the staging service on a server, which is empty if the service is down.
fn staging_version(server: &LabServer) -> String {
    server.shell("curl --silent --fail --max-time 30 127.0.0.1:8001/ready").stdout
}

/// Starts two servers that are in both groups, deploys v42 to staging, and promotes it.
fn start_and_promote() -> Option<Lab> {
    let lab = start(&["web1", "web2", "lb1"], "")?;
    let [config, jobs_off, to_staging, promote] = exact_steps(GUIDE, "Deploy and promote");
    config.follow(&lab, 0);
    for server in web_servers(&lab) {
        server.put_file("/etc/shop-staging.env", "");
        server.output("systemctl restart baton");
    }
    lab["web1"].wait_for("baton group list | grep -E '^staging .*/2 '");
    jobs_off.follow(&lab, 0);
    baton(&lab, "group set staging --min-healthy 1s --separate-files", 0);
    build(&lab, "v42", WORKER);
    lab["web1"].output("cp -r build shop");
    to_staging.follow(&lab, 0);
    lab["web1"].output("rm -r shop");
    promote.follow(&lab, 0);
    assert_version(&lab, "v42");
    Some(lab)
}

fn follow_all(steps: &[GuideStep<'_>], lab: &Lab) {
    steps.iter().for_each(|step| step.follow(lab, 0));
}

#[test]
fn broken_staging_group_blocks_no_production_rollout_and_can_be_removed() {
    let Some(lab) = start_and_promote() else { return };

    // One server keeps the permit of a failed release. On the other, an admin has stopped the
    // service.
    baton(&lab, "group set staging --on-failure pause", 0);
    lab["web1"]
        .put_file("/root/bad/baton.toml", RELEASE.replace("/usr/local/bin/testd", "/bin/false"));
    baton(&lab, "deploy ./bad -g staging --version bad", 4);
    web_servers(&lab)
        .find(|it| staging_version(it) == "v42")
        .unwrap()
        .output("systemctl stop baton-staging");
    deploy(&lab, "v43", "", 0);
    assert_version(&lab, "v43");

    lab["web1"].output("echo kept >/srv/shop-staging/uploads/photo");
    lab["web2"]
        .output("sed -i '/groups.staging/,$d' /etc/baton/node.toml && systemctl restart baton");
    lab["web1"].wait_for(
        "baton status | grep 'web2 is without .groups.staging.*baton group remove staging'",
    );
    let rejected = baton(&lab, "group remove staging", 2).stderr;
    assert!(rejected.contains("on web1, web2") && rejected.contains("--yes"), "{rejected}");
    follow_all(&exact_steps::<1>(GUIDE, "Remove a group"), &lab);
    for server in web_servers(&lab) {
        let units = server.output("systemctl list-units --all --plain --no-legend 'baton-staging*'; ls /etc/systemd/system");
        assert!(!units.contains("baton-staging"), "{}: {units}", server.name);
        assert_eq!(
            server.shell("pgrep --count --full '^(/[a-z/]*)?sleep 9999'").stdout.trim(),
            "0"
        );
    }
    assert_eq!(lab["web1"].output("cat /srv/shop-staging/uploads/photo").trim(), "kept");
    assert_version(&lab, "v43");
    lab["web1"].wait_for("baton status | grep 'staging was removed: delete .groups.staging.'");
    lab["web2"].wait_for("baton status >said; grep '^1 problem' said && grep 'web1: the group staging was removed' said");

    // web1 still has the group in its node.toml.
    lab["web1"].output("baton status | grep 'anew: baton group create staging'");
    baton(&lab, "group create staging", 0);
    baton(&lab, "group set staging --jobs off --min-healthy 1s", 0);
    lab["web1"].wait_for("baton group list | grep -E '^staging .*0/1 '");
    baton(&lab, "deploy v43 -g staging", 0);
    assert_eq!(staging_version(&lab["web1"]), "v43");
}

#[test]
fn group_switches_to_another_service_and_rolls_back_to_the_first() {
    let Some(lab) = start(&["web1", "web2"], "") else { return };
    deploy(&lab, "v1", "", 0);
    deploy(&lab, "v2", "", 0);
    build(&lab, "chat", "");
    lab["web1"].output("cp -r build chat && sed -i s/shop/chat/ chat/baton.toml");
    let [set, replace] = exact_steps(GUIDE, "Give a group another service");
    let rejected = replace.run(&lab).assert_code(2);
    assert!((rejected.stdout + &rejected.stderr).contains("baton group set web --service chat"));
    follow_all(&[set, replace], &lab);
    assert_version(&lab, "chat");
    baton(&lab, "rollback -g web", 0);
    assert_version(&lab, "v2");
}
