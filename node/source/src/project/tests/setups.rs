//! Tests of the commands that are printed for a mesh.

use serde_json::json;

use super::*;

const NODE: [(&str, &str); 2] =
    [("package.json", r#"{"scripts": {"start": "node a.js"}}"#), ("a.js", "app.listen(PORT)")];

/// Returns a mesh of `web1`, `web2` and the witness `lb1`, with groups that have a name, a service and a port.
fn mesh(groups: &[(&str, &str, u16)]) -> setup::Mesh {
    let rights = baton_mesh::trust::certificate::ServerRights::all();
    let nodes = [("web1", "member"), ("lb1", "witness"), ("web2", "member")].map(|(name, role)| {
        json!({"name": name, "id": name, "role": role, "addresses": [], "rights": rights, "votes": true, "connected": true})
    });
    let groups = groups.iter().map(|(name, service, port)| {
        let settings = baton_api::settings::SettingsView { port: Some(*port), ..Default::default() };
        json!({"name": name, "service": service, "counted": 1, "members": 1, "max_unavailable": "1", "permits": 0, "watchers": [], "settings": settings})
    });
    setup::Mesh {
        nodes: serde_json::from_value(json!(nodes)).unwrap(),
        groups: serde_json::from_value(groups.collect()).unwrap(),
        as_root: ["web1", "web2"].map(|name| (name.to_owned(), format!("ssh {name} sudo"))).into(),
        ..setup::Mesh::default()
    }
}

fn lines(files: &[(&str, &str)], mesh: &setup::Mesh) -> (Vec<String>, String) {
    let mut proposal = proposed(files).0;
    proposal.service = "shop".to_owned();
    let setup = proposal.setup(Path::new("/nowhere"), mesh);
    (
        [setup.commands.clone(), vec![setup.deploy.clone()]].concat(),
        proposal.findings(&setup).concat(),
    )
}

#[test]
fn a_further_project_gets_a_free_name_and_free_ports() {
    let mesh = setup::Mesh { listening: [8003].into(), ..mesh(&[("shop", "blog", 8000)]) };
    assert_eq!(
        lines(&NODE, &mesh).0,
        [
            "baton group create shop-2 --servers web1,web2 --port 8004 --balancer lb1 --domain DOMAIN",
            "test ! -s .env.production || baton env import -g shop-2 <.env.production",
            "baton deploy -g shop-2",
        ]
    );
}

#[test]
fn an_application_with_files_gets_one_server_with_its_packages_and_the_reason() {
    let files = [
        MANAGE,
        ("mysite/settings.py", "MEDIA_ROOT = BASE_DIR / 'media'"),
        ("requirements.txt", "psycopg2"),
    ];
    let (commands, findings) = lines(&files, &mesh(&[]));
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
            .all(|it| findings.contains(it))
    );
    let php = lines(&[("artisan", ""), ("public/index.php", "")], &mesh(&[])).0;
    assert!(php[0].contains("--kind php --servers web1 --port 8000 --persist storage "), "{php:?}");
}

#[test]
fn a_service_that_has_a_group_gets_no_second_one_and_a_warning() {
    let (commands, findings) = lines(&NODE, &mesh(&[("web", "shop", 8000)]));
    assert!(!commands.concat().contains("create") && commands.concat().ends_with("deploy -g web"));
    assert!(findings.starts_with("the mesh has a group for the service shop already: web"));
}
