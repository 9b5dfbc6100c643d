//! A mesh is exported, and imported with a new root key: on its own servers, and on new ones.

use baton_tests::guide::exact_steps;
use baton_tests::lab::Lab;
use baton_tests::package::debian_package;
use baton_tests::released::assert_superset;
use serde_json::Value;

use super::{RELEASE, json, put_shop};

const BACKUP: &str = include_str!("../../../steps/backup.txt");

/// Starts servers that have only their configuration. Only `web1` has the package.
fn start_servers() -> Option<Lab> {
    let (package, lab) = (debian_package(), Lab::start_three()?);
    lab.allow_ssh("web1");
    lab["web1"].install_package(&package);
    lab.servers()[..2].iter().for_each(|server| {
        server.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = '8000' }\n")
    });
    Some(lab)
}

/// Forms a mesh, deploys these versions, and exports the mesh.
fn start_and_export(versions: &[&str]) -> Option<Lab> {
    let lab = start_servers()?;
    let web = &lab["web1"];
    web.output("baton init acme --with web2 --witness lb1 && baton group set web --min-healthy 1s --max-unavailable 1");
    web.put_file("/root/build/baton.toml", RELEASE);
    for version in versions {
        put_shop(web, "/root/build", version);
        web.output(&format!("baton deploy ./build -g web --version {version}"));
    }
    let [export] = exact_steps(BACKUP, "Export");
    export.follow(&lab, 0);
    Some(lab)
}

fn assert_served(lab: &Lab, version: &str) {
    lab.servers()[..2]
        .iter()
        .for_each(|server| server.wait_for(&format!("[ $(curl -sf 127.0.0.1:8000) = {version} ]")));
    lab["web1"].wait_for("baton status | grep -q '^All is well' && baton group list -o json | grep -q '\"serving\": *2'");
}

fn assert_history(lab: &Lab, index: &Value) {
    let (audit, web) = (index["audit"].as_array().unwrap(), &lab["web2"]);
    assert_superset(
        &index["audit"],
        &json(web, "audit").as_array().unwrap()[..audit.len()].into(),
        &[],
    );
    assert_superset(&index["history"], &json(web, "rollout list -g web"), &[]);
    assert_superset(&index["groups"][0]["policy"], &json(web, "group list")[0]["policy"], &[]);
}

fn read_export_index(lab: &Lab) -> Value {
    serde_json::from_str(&lab["web1"].output("tar -xOf /var/backups/acme.tar index.json")).unwrap()
}

#[test]
fn a_mesh_gets_a_new_root_key_while_its_services_keep_running() {
    let Some(lab) = start_and_export(&["v1", "v2"]) else { return };
    let web = &lab["web1"];
    let services = || {
        lab.servers()[..2].iter().map(|it| it.output("pgrep -f 'shop[.]js'")).collect::<Vec<_>>()
    };
    let (before, old_keys) =
        (services(), web.output("cat /var/lib/baton/root.key /var/lib/baton/node.key"));
    let token = web.output("baton token");
    let listed = web.shell("baton import /var/backups/acme.tar").assert_code(2).stderr;
    assert!(
        listed.contains("shop@v2") && listed.contains("founder") && listed.contains("--confirm"),
        "{listed}"
    );

    web.output("baton import /var/backups/acme.tar --confirm all && baton init acme --with web2 --witness lb1");
    assert_served(&lab, "v2");
    assert_eq!(services(), before);
    assert_history(&lab, &read_export_index(&lab));
    let new_keys = web.output("cat /var/lib/baton/root.key /var/lib/baton/node.key");
    assert!(old_keys.lines().all(|key| !new_keys.contains(key)));
    lab["web2"].shell(&format!("echo {token} | baton join")).assert_code(2);
    lab["web2"].output("baton rollback -g web");
    assert_served(&lab, "v1");
}

#[test]
fn import_on_new_servers_deploys_only_confirmed_releases_and_rejects_old_keys() {
    let Some(old) = start_and_export(&["v1", "v2", "v3"]) else { return };
    let files = old["web1"].output(
        "tar -c -C /var backups/acme.tar lib/baton/root.key lib/baton/signing.key | base64",
    );
    let (index, releases) = (read_export_index(&old), json(&old["web1"], "release list"));
    drop(old);

    let lab = start_servers().unwrap();
    let web = &lab["web1"];
    web.put_file("/root/files", files);
    web.output(
        "mkdir old && base64 -d files | tar -x -C old && cp old/backups/acme.tar /var/backups/",
    );
    web.output("head -c -20000 /var/backups/acme.tar >cut.tar && sed 's/require(/Require(/' /var/backups/acme.tar >changed.tar");
    for damaged in ["cut.tar", "changed.tar", "/etc/passwd"] {
        web.shell(&format!("baton import {damaged} --confirm all")).assert_code(2);
    }
    let [import, follow] = exact_steps(BACKUP, "Import");
    let output = import.run(&lab).assert_code(0).stderr;
    assert!(output.contains("v3 is not confirmed"), "{output}");
    follow.follow(&lab, 0);
    assert_served(&lab, "v2");
    assert_history(&lab, &index);
    assert_superset(&releases, &json(web, "release list"), &["held_by", "staged_here"]);
    web.output("baton rollback -g web --to v1");
    assert_served(&lab, "v1");

    web.shell("baton rollback -g web --to v3").assert_code(2);
    web.output("baton release get shop@v2 --to build && BATON_KEY=$(cat old/lib/baton/signing.key) baton release sign build --version v9");
    let rejection = web.shell("baton deploy shop-v9.release -g web").assert_code(2).stderr;
    assert!(rejection.contains("no key of this mesh"), "{rejection}");
    // With the old root key in place of the new one, nothing can be issued that the mesh accepts.
    web.output("cp old/lib/baton/root.key /var/lib/baton/root.key");
    for args in ["token", "key new thief --all-groups"] {
        assert_ne!(web.shell(&format!("baton {args}")).code, 0, "{args}");
    }
}
