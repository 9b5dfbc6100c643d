//! Upgrades of baton itself.

use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use baton_tests::client::LoadClient;
use baton_tests::guide::command;
use baton_tests::lab::{Lab, LabServer};
use baton_tests::package::debian_package;
use serde_json::Value;

use super::{UPGRADES, put_shop};

/// Shell command that makes a package look like an earlier version, with a different binary.
const MAKE_OLDER: &str =
    "echo >>files/usr/bin/baton && sed -i 's/^Version: .*/Version: 0.0.9-1/' files/DEBIAN/control";

/// Builds `{name}.deb` from the package under test. The shell command `change` first edits its
/// unpacked contents in `files`.
fn repack(server: &LabServer, name: &str, change: &str) {
    server.output(&format!(
        "rm -rf files && dpkg-deb -R baton_0.8.0-1_amd64.deb files && {change} && dpkg-deb -Znone --build files {name}.deb"
    ));
}

/// Returns the checksum of the binary that each server's daemon runs.
fn daemon_checksums(lab: &Lab) -> Vec<String> {
    let running = "cksum </proc/$(systemctl show --value -p MainPID baton)/exe";
    lab.servers().iter().map(|server| server.output(running)).collect()
}

/// Polls the voters from outside until `is_over` is set, and returns the largest number of daemons
/// that were down at once.
fn max_voters_down(voters: &[&LabServer], is_over: &AtomicBool) -> usize {
    let is_down = |server: &&&LabServer| TcpStream::connect((server.address, 7401)).is_err();
    let (mut most, until) = (0, Instant::now() + Duration::from_secs(900));
    while !is_over.load(Relaxed) && Instant::now() < until {
        most = voters.iter().filter(is_down).count().max(most);
        std::thread::sleep(Duration::from_millis(20));
    }
    most
}

#[test]
fn an_upgrade_replaces_each_daemon_and_no_service() {
    let package = debian_package();
    let Some(lab) = Lab::start(["web1", "web2"]) else { return };
    let web = &lab["web1"];
    web.copy_file(&package, "/root/baton_0.8.0-1_amd64.deb");
    repack(web, "old", MAKE_OLDER);
    web.output("apt-get install --yes ./old.deb");
    for server in lab.servers() {
        server.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = '8000' }\n");
    }
    lab.allow_ssh("web1");
    web.output("baton init acme --with web2 && baton group set web --min-healthy 1s");
    put_shop(web, "/root/build", "v1");
    web.put_file("/root/build/baton.toml", super::RELEASE);
    web.output("baton deploy ./build -g web --version v1");
    let services = || lab.servers().iter().map(|it| it.output("pgrep -f 'shop[.]js'")).collect();
    let (before, old): (Vec<_>, _) = (services(), daemon_checksums(&lab));

    web.output("baton upgrade baton_0.8.0-1_amd64.deb");
    let new = web.output("dpkg-deb -x baton_0.8.0-1_amd64.deb new && cksum <new/usr/bin/baton");
    assert!(!old.contains(&new));
    assert_eq!(daemon_checksums(&lab), [new.as_str(); 2]);
    assert_eq!(services(), before);
}

#[test]
fn single_server_upgrades_and_its_rejections_name_its_group() {
    let Some(lab) = Lab::start(["web1"]) else { return };
    let web = &lab["web1"];
    web.copy_file(&debian_package(), "/root/baton_0.8.0-1_amd64.deb");
    repack(web, "old", MAKE_OLDER);
    web.output("apt-get install --yes ./old.deb");
    web.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = '8000' }\n");
    put_shop(web, "/root/build", "v1");
    web.put_file("/root/build/baton.toml", super::RELEASE);
    web.output("baton init acme && baton group set web --min-healthy 1s && baton deploy ./build -g web --version v1");
    for command in ["guard -- true", "restart -g web", "deploy ./build -g web --version v2"] {
        let rejection = web.shell(&format!("baton {command}")).assert_code(2).stderr;
        assert!(rejection.contains("baton group set web --allow-downtime"), "{rejection}");
        assert_eq!(
            rejection.contains("--second-port"),
            !command.starts_with("guard"),
            "{rejection}"
        );
    }

    let (service, old) = (web.output("pgrep -f 'shop[.]js'"), daemon_checksums(&lab));
    web.output("baton upgrade baton_0.8.0-1_amd64.deb");
    assert_ne!(daemon_checksums(&lab), old);
    web.output("baton upgrade /var/lib/baton/previous.deb");
    assert_eq!((web.output("pgrep -f 'shop[.]js'"), daemon_checksums(&lab)), (service, old));
}

