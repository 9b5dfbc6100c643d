//! Compatibility with the stored data of each released version. Servers migrate
//! a frozen copy of that data, leave its paused rollout, and deploy a new release.

use baton_base::disk::DiskKey;
use baton_node::state_db::{self, STATE_FILE};
use baton_tests::guide::command;
use baton_tests::lab::Lab;
use baton_tests::package::debian_package;
use baton_tests::released::{
    FORMAT_1_COMMIT, FORMAT_2_COMMIT, FORMAT_3_COMMIT, FORMAT_4_COMMIT, FORMAT_5_COMMIT,
    FORMAT_6_COMMIT, FORMAT_7_COMMIT, ReleasedData, assert_superset,
};
use serde_json::Value;

use super::{UPGRADES, json};

/// Installs the data, and migrates it. `web1`, the founder, has a tail of 8 entries or more to apply,
/// and `web2` has none.
fn restore(commit: &str) -> Option<Lab> {
    let (package, lab) = (debian_package(), Lab::start_three()?);
    let frozen = ReleasedData::unpack(commit);
    let state_file = frozen.data_dir("web1").join(STATE_FILE);
    let mut disk = state_db::read_copy(&state_file).unwrap();
    let states = Vec::from_iter(frozen.earlier_states().into_values());
    disk.insert(DiskKey::ClusterState, states[states.len().saturating_sub(4)].as_slice().into());
    state_db::replace(
        &state_file,
        disk.into_iter().map(|(key, value)| (key, Some(value))).collect(),
    )
    .unwrap();
    for server in lab.servers() {
        server.install_package(&package);
        server.copy_file(&ReleasedData::archive(commit), "/root/data.tar.gz");
        let name = &server.name;
        server.output(&format!("systemctl stop baton && tar -xzf data.tar.gz && cp -a {name}/. / && chmod 755 / && systemctl daemon-reload"));
    }
    lab["web1"].copy_file(&state_file, "/var/lib/baton/state.redb");
    if commit == FORMAT_1_COMMIT {
        command(UPGRADES, "baton migrate").follow(&lab, 0);
    }
    lab.servers().iter().for_each(|server| _ = server.output("baton migrate"));
    Some(lab)
}

/// Compares the output of commands with that of the released binary, then rolls back and deploys a
/// new release.
fn check_restored_mesh(lab: &Lab, frozen: &ReleasedData) {
    let web = &lab["web1"];
    web.wait_for(
        "baton status >status && grep -q 'any 1 may fail' status && ! grep -q 'no leader' status",
    );
    web.wait_for("baton status -o json | tr -d ' \\n' | grep -q '\"silent\":\\[\\]'");
    for server in lab.servers() {
        server.wait_for("baton audit | grep -q .");
        let (Value::Array(then), Value::Array(now)) =
            (frozen.command_output("audit"), json(server, "audit"))
        else {
            panic!()
        };
        // The entries of a tail have today's wording.
        assert_superset(&then.as_slice().into(), &now[..then.len()].into(), &["what"]);
    }
    assert_superset(&frozen.command_output("releases"), &json(web, "release list"), &["held_by"]);
    assert_superset(&frozen.command_output("nodes"), &json(web, "server list"), &["addresses"]);
    assert_superset(&frozen.command_output("permits"), &json(web, "permit list"), &["failure"]);
    // The daemons have started before the services, and may not have noticed them yet.
    web.wait_for("baton group list -o json >groups && ! grep -q 'not by baton' groups");
    // A service learns its balancer's address only at its next start, as the upgrade steps say.
    // Most labs have other addresses than the frozen one, which also fills `lacking_proxies` and
    // `proxy_restart`.
    let mut groups = json(web, "group list");
    for group in
        groups.as_array_mut().unwrap().iter_mut().filter(|it| it["watchers"][0].is_string())
    {
        let outdated = group["outdated"].as_array_mut().unwrap();
        outdated.retain(|entry| !entry.as_str().unwrap().ends_with(" (FORWARDED_ALLOW_IPS)"));
    }
    assert_superset(
        &frozen.command_output("group"),
        &groups,
        &[
            "last_rollout",
            "serving",
            "unavailable",
            "states",
            "job_problems",
            // Below level 4, a permit counted in each group of its server. The list is compared above.
            "permits",
            // The leader places this worker on the server that serves first.
            "once",
            "lacking_proxies",
            "proxy_restart",
        ],
    );

    let assert_serves = |version: &str| {
        lab.servers()[..2]
            .iter()
            .for_each(|server| assert_eq!(server.output("curl -sf 127.0.0.1:8000"), version));
    };
    web.output("baton rollback -g web");
    assert_serves("v2");
    web.output("baton rollback -g web --to v1");
    assert_serves("v1");
    web.output("baton release get shop@v2 --to build && echo v5 >build/VERSION && baton deploy ./build -g web --version v5");
    assert_serves("v5");
}

#[test]
fn format_v2_data_still_works() {
    let Some(lab) = restore(FORMAT_2_COMMIT) else { return };
    lab.servers().iter().for_each(|it| _ = it.output("systemctl start baton"));
    lab.servers()[..2].iter().for_each(|it| _ = it.output("systemctl start shop"));
    let frozen = ReleasedData::unpack(FORMAT_2_COMMIT);
    check_restored_mesh(&lab, &frozen);
    assert_eq!(json(&lab["web1"], "level")["mesh"], 8);
    lab["web1"].output("baton release seed shop-v4.release");
}

