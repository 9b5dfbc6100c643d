//! User data in the `persist` paths, and files and processes that a group's processes leave behind.

use baton_tests::lab::{Lab, LabImage};

use super::{run_logged, run_on_laptop, start_with_laptop};

const SERVICE: &str = r#"
service = "shop"
[run]
command = ["python3", "-m", "http.server", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

/// Forms a mesh whose servers are all in the group `web`.
fn start(names: &[&str], options: &str) -> Option<Lab> {
    let lab = Lab::start(names.iter().copied())?;
    lab.install_baton();
    lab.form_mesh();
    let servers = names.join(",");
    run_logged(
        &lab["web1"],
        &format!("baton group create web --servers {servers} --port 8000 {options}"),
        0,
    );
    run_logged(&lab["web1"], "baton group set web --min-healthy 1s --allow-downtime", 0);
    Some(lab)
}

#[test]
fn built_release_starts_after_adding_persist_and_leaving_servers_list_their_data() {
    let Some(lab) = start(&["web1", "web2", "web3", "web4"], "") else { return };
    let web = &lab["web1"];
    // Like the scripts that pip installs, this one contains the absolute path of its build.
    web.put_file("/root/shop/build.sh", r#"printf '#!/bin/sh\ncd %s\necho hello >uploads/greeting\nexec python3 -m http.server $1\n' "$PWD" >real; printf '#!/bin/sh\nexec sh %s/real $1\n' "$PWD" >serve; chmod +x serve"#);
    let release = SERVICE.replace(r#""python3", "-m", "http.server""#, r#""./serve""#);
    web.put_file(
        "/root/shop/baton.toml",
        format!("{release}[build]\ncommand = ['sh', 'build.sh']\n"),
    );
    run_logged(web, "baton deploy ./shop --build -g web --version v1", 0);
    run_logged(
        web,
        "baton group set web --persist uploads,empty && baton run -g web -- test -d empty && baton restart -g web",
        0,
    );
    for server in lab.servers() {
        assert_eq!(server.output("curl -sf localhost:8000/uploads/greeting && cat /var/lib/baton-groups/web/uploads/greeting"), "hello\nhello");
    }

    let left = run_logged(&lab["web3"], "baton leave", 0);
    assert!(
        left.contains("/var/lib/baton-groups/web/uploads (web)")
            && !left.contains("empty")
            && !left.contains("can be deleted"),
        "{left}"
    );
    web.wait_for("! baton server list | grep -q web3 && baton status | grep -q 'any 1 may fail'");
    let removed = run_logged(web, "baton server remove web2", 0);
    assert!(
        removed.contains("web2 holds data") && removed.contains("/web/uploads (web)"),
        "{removed}"
    );

    web.output("printf '[groups.wiki]\\ndirectory = \"/srv/wiki\"\\n' >>/etc/baton/node.toml && systemctl restart baton");
    web.wait_for("baton group list | grep -q wiki");
    let created =
        run_logged(web, "baton group create wiki --servers web1 --port 8100 --persist images", 0);
    assert!(created.contains("warning: on web1: persist has no effect for images"), "{created}");
}

#[test]
fn data_in_the_service_home_is_reported_but_caches_are_not() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &["web3"]) else { return };
    lab["laptop"].put_in_project("baton.toml", SERVICE);
    run_on_laptop(
        &lab,
        "baton group create web --servers web1,web2 --port 8000 && baton group set web --min-healthy 1s && baton deploy",
        0,
    );
    let write = |server: &str, name: &str| {
        lab[server]
            .output(&format!("baton run -- sh -c 'mkdir ~/{name} && echo 1 >~/{name}/orders'"))
    };
    write("web2", ".shop");
    let is_reported =
        |line: &str| run_on_laptop(&lab, line, 0).contains("/var/lib/baton-home/baton-web/.shop");
    assert!(is_reported("baton group show") && is_reported("baton server add dev@web3"));
    write("web3", ".cache");
    assert!(run_logged(&lab["web3"], "baton leave", 0).contains("can be deleted"));
    lab["web1"]
        .wait_for("! baton server list | grep -q web3 && baton status | grep -q 'any 1 may fail'");
    assert!(is_reported("baton --ssh dev@web2 leave"));
}

/// The first run of `mail` leaves a background process that waits for the second run, and then
/// fails. The background process of `stuck` never exits.
const JOBS: &str = r#"
[[job]]
name = "mail"
schedule = "* * * * *"
command = ["sh", "-c", "mkdir out/first || exec touch out/second; (until test -e out/second; do sleep 0.2; done; sleep 2; cp baton.toml out/sent) & exit 3"]
[[job]]
name = "stuck"
schedule = "* * * * *"
timeout = "5s"
command = ["sh", "-c", "sleep 987 &"]
"#;

#[test]
fn job_background_process_outlives_its_run_and_a_timeout_kill_is_reported() {
    let Some(lab) = start(&["web1"], "--persist out") else { return };
    let web = &lab["web1"];
    web.put_file("/root/shop/baton.toml", format!("{SERVICE}{JOBS}"));
    run_logged(web, "baton deploy ./shop -g web", 0);
    let within_two_minutes =
        |line: &str| web.output(&format!("timeout 130 sh -c 'until {line}; do sleep 0.5; done'"));
    within_two_minutes("baton job show mail | grep -q \"failed: exit code 3\"");
    web.output("systemctl restart baton");
    web.wait_for("baton job show stuck | grep -q 'interrupted: .*killed after the job.s timeout'");
    web.wait_for("! pgrep -fx 'sleep 987'");
    within_two_minutes("test -e /var/lib/baton-groups/web/out/sent");
    let shown = run_logged(web, "baton job show mail", 0);
    assert!(
        shown.contains("succeeded") && !shown.contains("skipped") && !shown.contains("interrupted"),
        "{shown}"
    );
}

const UNIX_SOCKET_SERVICE: &str = r#"
import socket
server = socket.socket(socket.AF_UNIX); server.bind("shared/app.sock"); server.listen()
while True:
    client, _ = server.accept(); client.recv(4096); client.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + open("VERSION", "rb").read()); client.close()
