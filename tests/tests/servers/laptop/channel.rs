//! Commands that run on the laptop, and call the API of the servers over ssh.

use baton_tests::lab::laptop::LAPTOP;

use super::{assert_contains_all, run_as_user, start};

/// `ProxyCommand` that records each login, and the id of its process.
const PROXY: &str = r#"#!/bin/bash
echo "$1" >>/tmp/logins; echo $$ >"/tmp/proxy.$1"
exec 3<>"/dev/tcp/$1/22" 4<&0
cat <&4 >&3 &
exec cat <&3
"#;

/// A baton that does not know the hidden command, as 0.7.0.
const OLDER_BATON: &str = r#"#!/bin/sh
[ "$1" = api-stdio ] && exec /usr/bin/baton no-such-command
exec /usr/bin/baton "$@"
"#;

#[test]
fn command_logs_in_once_to_each_server_and_ends_with_its_connection() {
    let Some(lab) = start(&[]) else { return };
    let (laptop, web1) = (&lab[LAPTOP], &lab["web1"]);
    laptop.put_file("/home/ann/proxy", PROXY);
    laptop.put_file("/home/ann/.ssh/config", "ProxyCommand bash /home/ann/proxy %h\n");
    web1.output("echo 'MaxSessions 4' >/etc/ssh/sshd_config.d/few.conf && systemctl restart ssh");
    let logins_of = |line: &str| {
        run_as_user(laptop, &format!("rm -f /tmp/logins; {line}"), 0);
        laptop.output("sort /tmp/logins | xargs")
    };
    run_as_user(laptop, "mkdir ~/model && echo 1 >~/model/weights", 0);
    let create = "baton group create models --servers web1 --directory /srv/model --yes";
    assert_eq!(logins_of(create), "web1");
    assert_eq!(logins_of(&create.replace("web1", "web1,web2")), "web1 web2");
    assert_eq!(logins_of("baton deploy ~/model -g models"), "web1");
    assert_eq!(logins_of("baton group remove models --yes"), "web1 web2");
    assert_eq!(laptop.output("find /tmp -name 'baton-ssh-*'"), "");
    web1.wait_for("! pgrep -f '^[^ ]*baton api-stdio'");

    // The audit log has the login on the server, whichever machine has run the command.
    let audit = web1.output("baton audit | grep 'group models'");
    assert!(audit.contains("dev") && !audit.contains("ann"), "{audit}");

    // The command waits for a server whose daemon is stopped, when the connection is cut.
    lab["web2"].output("systemctl stop baton");
    let output = std::thread::scope(|threads| {
        let create = "baton group create web --servers web1,web2 --port 8000";
        let command = threads.spawn(|| run_as_user(laptop, create, 1));
        // The daemon restarts to join, and knows the group for good only after that.
        web1.wait_for(r#"baton server list -o json | grep -F '"groups":["web"]'"#);
        laptop.output("kill $(cat /tmp/proxy.web1)");
        command.join().unwrap()
    });
    assert_contains_all(&output, &["the connection to dev@web1 was lost", "repeat this command"]);

    let report = run_as_user(laptop, "baton --ssh dev@web2 doctor", 4);
    assert_contains_all(&report, &["web2: the daemon does not run", "dev@web2 sudo systemctl"]);

    let interrupted = "timeout --preserve-status -s INT 5 baton server add web2 -g web";
    assert!(!run_as_user(laptop, interrupted, 130).contains("was lost"));
    assert_eq!(laptop.output("find /tmp -name 'baton-ssh-*'"), "");

    web1.put_file("/usr/local/bin/baton", OLDER_BATON);
    web1.output("chmod +x /usr/local/bin/baton");
    run_as_user(laptop, "mkdir ~/linked && ln -s ~/model/weights ~/linked", 0);
    for line in ["baton status", "baton deploy ~/linked -g web"] {
        let refusal = run_as_user(laptop, line, 2);
        assert_contains_all(&refusal, &["dev@web1: its baton is older", "baton upgrade"]);
    }
    run_as_user(laptop, "baton --ssh web1 config reload", 0);

    // A laptop with 0.7.0 would have the server read its own file of that name.
    let refusal = web1.output("BATON_RELAYED= /usr/bin/baton env import .env 2>&1; echo exit $?");
    assert_contains_all(&refusal, &["your machine has an older one", "exit 2"]);
}