#[test]
fn format_v3_data_still_works_with_uploads() {
    let Some(lab) = restore(FORMAT_3_COMMIT) else { return };
    lab.servers().iter().for_each(|it| _ = it.output("systemctl start baton"));
    lab.servers()[..2].iter().for_each(|it| _ = it.output("systemctl start shop"));
    check_restored_mesh(&lab, &ReleasedData::unpack(FORMAT_3_COMMIT));
    assert_eq!(json(&lab["web1"], "level")["mesh"], 8);
    lab["web1"].output("baton rollback -g site");
    for server in &lab.servers()[..2] {
        assert_eq!(
            server.output("cd /var/www/site && cat index.html uploads/* | xargs"),
            "s1 cat dog"
        );
        server.output("grep before /var/www/site.baton-data/before-*/index.html && grep notes /var/www/site/site.db");
    }
}

/// Restores a mesh that has these groups of processes, and checks the one behind nginx.
fn check_restored_mesh_behind_nginx(commit: &str, groups: &[&str]) -> Option<Lab> {
    let lab = restore(commit)?;
    let (web, lb) = (&lab["web1"], &lab["lb1"]);
    lb.output("systemctl start nginx");
    lab.servers().iter().for_each(|it| _ = it.output("systemctl start baton"));
    for server in &lab.servers()[..2] {
        for group in groups {
            server.output(&format!(
                "useradd --system baton-{group} && systemctl start baton-{group}"
            ));
        }
        server.output(
            "chown -R baton-api: /var/lib/baton-groups/api/uploads && systemctl start shop nginx",
        );
    }
    web.wait_for("baton group list -o json >groups && grep -q '\"trouble\": *\"paused' groups && ! grep -q '\"trouble\": *\"unav' groups");
    check_restored_mesh(&lab, &ReleasedData::unpack(commit));
    assert_eq!(json(web, "level")["mesh"], if commit == FORMAT_7_COMMIT { 7 } else { 8 });
    assert_eq!(web.output("baton run -g api -- printenv TOKEN"), "hunter2-of-api");
    lb.wait_for("curl -sf 127.0.0.1 | grep -qx greeting-of-api");
    let reports = lab.servers()[..2]
        .iter()
        .map(|server| server.output("ls /var/lib/baton-groups/api/uploads"));
    assert!(reports.collect::<String>().contains("report"));
    assert!(web.output("baton job show report -g api").contains("succeeded"));
    Some(lab)
}

#[test]
fn format_v4_data_still_works_with_a_group_behind_nginx() {
    check_restored_mesh_behind_nginx(FORMAT_4_COMMIT, &["api"]);
}

#[test]
fn format_v5_data_still_works_with_domain_runtime_and_ci_key() {
    let Some(lab) = check_restored_mesh_behind_nginx(FORMAT_5_COMMIT, &["api", "chat"]) else {
        return;
    };
    let (web, page) =
        (&lab["web2"], "curl -sfk --resolve wiki.example:443:127.0.0.1 https://wiki.example");
    assert_eq!(lab["lb1"].output(page), "w1");
    web.output("baton restart -g chat");
    assert_eq!(web.output("curl -sf localhost:8300"), "of-release");
    web.output("baton release get wiki@w1 --to wiki && echo w2 >wiki/index.html");
    web.output("BATON_KEY=$(cat pipeline.key) baton --remote web1:7402 deploy ./wiki --version w2");
    assert_eq!(lab["lb1"].output(page), "w2");
    let listed = web.shell("BATON_KEY=$(cat pipeline.key) baton --remote web1 rollout list");
    assert!(listed.assert_code(2).stderr.contains("lacks the right"));
}

#[test]
fn format_v6_data_still_works_with_snippets_worker_and_build_key() {
    let Some(lab) = check_restored_mesh_behind_nginx(FORMAT_6_COMMIT, &["api", "chat", "feed"])
    else {
        return;
    };
    let (web, lb) = (&lab["web1"], &lab["lb1"]);
    let snippets = "curl -sk --resolve wiki.example:443:127.0.0.1 -w '%{http_code} %header{x-snippet}' https://wiki.example/snippet";
    assert_eq!(lb.output(snippets), "204 domain");
    assert_eq!(json(web, "group apply feed.toml --dry-run")["changed"], false);
    lb.output(
        "mkdir feed && cp web1/var/lib/baton/releases/feed/*/tree/baton.toml feed \
         && BATON_KEY=$(cat builder.key) baton --remote web1:7402 deploy ./feed --build --version f2",
    );
    assert_eq!(web.output("curl -sf localhost:8400"), "built-f2");
    baton_tests::mesh::wait("one worker", || {
        let workers = lab.servers()[..2]
            .iter()
            .map(|server| server.output("pgrep -cf '^[^ ]*sleep 86400' || true"));
        matches!(workers.collect::<String>().as_str(), "10" | "01").then_some(())
    });
}

#[test]
fn format_v7_data_still_works_with_activation_and_a_seeded_release() {
    let Some(lab) = check_restored_mesh_behind_nginx(FORMAT_7_COMMIT, &["api", "chat", "feed"])
    else {
        return;
    };
    assert!(lab["lb1"].output("curl -si 127.0.0.1").contains("Set-Cookie"));
    for (command, version) in [("rollback", "m1"), ("level raise && baton deploy m3", "m3")] {
        lab["web1"].output(&format!("baton {command} -g models"));
        for server in &lab.servers()[..2] {
            assert_eq!(server.output("cat /var/lib/baton-loaded"), version);
        }
    }
}

#[test]
fn format_v1_data_still_works_after_migration() {
    let Some(lab) = restore(FORMAT_1_COMMIT) else { return };
    lab.servers().iter().for_each(|it| _ = it.output("systemctl start baton"));
    check_restored_mesh(&lab, &ReleasedData::unpack(FORMAT_1_COMMIT));
}
