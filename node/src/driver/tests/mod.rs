//! Tests that start a real node in a temporary data directory.

mod transfer;

use std::path::Path;

use baton_base::id::{MeshId, NodeId};
use baton_mesh::trust;
use baton_mesh::trust::token::MeshContacts;
use tempfile::tempdir;

use super::*;
use baton_host::keys::{KeyFile, MeshFile};

fn config(data_dir: &Path) -> Config {
    let flag = |key: &str| match key {
        "data_dir" => Some(data_dir.display().to_string()),
        "name" => Some("n1".to_owned()),
        "listen" => Some("127.0.0.1:0".to_owned()),
        "agent_check" => Some("off".to_owned()),
        _ => None,
    };
    Config::load(None, |_| None, flag).unwrap()
}

/// Does what `baton init` does.
fn init(data_dir: &Path) {
    let node = keys::create(data_dir, KeyFile::Node).unwrap();
    let root = keys::create(data_dir, KeyFile::Root).unwrap();
    let mesh = MeshFile {
        mesh: MeshId(root.public()),
        name: "prod".parse().unwrap(),
        certificate: trust::founder_certificate(&root, [2; 32], NodeId(node.public())),
        contacts: MeshContacts::default(),
        is_admitted: true,
    };
    mesh.store(data_dir).unwrap();
}

async fn run_until_leader(data_dir: &Path) -> Result<(), NodeError> {
    let (handle, node) = loop {
        match start(config(data_dir), ShimCommand::default(), Box::new(|_, _, _| QueryReply::Never))
            .await
        {
            // The threads of the previous run may not have closed its files yet.
            Err(NodeError::Store(_) | NodeError::Disk(_)) => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            started => break started?,
        }
    };
    let leads = async {
        while handle.inspect(|node, _| node.is_leader()).await != Some(true) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let leads = tokio::time::timeout(Duration::from_secs(30), leads);
    tokio::select! {
        ended = node => ended,
        led = leads => {
            led.unwrap();
            Ok(())
        }
    }
}

#[tokio::test]
async fn founder_that_lost_its_state_does_not_start_a_second_log() {
    let dir = tempdir().unwrap();
    init(dir.path());
    run_until_leader(dir.path()).await.unwrap();
    run_until_leader(dir.path()).await.unwrap();
    std::fs::remove_file(dir.path().join(STATE_FILE)).unwrap();
    let error = run_until_leader(dir.path()).await.unwrap_err();
    assert!(matches!(error, NodeError::StateLost { .. }), "{error}");
    let error = run_until_leader(dir.path()).await.unwrap_err();
    assert!(error.to_string().contains("baton import"), "{error}");
}

#[tokio::test]
async fn founder_writes_its_missing_marker_at_the_next_start() {
    let dir = tempdir().unwrap();
    init(dir.path());
    run_until_leader(dir.path()).await.unwrap();
    std::fs::remove_file(dir.path().join("founded")).unwrap();
    run_until_leader(dir.path()).await.unwrap();
    assert!(keys::has_founded(dir.path()).unwrap());
}

#[tokio::test]
async fn other_users_can_reach_releases_and_nothing_else() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempdir().unwrap();
    let set = |mode| std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(mode));
    set(0o755).unwrap();
    // A file as an earlier version of baton leaves it.
    std::fs::write(dir.path().join("store.lock"), "").unwrap();
    init(dir.path());
    run_until_leader(dir.path()).await.unwrap();
    let mode = |name| dir.path().join(name).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!([mode(""), mode("releases")], [0o711, 0o711]);
    assert_eq!([mode("store.lock"), mode(STATE_FILE)], [0o600, 0o600]);
}
