//! Adopted services: what other processes see in the service's directory, and units that restart
//! together.

use baton_tests::lab::{Lab, LabServer};

use super::{allow_quick_restarts, deploy};

/// Starts a server on which `shop.service` serves the files of `/srv/shop` at port 8000.
fn start_shop(settings: &str) -> Option<Lab> {
    let lab = Lab::start(["web1"])?;
    lab.install_baton();
    lab.form_mesh();
    let web = &lab["web1"];
    web.put_file("/srv/shop/VERSION", "v0");
    put_unit(web, "shop", &format!("ExecStart=python3 -m http.server 8000\n{settings}"));
    allow_quick_restarts(web);
    Some(lab)
}

fn put_unit(server: &LabServer, name: &str, lines: &str) {
    let text = format!(
        "[Install]\nWantedBy=multi-user.target\n[Service]\nWorkingDirectory=/srv/shop\n{lines}\n"
    );
    server.put_file(&format!("/etc/systemd/system/{name}.service"), text);
}

fn restart_daemon(server: &LabServer) {
    server.output("systemctl reset-failed baton; systemctl restart baton");
    server.wait_for("baton rollout show -g web | grep available");
}

#[test]
fn adopted_directory_shows_the_release_and_unadopt_restores_its_files() {
    let Some(lab) = start_shop("User=shop\nEnvironmentFile=/srv/shop/settings") else { return };
    let web = &lab["web1"];
    for file in ["dropped", "public/dropped", "public/logo", "public/uploads/cat", "settings"] {
        web.put_file(&format!("/srv/shop/{file}"), "old");
    }
    web.put_file("/root/build/public/logo", "old");
    web.output("useradd --system shop && chown -R shop /srv/shop/public/{uploads,logo} && chgrp shop /srv/shop && chmod 750 /srv/shop");
    web.output("systemctl enable --now shop");
    web.wait_for("curl -sf localhost:8000");
    let logo = || web.output("stat -c '%i %U %a %Y' /srv/shop/public/logo");
    let (before, output) =
        (logo(), web.output("baton adopt shop.service -g web --persist public/uploads"));
    assert!(output.contains("stay on the server: public/uploads, settings"), "{output}");
    restart_daemon(web);
    assert_eq!(
        web.output("find /srv -type l -o -name '*.baton'"),
        "",
        "an adoption changes no file"
    );

    let seen = || {
        web.output("cd /srv/shop && ! test -e dropped -o -e public/dropped && cat VERSION public/{logo,uploads/cat}")
    };
    deploy(web, "v1", 0);
    assert_eq!(seen(), "v1oldold");
    let output = deploy(web, "v2", 0);
    assert!(!output.contains("since the adoption"), "{output}");
    web.output("sudo -u shop sh -c 'printf new >/srv/shop/public/uploads/cat'");
    assert_eq!(seen(), "v2oldnew");
    assert_eq!(web.output("curl -sf localhost:8000/{VERSION,public/uploads/cat}"), "v2new");
    web.output("! sudo -u nobody cat /srv/shop/VERSION && ! sudo -u nobody cat /srv/.shop.baton/current/VERSION");
    web.output("baton rollback -g web && systemctl disable baton");
    web.cut_power();
    web.power_on();
    web.wait_for("curl -sf localhost:8000");
    assert_eq!(seen(), "v1oldnew");

    restart_daemon(web);
    web.output("baton unadopt -g web --last");
    assert_eq!(seen(), "v1oldnew");
    assert_eq!(logo(), before, "a file that no release has changed is the same file again");
    assert_eq!(web.output("find /srv -type l -o -name '*.baton'"), "");
    assert_eq!(web.output("cat /srv/shop.before-1/{VERSION,dropped,public/dropped}"), "v0oldold");
    web.output("! sudo -u nobody ls /srv/shop.before-1");
}

