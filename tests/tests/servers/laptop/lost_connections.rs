//! Commands from a laptop whose ssh connection is cut, or whose first server is down.

use baton_tests::client::LoadClient;
use baton_tests::guide::command;
use baton_tests::lab::laptop::LAPTOP;

use super::{GUIDE, assert_contains_all, run_as_user, start};
use crate::shop::assert_none_failed;

/// `ProxyCommand` for the user's ssh. It records how many bytes each connection has sent. It cuts
/// the connection after the number of bytes in `/tmp/most`, or when `/tmp/cut` appears. If that
/// file says `silently`, the server's end stays open.
const PROXY: &str = r#"
import os, select, socket, sys, time
server, sent, how = socket.create_connection((sys.argv[1], 22)), 0, None
most = int(open("/tmp/most").read()) if os.path.exists("/tmp/most") else 10**12
record = open(f"/tmp/sent/{os.getpid()}", "wb", 0)
while sent < most and not how:
    for ready in select.select([0, server], [], [], 0.05)[0]:
        data = os.read(0, 65536) if ready == 0 else server.recv(65536)
        if not data:
            sys.exit()
        if ready == 0:
            server.sendall(data)
            sent += len(data)
            record.truncate(sent)
        else:
            sys.stdout.buffer.write(data), sys.stdout.buffer.flush()
    how = os.path.exists("/tmp/cut") and open("/tmp/cut").read()
if how == "silently" and os.fork() == 0:
    os.closerange(0, 3)
    time.sleep(120)
"#;

#[test]
fn deploy_resumes_after_a_lost_connection_in_upload_build_and_rollout() {
    let Some(lab) = start(&[]) else { return };
    let (laptop, web1, lb1) = (&lab[LAPTOP], &lab["web1"], &lab["lb1"]);
    laptop.put_file("/home/ann/proxy.py", PROXY);
    laptop.put_file("/home/ann/.ssh/config", "ProxyCommand python3 /home/ann/proxy.py %h\n");
    lb1.output(
        r"printf 'frontend public\n bind :80\n default_backend web\n' >>/etc/haproxy/haproxy.cfg",
    );
    lb1.output("cp /etc/haproxy/haproxy.cfg /root && sed -i '/default_backend web/d' /etc/haproxy/haproxy.cfg && systemctl enable --now haproxy && cp /root/haproxy.cfg /etc/haproxy");
    run_as_user(
        laptop,
        "mkdir /tmp/sent && baton group create web --servers web1,web2 --port 8000 --balancer lb1 && baton group set web --min-healthy 3s",
        0,
    );
    let releases = || web1.output("baton release list -o json | grep -o '\"sequence\"' | wc -l");
    // Returns the megabytes that each connection of a deployment has sent.
    let deploy = |code| {
        let output = run_as_user(laptop, "rm -f /tmp/sent/* /tmp/cut; baton deploy", code);
        let sizes = laptop.output("stat -c %s /tmp/sent/* | sort -rn");
        (Vec::from_iter(sizes.lines().map(|size| size.parse::<u64>().unwrap() / 1_000_000)), output)
    };

    run_as_user(laptop, "head -c 12M /dev/urandom >video; echo 9000000 >/tmp/most", 0);
    let (sent, output) = deploy(0);
    assert!(matches!(sent[..], [9, 3..=6]), "{sent:?} MB: {output}");
    assert_contains_all(&output, &["the connection to dev@web1 was lost", "resume the upload"]);
    run_as_user(laptop, "rm /tmp/most", 0);
    web1.output(&format!(
        "echo {} | sha256sum -c",
        laptop
            .output("cd ~ann/shop; sha256sum video")
            .replace("video", "/var/lib/baton/current/web/video")
    ));
    let users = LoadClient::browse((lb1.address, 80).into(), 50);

    // Deploys a version, and cuts the connection once the output matches `word`.
    let cut = |version: &str, word: &str, how: &str| {
        let line = format!(
            "rm -f /tmp/cut; printf {version} >VERSION; baton deploy >/tmp/said 2>&1 & for i in $(seq 1200); do sleep 0.05; grep -q '{word}' /tmp/said && break; done"
        );
        assert_contains_all(
            &run_as_user(
                laptop,
                &format!(
                    ": >/tmp/said; {line}; printf {how} >/tmp/cut; wait $!; code=$?; cat /tmp/said; exit $code"
                ),
                1,
            ),
            &[word.trim_matches(['^', '$']), "was lost"],
        );
    };
    let assert_serves = |version: &str, count: &str| {
        assert_eq!(
            (lb1.output("curl -sf web1:8000 web2:8000"), releases()),
            (version.repeat(2), count.to_owned())
        );
    };
    web1.output("touch /srv/hold");
    cut("v2", "^building$", "now");
    web1.wait_for("! pgrep -f '^baton deploy'");
    assert_serves("v1", "1");
    web1.output("systemctl is-active baton-build@web && rm /srv/hold");
    lb1.wait_for("curl -sf web1:8000 web2:8000 | grep v2");
    assert_eq!(deploy(0).0, [0]);
    assert_serves("v2", "2");

    web1.output("touch /srv/hold");
    cut("v3", "^building$", "silently");
    let output = std::thread::scope(|scope| {
        let again = scope.spawn(|| {
            run_as_user(laptop, "rm /tmp/cut; set -o pipefail; baton deploy | tee /tmp/again", 0)
        });
        laptop.wait_for("grep 'an earlier command has begun this build' /tmp/again");
        web1.output("rm /srv/hold");
        again.join().unwrap()
    });
    assert_contains_all(&output, &["done: 2 of 2"]);
    assert_eq!(
        web1.output("journalctl --sync; journalctl -t build -o cat | grep -cx building"),
        "3"
    );
    assert_serves("v3", "3");

    run_as_user(laptop, "baton group set web --min-healthy 10s", 0);
    cut("v4", "updates the servers", "now");
    assert_contains_all(&deploy(0).1, &["is under way already", "done: 2 of 2"]);
    assert_serves("v4", "4");
    assert_none_failed(users);
    laptop.output("! ls -d /tmp/baton-ssh-* /var/tmp/baton-checkout-*");
}

