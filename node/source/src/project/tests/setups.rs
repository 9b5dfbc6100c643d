//! Tests of the setup commands that `baton new` suggests for a given mesh.

use serde_json::json;

use super::*;

const NODE: [(&str, &str); 2] =
    [("package.json", r#"{"scripts": {"start": "node a.js"}}"#), ("a.js", "app.listen(PORT)")];

/// Returns a mesh of `web1`, `web2` and the witness `lb1`, with groups that have a name, a service
/// and a port.
fn mesh(groups: &[(&str, &str, u16)]) -> setup::MeshOverview {
    let rights = baton_mesh::trust::certificate::ServerRights::all();
    let nodes = [("web1", "member"), ("lb1", "witness"), ("web2", "member")].map(|(name, role)| {
        json!({"name": name, "id": name, "role": role, "addresses": [], "rights": rights, "votes": true, "connected": true})
    });
    let groups = groups.iter().map(|(name, service, port)| {
        let settings = baton_api::settings::SettingsView { port: Some(*port), ..Default::default() };
        json!({"name": name, "service": service, "counted": 1, "members": 1, "max_unavailable": "1", "permits": 0, "watchers": [], "settings": settings})
    });
    setup::MeshOverview {
        nodes: baton_sparse::from_value(json!(nodes)),
        groups: baton_sparse::from_value(groups.collect()),
        root_prefixes: ["web1", "web2"]
            .map(|name| (name.to_owned(), format!("ssh {name} sudo")))
            .into(),
        ..setup::MeshOverview::default()
    }
}

fn commands_and_notes(files: &[(&str, &str)], mesh: &setup::MeshOverview) -> (Vec<String>, String) {
    let mut proposal = propose_for(files).0;
    proposal.service = "shop".to_owned();
    let setup = proposal.setup(Path::new("/nowhere"), mesh);
    ([setup.commands.clone(), vec![setup.deploy.clone()]].concat(), proposal.notes(&setup).concat())
}

#[test]
fn second_project_gets_a_free_name_and_free_ports() {
    let mesh =
        setup::MeshOverview { listening_ports: [8003].into(), ..mesh(&[("shop", "blog", 8000)]) };
    assert_eq!(
        commands_and_notes(&NODE, &mesh).0,
        [
            "baton group create shop-2 --servers web1,web2 --port 8004 --balancer lb1 --domain DOMAIN",
            "test ! -s .env.production || baton env import -g shop-2 --build=public <.env.production",
            "baton deploy -g shop-2",
        ]
    );
}

#[test]
fn application_with_local_data_gets_one_server_and_an_explanation() {
    let files = [
        MANAGE,
        ("mysite/settings.py", "MEDIA_ROOT = BASE_DIR / 'media'"),
        ("requirements.txt", "psycopg2"),
    ];
    let (commands, notes) = commands_and_notes(&files, &mesh(&[]));
    assert!(
        commands[0].contains("--servers web1 --port 8000 --second-port 8001 --persist media "),
        "{commands:?}"
    );
    assert!(
        commands[1].ends_with("gcc libc6-dev libpq-dev libpq5")
            && !commands.concat().contains("web2"),
        "{commands:?}"
    );
    assert!(
        ["keeps files in media", "share the files", "--allow-downtime"]
            .iter()
            .all(|it| notes.contains(it))
    );
    let php = commands_and_notes(&[("artisan", ""), ("public/index.php", "")], &mesh(&[])).0;
    assert!(php[0].contains("--kind php --servers web1 --port 8000 --persist storage "), "{php:?}");
}

#[test]
fn service_with_a_group_gets_a_warning_instead_of_a_second_group() {
    let (commands, notes) = commands_and_notes(&NODE, &mesh(&[("web", "shop", 8000)]));
    assert!(!commands.concat().contains("create") && commands.concat().ends_with("deploy -g web"));
    insta::assert_snapshot!(notes, @"the mesh has a group for the service shop already: web. If that is another project, change `service` in baton.toml, and run: baton new --dry-run");
}