"#;

#[test]
fn stale_socket_blocks_neither_a_deployment_nor_a_restart_after_a_crash() {
    let Some(lab) = start(&["web1"], "--persist shared") else { return };
    let web = &lab["web1"];
    let release = "service = 'shop'\n[run]\ncommand = ['python3', 'app.py']\n[ready]\nhttp = 'http://localhost/'\nsocket = 'shared/app.sock'\n";
    web.put_file("/root/shop/baton.toml", release);
    web.put_file("/root/shop/app.py", UNIX_SOCKET_SERVICE);
    for version in ["v1", "v2"] {
        run_logged(
            web,
            &format!(
                "echo {version} >shop/VERSION && baton deploy ./shop -g web --version {version}"
            ),
            0,
        );
    }
    web.output("systemctl kill --signal KILL baton-web");
    web.wait_for(
        "curl -s --unix-socket /var/lib/baton-groups/web/shared/app.sock localhost | grep -qx v2",
    );
}

#[test]
fn second_server_gets_no_traffic_while_only_the_first_has_the_uploads() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &["web3"]) else { return };
    let (web1, lb1) = (&lab["web1"], &lab["lb1"]);
    let uploads = "/var/lib/baton-groups/web/uploads";
    lab["laptop"].put_in_project("baton.toml", SERVICE);
    lab["laptop"].put_in_project("uploads/.keep", "");
    run_on_laptop(
        &lab,
        "baton group create web --servers web1 --port 8000 --persist uploads --balancer lb1 --yes",
        0,
    );
    run_on_laptop(&lab, "baton group set web --min-healthy 1s && baton deploy --version v1", 0);
    lb1.put_file(
        "/etc/nginx/sites-enabled/default",
        "server { listen 80 default_server; location / { include /etc/nginx/baton/web.conf; } }",
    );
    lb1.output("systemctl reload nginx");
    web1.output(&format!("echo photo >{uploads}/photo"));
    lb1.wait_for("curl -sf localhost/uploads/photo");

    // Python's file server refuses a POST.
    lb1.output("systemd-run --unit=users -p RuntimeMaxSec=600 sh -c 'while sleep 0.02; do curl -so /dev/null -w \"%{http_code}\\n\" localhost/uploads/photo >>/root/statuses; done'");
    let held = run_on_laptop(&lab, "baton server add dev@web3 --yes", 4);
    assert!(held.starts_with("warning: the only server of web has files in uploads"), "{held}");
    assert!(held.contains("web3 gets no users") && held.contains("--separate-files"), "{held}");
    web1.output("systemctl restart baton");
    run_on_laptop(&lab, "baton server add web3 --yes", 4);

    // Each server mounts the same directory, and the new one starts by itself.
    let mount = format!("mkdir -p {uploads} && mount --bind /mnt/shared {uploads}");
    web1.output(&format!("cp -a {uploads}/. /mnt/shared && {mount}"));
    lab["web3"].output(&mount);
    assert!(run_on_laptop(&lab, "baton server add web3 --yes", 0).contains("lb1 sends to it"));
    lab["web3"].wait_for("journalctl -u baton-web | grep -c 'GET /uploads/photo' | grep ..");
    let statuses = lb1.output("systemctl stop users && sort /root/statuses | uniq -c");
    println!("{statuses}");
    assert!(statuses.ends_with(" 200") && statuses.lines().count() == 1, "{statuses}");
}