#[test]
fn five_servers_are_upgraded_under_load_and_a_broken_package_stops_at_the_first() {
    let package = debian_package();
    let Some(lab) = Lab::start(["web1", "web2", "web3", "web4", "lb1"]) else { return };
    let web = &lab["web1"];
    web.copy_file(&package, "/root/baton_0.8.0-1_amd64.deb");
    repack(web, "old", MAKE_OLDER);
    repack(
        web,
        "broken",
        "echo x >>files/usr/bin/baton && sed -i 's|^ExecStart=.*|& --listen nowhere|' $(find files -name baton.service)",
    );
    web.output("apt-get install --yes ./old.deb");
    lab.servers()[..4].iter().for_each(|server| {
        server.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = '8000' }\n")
    });
    lab.allow_ssh("web1");
    web.output("baton init acme --with web2 --with web3 --with web4 --witness lb1 && baton group set web --min-healthy 1s");
    // This test polls the agent check, as a balancer does.
    web.output("baton group set web --intended open-port:any");
    put_shop(web, "/root/build", "v1");
    web.put_file("/root/build/baton.toml", super::RELEASE);
    web.output("baton deploy ./build -g web --version v1");
    lab.start_balancer();
    // The new binary runs the command.
    web.output(
        "dpkg-deb -x baton_0.8.0-1_amd64.deb new && ln -s /root/new/usr/bin/baton /usr/local/bin",
    );

    let status: Value = serde_json::from_str(&web.output("baton status -o json")).unwrap();
    let voters: Vec<_> =
        status["voters"].as_array().unwrap().iter().map(|it| &lab[it.as_str().unwrap()]).collect();
    let (old, new) = (daemon_checksums(&lab), web.output("cksum <new/usr/bin/baton"));
    let (client, is_over) =
        (LoadClient::browse((lab["lb1"].address, 80).into(), 50), AtomicBool::new(false));
    let most_down = std::thread::scope(|scope| {
        let watcher = scope.spawn(|| max_voters_down(&voters, &is_over));
        let steps = scope.spawn(|| upgrade_in_steps(&lab, &old)).join();
        is_over.store(true, Relaxed);
        steps.unwrap();
        watcher.join().unwrap()
    });
    assert_eq!(daemon_checksums(&lab), [new.as_str(); 5]);
    assert!(
        voters.len() == 3 && most_down <= 1,
        "{most_down} of {} voters were down at once",
        voters.len()
    );

    web.output("baton upgrade /var/lib/baton/previous.deb --server web2");
    assert_eq!(daemon_checksums(&lab)[1], old[1]);
    let served = client.finish();
    eprintln!("{served:?}; at most {most_down} of the voters down");
    assert_eq!(served.failed, 0, "{served:?}");
}

fn upgrade_in_steps(lab: &Lab, old: &[String]) {
    let web = &lab["web1"];
    let rejection = web.shell("baton upgrade broken.deb").assert_code(3).stderr;
    assert!(rejection.contains("runs the old version"), "{rejection}");
    assert_eq!(daemon_checksums(lab), old);

    // Two versions side by side, with a rollout.
    command(UPGRADES, "baton upgrade ./baton_0.8.0-1_amd64.deb --server").follow(lab, 0);
    put_shop(web, "/root/build", "v2");
    web.output("baton deploy ./build -g web --version v2 --no-wait");
    web.shell("baton upgrade baton_0.8.0-1_amd64.deb").assert_code(5);
    web.output("baton rollout show -g web --wait");
    let [_, all] = baton_tests::guide::exact_steps(UPGRADES, "Upgrade");
    assert!(all.run(lab).assert_code(0).stderr.contains("web2 has this binary already"));
}
