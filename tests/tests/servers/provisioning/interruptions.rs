//! Repeating an interrupted command finishes its work.

use baton_tests::lab::laptop::LAPTOP;

use super::{deploy, start_bare_servers};
use crate::groups::run_on_laptop;

const CREATE: &str = "baton group create shop --kind php --servers web1 --port 8000 --balancer web1 --domain shop.example --lines ~/lines --yes";

/// Wraps a system command, and kills the provisioning after each call that changes the server, once
/// for each set of arguments.
const KILLING_WRAPPER: &str = r#"#!/bin/sh
PATH=/usr/sbin:/usr/bin:/sbin:/bin "${0##*/}" "$@"; code=$?
case "${0##*/} $*" in apt-get* | dpkg*--configure* | systemctl\ enable* | systemctl*reload* | nginx\ -t* | id\ -gn*)
  if grep -qa api-stdio /proc/$PPID/cmdline && ! grep -qsxF "$0 $*" /root/killed; then echo "$0 $*" >>/root/killed; kill -9 $PPID; fi
esac
exit $code
"#;

/// Makes apt fail once, when dpkg has unpacked the packages and configured none.
const FAIL_APT_HALFWAY: &str = r#"pre-invoke=test "$DPKG_HOOK_ACTION" != configure || test ! -e /usr/sbin/nginx || ! mkdir /root/halfway"#;

#[test]
fn retry_finishes_provisioning_after_a_kill_at_each_step_and_with_a_busy_apt() {
    let Some(lab) = start_bare_servers(&["web1"], "web1") else { return };
    let web1 = &lab["web1"];
    run_on_laptop(
        &lab,
        "baton init acme --with dev@web1 && mkdir ~/lines && echo 'php_value[post_max_size] = 7M' >~/lines/php.conf",
        0,
    );
    web1.put_file("/root/killer", KILLING_WRAPPER);
    web1.put_file("/etc/dpkg/dpkg.cfg.d/halfway", format!("{FAIL_APT_HALFWAY}\n"));
    web1.put_file("/etc/apt/apt.conf.d/lean", "APT::Install-Recommends false;\n");
    web1.output("for name in apt-get dpkg systemctl id; do install /root/killer /usr/local/sbin/$name; done");
    // This update holds the lock on apt's package lists until baton has run into it.
    web1.output(
        "systemd-run /usr/bin/apt-get update '-oAPT::Update::Pre-Invoke::=touch /root/busy; until grep -qs \"Could not get lock\" /var/log/baton-apt.log; do sleep 1; done; sleep 8'",
    );
    web1.wait_for("test -e /root/busy");

    let mut output = String::new();
    let attempts = (1..=20).find(|_| {
        output += &run_on_laptop(&lab, &format!("{CREATE}; echo exit $?"), 0);
        web1.output("test ! -e /usr/sbin/nginx || install /root/killer /usr/local/sbin/nginx");
        output.trim_end().ends_with("exit 0")
    });
    let killed = web1.output(
        "test -e /root/halfway && cat /root/killed && sed -i s/kill.-9/true/ /usr/local/sbin/*",
    );
    println!("{attempts:?} attempts, killed after:\n{killed}");
    assert!(
        attempts.is_some_and(|attempts| attempts <= killed.lines().count() + 2)
            && killed.lines().count() >= 6,
        "{output}"
    );
    assert!(
        output.contains("web1: waits for apt") && output.contains("has its certificate"),
        "{output}"
    );
    assert_eq!(web1.output("dpkg --audit"), "");
    lab[LAPTOP].put_in_project("index.php", "<?php echo ini_get('post_max_size');");
    deploy(&lab, "shop");
    assert_eq!(lab[LAPTOP].output("curl -sSf https://shop.example/"), "7M");
    assert!(!run_on_laptop(&lab, CREATE, 0).contains("baton will"));

    // baton's own files set this directive in both sites, and must drop it when a snippet sets it.
    run_on_laptop(
        &lab,
        "mkdir ~/lines/{site,domain} && echo 'underscores_in_headers off;' | tee ~/lines/{site,domain}/own.conf && baton group set shop --lines ~/lines --yes",
        0,
    );
    web1.output("rm /etc/nginx/conf.d/baton-site@shop.conf");
    assert!(run_on_laptop(&lab, "baton doctor", 4).contains("server prepare -g shop"));
    run_on_laptop(&lab, "baton --ssh dev@web1 server prepare -g shop --yes", 0);
    assert!(!run_on_laptop(&lab, "baton doctor; true", 0).contains("missing or changed"));
}