#[test]
fn service_can_write_to_shared_storage_of_root_and_doctor_finds_a_lost_mount() {
    let Some(lab) = start(&["web1", "web2", "web3"], "--persist uploads") else { return };
    let (web, uploads) = (&lab["web1"], "/var/lib/baton-groups/web/uploads");
    web.put_file("/root/shop/baton.toml", SERVICE);
    web.output("mkdir /mnt/shared/uploads && touch /mnt/shared/uploads/old");
    for server in lab.servers() {
        server.output(&format!("mkdir -p {uploads} && mount --bind /mnt/shared/uploads {uploads}"));
    }
    let deploy = |code| run_logged(web, "baton deploy ./shop -g web --version v1", code);
    let drop_ins = "/etc/systemd/system/baton-web.service.d";
    web.output(&format!("mkdir -p {drop_ins}"));
    web.put_file(&format!("{drop_ins}/adm.conf"), "[Service]\nSupplementaryGroups=adm\n");
    for (group, mode) in [("www-data", 775), ("root", 775), ("root", 755)] {
        web.output(&format!("cd /mnt/shared && chgrp {group} uploads && chmod {mode} uploads"));
        assert!(deploy(2).contains(&format!("baton-web cannot write to the storage at {uploads}")));
    }

    web.output("rm /mnt/shared/uploads/old");
    deploy(0);
    run_logged(web, "baton run -g web -- touch uploads/photo", 0);
    web.wait_for("baton doctor");
    lab["web2"].output("curl -sf localhost:8000/uploads/photo");

    lab["web2"].output(&format!("umount {uploads}"));
    assert!(run_logged(web, "baton doctor", 4).contains("uploads is not shared with web2"));
}

#[test]
fn second_server_starts_with_separate_files_or_when_the_first_is_lost() {
    let Some(lab) = start(&["web1", "web2", "web3"], "") else { return };
    let web = &lab["web1"];
    web.put_file("/root/shop/baton.toml", SERVICE);
    for (group, port) in [("logs", 8100), ("notes", 8200)] {
        run_logged(
            web,
            &format!("baton group create {group} --servers web2 --port {port} --persist notes.db"),
            0,
        );
        run_logged(
            web,
            &format!(
                "baton group set {group} --min-healthy 1s && baton deploy ./shop -g {group} --version v1"
            ),
            0,
        );
        lab["web2"].output(&format!("echo rows >>/var/lib/baton-groups/{group}/notes.db"));
        assert!(
            run_logged(web, &format!("baton server add web3 -g {group}"), 4).contains("notes.db")
        );
    }
    run_logged(web, "baton server add web3 -g logs --separate-files", 0);
    // The service goes on without its daemon, for longer than the leader waits.
    lab["web2"].output("systemctl stop baton && sleep 30");
    lab["web3"].output("curl -sf localhost:8100 && ! curl -s localhost:8200");
    lab["web2"].cut_power();
    lab["web3"].wait_for("curl -sf localhost:8200");
}

#[test]
fn changed_file_below_persist_is_reported_with_a_working_fix() {
    let Some(lab) = start(&["web1"], "--persist db") else { return };
    let web = &lab["web1"];
    web.put_file("/root/shop/baton.toml", format!("migrations = false\n{SERVICE}"));
    let deploy = |version: &str, migration: &str| {
        web.put_file("/root/shop/db/migrate/001.rb", migration);
        web.put_file("/root/shop/VERSION", version);
        run_logged(web, &format!("baton deploy ./shop -g web --version {version}"), 0)
    };
    assert!(!deploy("v1", "old").contains("hides") && !deploy("v2", "old").contains("hides"));
    let output = deploy("v3", "new");
    assert!(output.contains("has changed: db/migrate/001.rb."), "{output}");
    assert!(
        output.contains("baton group set web --unset-persist db.")
            && output.contains("baton restart -g web"),
        "{output}"
    );
    run_logged(web, "baton group set web --unset-persist db && baton restart -g web", 0);
    assert_eq!(web.output("curl -sf localhost:8000/db/migrate/001.rb"), "new");
}