#[test]
fn the_next_server_deploys_and_sets_a_secret_while_the_first_is_down() {
    let Some(lab) = start(&["web3"]) else { return };
    let laptop = &lab[LAPTOP];
    run_as_user(
        laptop,
        "baton group create web --servers web2 --port 8000 --second-port 8001 && baton group set web --min-healthy 1s",
        0,
    );
    assert_contains_all(&run_as_user(laptop, "baton server add dev@web3", 0), &["web has web3"]);
    command(GUIDE, "baton key new").follow(&lab, 0);

    lab["web1"].output("systemctl stop baton");
    assert_contains_all(
        &run_as_user(laptop, "baton group list", 0),
        &["dev@web1: baton does not run there. Using dev@web2"],
    );
    lab["web1"].output("systemctl stop ssh");
    lab["web2"].wait_for(
        "baton status -o json | grep '\"leader\":\"[lw][a-z]*[123]' | grep -v '\"leader\":\"web1'",
    );
    assert_contains_all(
        &run_as_user(laptop, "baton env import .env && baton deploy", 0),
        &["dev@web1: there is no connection", "set KEY", "to dev@web2", "done: 2 of 2"],
    );
    assert_eq!(
        laptop.run_as_user("baton run --server web3 -- printenv KEY").assert_code(0).stdout,
        "s3cr3t\n"
    );
    assert_contains_all(&run_as_user(laptop, "baton guard -- true", 2), &["baton --ssh dev@web1"]);
    lab["web2"].output("systemctl stop ssh");
    assert_contains_all(&run_as_user(laptop, "baton status", 0), &["Using dev@web3"]);
    lab["web3"].output("systemctl stop ssh");
    assert_contains_all(
        &run_as_user(laptop, "baton status", 1),
        &["Try it: ssh dev@web1", "Try it: ssh dev@web2"],
    );
}