#[test]
fn an_adoption_without_show_release_leaves_its_directory_alone() {
    let Some(lab) = start_shop("") else { return };
    let web = &lab["web1"];
    web.output("systemctl start shop");
    web.wait_for("curl -sf localhost:8000");
    web.output("baton adopt shop.service -g web && sed -i /show_release/d /etc/baton/node.toml");
    restart_daemon(web);
    web.put_file("/srv/shop/pulled.txt", "");
    let refusal = deploy(web, "v1", 2);
    let (_, give_up) = refusal.trim_end().rsplit_once("To give them up: ").expect(&refusal);
    web.output(give_up);
    deploy(web, "v1", 0);
    assert_eq!(web.output("curl -sf localhost:8000/VERSION && cat /srv/shop/VERSION"), "v1v0");

    web.output("echo 'show_releas = true' >>/etc/baton/node.toml; systemctl stop baton");
    let output = web.shell("baton status").stderr;
    assert!(
        output.contains("none can start with this configuration")
            && output.contains("show_release"),
        "{output}"
    );
    web.output("sed -i s/show_releas/show_release/ /etc/baton/node.toml");
    restart_daemon(web);
    web.output("baton restart -g web");
    assert_eq!(web.output("cat /srv/shop/VERSION"), "v1");
}

#[test]
fn units_restart_together_while_drained_and_a_removed_unit_loses_its_drop_in() {
    let Some(lab) = start_shop("") else { return };
    let web = &lab["web1"];
    // The second unit starts slowly. The release `bad` makes it write into its directory, and fail.
    let chat = "ExecStartPre=sleep 3\nExecStartPre=sh -c '! grep bad VERSION || touch cache'\n\
        ExecStartPre=sh -c 'echo chat $$(cat VERSION) >>/srv/steps'\nExecStart=python3 -m http.server 8001";
    put_unit(web, "chat", chat);
    web.output("systemctl start shop chat");
    web.wait_for("curl -sf localhost:8000 localhost:8001");
    web.output("baton adopt shop.service --together chat.service -g web");
    let hooks = "[groups.web.hooks]\nbefore_drain = ['sh', '-c', 'echo out >>/srv/steps']\n\
        after_ready = ['sh', '-c', 'echo in >>/srv/steps']\n";
    web.put_file("/root/hooks", hooks);
    web.output("cat hooks >>/etc/baton/node.toml");
    restart_daemon(web);
    deploy(web, "v1", 0);
    assert_eq!(web.output("tail -n 3 /srv/steps"), "out\nchat v1\nin");
    let versions = || {
        web.wait_for("curl -sf localhost:8001");
        web.output("curl -sf localhost:{8000,8001}/VERSION")
    };
    assert_eq!(versions(), "v1v1");

    let output = deploy(web, "bad", 3);
    assert!(
        output.contains("chat.service, which restarts together") && output.contains("`persist`"),
        "{output}"
    );
    assert_eq!(versions(), "v1v1");

    web.output("sed -i /^together/d /etc/baton/node.toml");
    restart_daemon(web);
    web.wait_for("! systemctl cat chat | grep baton");
    web.output("systemctl restart chat && cat /proc/$(systemctl show -P MainPID chat)/mountinfo >mounts && ! grep baton/releases mounts");
}

#[test]
fn files_release_needs_no_restart_and_logs_points_to_the_nginx_log() {
    let Some(lab) = super::start_mesh(&["web1"], "directory = '/srv/site'\n") else { return };
    let web = &lab["web1"];
    allow_quick_restarts(web);
    web.put_file("/root/build/baton.toml", "service = 'site'\n[files]\n");
    deploy(web, "v1", 0);
    for output in [web.output("baton plan ./build -g web 2>&1"), deploy(web, "v2", 0)] {
        assert!(
            output.contains("switches the files on web1") && output.contains("no [ready]"),
            "{output}"
        );
    }
    web.output("baton logs -g web 2>&1 | grep /var/log/nginx/error.log");
}
