//! Opens data that released versions wrote with the current code.
//! `tests/tests/servers/stories/frozen.rs` runs daemons on the same data.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_document::GroupDocument;
use baton_host::keys::{self, KeyFile, MeshFile};
use baton_host::store::{ReleaseFile, Store};
use baton_mesh::consensus::StoredLog;
use baton_mesh::trust::credential::{Permission, Signer};
use baton_mesh::trust::token::{JoinToken, TokenError};
use baton_node::state_db::{STATE_FILE, read_copy as read_state};
use baton_protocol::node::{Migration, Node};
use baton_rollout::rollout::state::RolloutPhase;
use baton_rollout::state::ClusterState;
use baton_tests::binaries::{ExitOutput, baton, run};
use baton_tests::released::{
    COMMITS, DIRECTORY, FORMAT_1_COMMIT, FORMAT_4_COMMIT, FORMAT_5_COMMIT, FORMAT_6_COMMIT,
    FORMAT_7_COMMIT, ReleasedData,
};

fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

fn stored_cluster_state(dir: &Path) -> ClusterState {
    codec::decode_large(&read_state(&dir.join(STATE_FILE)).unwrap()[&DiskKey::ClusterState])
        .unwrap()
}

fn mesh_file(dir: &Path) -> MeshFile {
    let node = NodeId(keys::load(dir, KeyFile::Node).unwrap().unwrap().public());
    MeshFile::load(dir, node).unwrap().unwrap()
}

/// Runs a command on a data directory. A daemon that is started this way must fail before it opens
/// a port.
fn run_on(dir: &Path, args: &[&str]) -> ExitOutput {
    run(Command::new(baton()).args(args).args(["--config", "/dev/null", "--data-dir"]).arg(dir))
}

/// Returns the bytes of every file below a directory.
fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let paths = run(Command::new("find").arg(dir).args(["-type", "f"])).assert_code(0).stdout;
    paths.lines().map(|path| (path.to_owned(), std::fs::read(path).unwrap())).collect()
}

/// Compares a cluster state, and the releases of `web1`, with the recorded output of the released
/// binary.
fn assert_state_intact(frozen: &ReleasedData, cluster: &ClusterState) {
    assert_eq!(codec::decode_large(&codec::encode(cluster)).as_ref(), Ok(cluster));
    for (name, group) in cluster.groups() {
        let printed = GroupDocument::from_toml(&cluster.document(name).to_toml()).unwrap();
        let replacement = cluster
            .replace_command(
                (&printed, cluster.document_generation(name)),
                |_| Err(String::new()),
                String::new(),
            )
            .unwrap();
        assert_eq!(replacement.document, group.document);
    }
    let shown = |command: &str, field: &str| -> Vec<String> {
        let all = frozen.command_output(command);
        let mut all: Vec<_> = all
            .as_array()
            .unwrap()
            .iter()
            .map(|it| it[field].as_str().unwrap().to_owned())
            .collect();
        all.sort();
        all
    };
    let sorted = |texts: &mut dyn Iterator<Item = String>| {
        let mut texts: Vec<_> = texts.collect();
        texts.sort();
        texts
    };
    assert_eq!(
        sorted(&mut cluster.members().keys().map(ToString::to_string)),
        shown("nodes", "id")
    );
    assert_eq!(
        sorted(&mut cluster.audit().tail().map(|it| it.description.clone())),
        shown("audit", "what")
    );
    assert_eq!(
        sorted(&mut cluster.permits().keys().map(ToString::to_string)),
        shown("permits", "id")
    );
    assert_eq!(
        sorted(&mut cluster.releases().keys().map(ToString::to_string)),
        shown("releases", "id")
    );
    assert_eq!(cluster.permits().len(), 1);

    let web = &cluster.groups()[&"web".parse().unwrap()];
    let policy = &web.document.policy;
    assert_eq!((policy.cap().count, policy.stages.as_slice()), (Some(1), [50, 100].as_slice()));
    assert_eq!([policy.min_healthy, policy.soak].map(|it| it.as_secs()), [2, 1]);
    assert!(matches!(web.active_rollout().unwrap().phase, RolloutPhase::Paused { .. }));
    let kept: Vec<_> = web.retained_releases().map(|it| cluster.version_of(it)).collect();
    assert_eq!(kept[..3], ["v2", "v3", "v1"]);

    let dir = frozen.data_dir("web1");
    let (store, mesh) = (Store::open(&dir).unwrap(), mesh_file(&dir).mesh);
    for (id, release) in cluster.releases() {
        assert_eq!(store.header(*id).unwrap(), release.signed);
        baton_release::trust::release::verify(&release.signed, mesh, cluster.credentials())
            .unwrap();
        assert_eq!(store.check(*id).unwrap(), Vec::<std::path::PathBuf>::new());
        let is_site = store.manifest(*id).unwrap().service().is_none_or(|it| it.is_files_only);
        assert!(
            is_site
                || text(&store.tree(*id).unwrap().join("static/numbers")).ends_with("\n20000\n")
        );
    }
}

#[test]
fn data_of_format_2_and_later_opens_intact() {
    COMMITS[1..].iter().for_each(|commit| assert_opens_intact(&ReleasedData::unpack(commit)));
}

#[test]
fn format_4_group_keeps_its_definition_secrets_and_job() {
    let (frozen, name) = (ReleasedData::unpack(FORMAT_4_COMMIT), "api".parse().unwrap());
    for server in ["web1", "web2"] {
        let dir = frozen.data_dir(server);
        let (cluster, key) =
            (stored_cluster_state(&dir), keys::load(&dir, KeyFile::Node).unwrap().unwrap());
        let api = &cluster.groups()[&name];
        let (settings, revision) = (&api.settings, api.settings.revision(api.settings.in_force));
        let values = cluster.vault(&name).unwrap().open(settings.keys(), &revision, &[&key]);
        assert_eq!(
            [&values["TOKEN"].0, &values["GREETING"].0],
            ["hunter2-of-api", "greeting-of-api"]
        );
        assert!(
            revision.variables["GREETING"].for_builds && !revision.variables["TOKEN"].for_builds
        );
        let definition = &api.document;
        assert_eq!(
            (definition.port, definition.servers.len(), definition.balancers.len()),
            (Some(8100), 2, 1)
        );
        assert!(!api.job_schedule.jobs[&"report".parse().unwrap()].past_runs.is_empty());
    }
}

#[test]
fn format_5_groups_keep_their_kind_domain_runtime_and_key() {
    let frozen = ReleasedData::unpack(FORMAT_5_COMMIT);
    let cluster = stored_cluster_state(&frozen.data_dir("web2"));
    let [wiki, chat] = ["wiki", "chat"].map(|name| &cluster.groups()[&name.parse().unwrap()]);
    assert_eq!(wiki.document.kind.unwrap().name(), "static");
    assert_eq!(wiki.domains()[0].as_str(), "wiki.example");
    let [of_wiki, of_chat] = [wiki, chat].map(|group| &cluster.releases()[&group.stable.unwrap()]);
    assert_eq!(of_chat.header.build.as_ref().unwrap().runtimes["node"], "22.0.0");
    let key: Signer = text(&frozen.path("pipeline.key")).parse().unwrap();
    let trusted = baton_release::trust::release::verify(
        &of_wiki.signed,
        cluster.mesh().unwrap().0,
        cluster.credentials(),
    );
    assert_eq!(trusted.unwrap().publisher, *key.credential());
}

#[test]
fn format_6_groups_keep_their_document_snippets_worker_and_build_key() {
    let frozen = ReleasedData::unpack(FORMAT_6_COMMIT);
    let cluster = stored_cluster_state(&frozen.data_dir("web2"));
    let name = "feed".parse().unwrap();
    assert_eq!(
        cluster.document(&name),
        GroupDocument::from_toml(&text(&frozen.path("feed.toml"))).unwrap()
    );
    assert!(cluster.groups()[&"wiki".parse().unwrap()].settings.snippets.is_some());
    let id = cluster.groups()[&name].stable.unwrap();
    let manifest = Store::open(&frozen.data_dir("web2")).unwrap().manifest(id).unwrap();
    assert_eq!(manifest.service().unwrap().once_workers, ["beat".parse().unwrap()]);
    let (release, mesh) = (&cluster.releases()[&id], cluster.mesh().unwrap().0);
    assert_eq!(release.header.build.as_ref().unwrap().group, name);
    let key: Signer = text(&frozen.path("builder.key")).parse().unwrap();
    let trusted =
        baton_release::trust::release::verify(&release.signed, mesh, cluster.credentials());
    let publisher = trusted.unwrap().publisher;
    assert_eq!(publisher.key, key.credential().key);
    assert!(publisher.rights.permissions.contains(&Permission::Build));
}

#[test]
fn format_7_groups_keep_their_affinity_activation_and_plain_releases() {
    let frozen = ReleasedData::unpack(FORMAT_7_COMMIT);
    let cluster = stored_cluster_state(&frozen.data_dir("web2"));
    let [api, models] = ["api", "models"].map(|name| &cluster.groups()[&name.parse().unwrap()]);
    assert!(api.has_affinity() && models.members.values().all(|it| it.has_activation));
    assert_eq!(cluster.version_of(models.stable.unwrap()), "m2");
    let store = Store::open(&frozen.data_dir("web2")).unwrap();
    let releases =
        store.list().into_iter().filter(|it| Some(&it.service) == models.service.as_ref());
    let weights = releases.map(|it| text(&store.tree(it.id).unwrap().join("weights")));
    assert_eq!(String::from_iter(weights), "m1\nm2\nm3\n");
}

fn assert_opens_intact(frozen: &ReleasedData) {
    for server in ["web1", "web2", "lb1"] {
        let dir = frozen.data_dir(server);
        let (state, before) = (read_state(&dir.join(STATE_FILE)).unwrap(), contents(&dir));
        assert_eq!(*state[&DiskKey::ClusterState], codec::encode(&stored_cluster_state(&dir)));
        let format = stored_cluster_state(&dir).level();
        if format < Level::PREVIOUS {
            assert!(run_on(&dir, &["daemon"]).assert_code(4).stderr.contains("baton migrate"));
            assert!(contents(&dir) == before);
            run_on(&dir, &["migrate"]).assert_code(0);
            assert_eq!(
                read_state(&dir.join(format!("format-{format}/{STATE_FILE}"))).unwrap(),
                state
            );
        }
        let migrated = contents(&dir);
        assert!(
            run_on(&dir, &["migrate"]).assert_code(0).stdout.contains("present format already")
        );
        assert!(contents(&dir) == migrated);
        Node::check_disk(&read_state(&dir.join(STATE_FILE)).unwrap()).unwrap();
        assert_eq!(
            keys::load_signer(&dir, mesh_file(&dir).mesh).unwrap().is_some(),
            server != "lb1"
        );
        assert_state_intact(frozen, &stored_cluster_state(&dir));
    }
    let cluster = stored_cluster_state(&frozen.data_dir("web1"));
    let mesh = cluster.mesh().unwrap().0;
    assert_eq!(text(&frozen.path("token")).parse::<JoinToken>().unwrap().mesh, mesh);
    let key: Signer = text(&frozen.path("ci.key")).parse().unwrap();
    let file = ReleaseFile::open(&frozen.path("shop-v4.release")).unwrap();
    let trusted =
        baton_release::trust::release::verify(&file.signed, mesh, cluster.credentials()).unwrap();
    assert_eq!(trusted.publisher, *key.credential());
    Store::open(&frozen.data_dir("lb1")).unwrap().import(file, &[], true, &|_| None).unwrap();
}

/// This pins the rules that an upgrade needs, including the wording of the audit log.
#[test]
fn log_of_the_previous_release_gives_the_same_state_byte_for_byte() {
    let dir = ReleasedData::unpack(FORMAT_7_COMMIT);
    let (disk, stored) = (
        read_state(&dir.data_dir("web1").join(STATE_FILE)).unwrap(),
        stored_cluster_state(&dir.data_dir("web1")),
    );
    let (mut cluster, tails) = (ClusterState::default(), tempfile::tempdir().unwrap());
    for (index, entry) in &StoredLog::read(&disk).unwrap().entries[..stored.applied().0 as usize] {
        cluster.apply(*index, entry);
        if [1, 2, 4, 8, 16, 32, 64].contains(&(stored.applied().0 - index.0)) {
            std::fs::write(tails.path().join(index.to_string()), codec::encode(&cluster)).unwrap();
        }
    }
    let archive = Path::new(DIRECTORY).join(FORMAT_7_COMMIT).join("tails.tar.gz");
    if !archive.exists() && std::env::var_os("BATON_FREEZE_TAILS").is_some() {
        run(Command::new("tar").arg("-czf").arg(archive).arg("-C").arg(tails.path()).arg("."))
            .assert_code(0);
    }
    assert_eq!(cluster.level(), Level::PREVIOUS);
    assert_eq!(codec::encode(&cluster), *disk[&DiskKey::ClusterState]);
}

/// Returns what users see of a state. Today's rules record more about the entries of a tail.
fn facts(cluster: &ClusterState) -> String {
    let groups = cluster.groups().iter().map(|(name, it)| {
        let rollouts =
            it.rollouts.iter().map(|it| (it.id, it.release, std::mem::discriminant(&it.phase)));
        let members = it.members.iter().map(|(node, it)| (*node, it.state, it.running));
        let mut document = GroupDocument { generation: None, ..cluster.document(name) };
        // A group that the tail creates gets today's default.
        document.policy.zones = Default::default();
        let variables = it.settings.revision(it.settings.in_force);
        (
            document,
            it.stable,
            &it.completed,
            Vec::from_iter(rollouts),
            Vec::from_iter(members),
            variables,
        )
    });
    let audit = Vec::from_iter(cluster.audit().tail().map(|it| (it.index, it.rejection.is_some())));
    let (members, releases) = (cluster.members().keys(), cluster.releases().keys());
    format!("{:#?}", (Vec::from_iter(groups), members, releases, cluster.permits(), audit))
}

/// A daemon saves its state seconds after its log, so a stopped one usually has such a tail.
#[test]
fn migration_applies_the_tail_of_the_log() {
    for commit in &COMMITS[..6] {
        let frozen = ReleasedData::unpack(commit);
        let mut disk = read_state(&frozen.data_dir("web1").join(STATE_FILE)).unwrap();
        let is_format_1 = *commit == FORMAT_1_COMMIT;
        let recorded = Migration::new(&disk, is_format_1, false).unwrap().unwrap().state;
        for (name, state) in frozen.earlier_states() {
            disk.insert(DiskKey::ClusterState, state.into());
            let migration = Migration::new(&disk, is_format_1, false).unwrap().unwrap();
            assert!(!migration.tail.is_empty());
            let (found, expected) = (facts(&migration.state), facts(&recorded));
            let difference = found.lines().zip(expected.lines()).position(|(a, b)| a != b);
            let around = |text: &str| {
                Vec::from_iter(text.lines().skip(difference.unwrap().saturating_sub(6)).take(9))
                    .join("\n")
            };
            assert!(
                difference.is_none(),
                "{commit} from {name}:\n{}\n\n{}",
                around(&found),
                around(&expected)
            );
        }
    }
}

#[test]
fn format_1_data_is_migrated_intact_and_old_files_are_kept() {
    let frozen = ReleasedData::unpack(FORMAT_1_COMMIT);
    for server in ["web2", "web1", "lb1"] {
        let dir = frozen.data_dir(server);
        let before = contents(&dir);
        assert!(run_on(&dir, &["daemon"]).assert_code(4).stderr.contains("baton migrate"));
        let output = run_on(&dir, &["migrate"]).assert_code(0).stdout;
        assert!(output.contains("Not carried over: the texts of join tokens"), "{output}");
        let after: Vec<_> = contents(&dir).into_values().collect();
        for (path, _) in before.iter().filter(|(_, bytes)| !after.contains(bytes)) {
            assert!(path.ends_with("/record"), "{path} is lost");
        }
        assert!(
            run_on(&dir, &["migrate"])
                .assert_code(0)
                .stdout
                .contains("has the present format already")
        );
    }
    let cluster = stored_cluster_state(&frozen.data_dir("web1"));
    assert_state_intact(&frozen, &cluster);
    assert_eq!(Vec::from_iter(cluster.tokens().map(|(_, it)| it.admitted_count)), [2]);
    assert_eq!(text(&frozen.path("token")).parse::<JoinToken>().unwrap_err(), TokenError::FormatV1);
}

/// These files are replaced last, in this order. So a crash leaves the old versions of the last ones.
#[test]
fn an_interrupted_migration_can_be_repeated() {
    for (commit, files) in [
        (FORMAT_1_COMMIT, &["format-1/mesh"][..]),
        (FORMAT_1_COMMIT, &["format-1/state.redb", "format-1/mesh"]),
        (FORMAT_6_COMMIT, &["format-6/state.redb"]),
    ] {
        let frozen = ReleasedData::unpack(commit);
        let dir = frozen.data_dir("web1");
        run_on(&dir, &["migrate"]).assert_code(0);
        for file in files.iter().map(|it| dir.join(it)) {
            std::fs::copy(&file, dir.join(file.file_name().unwrap())).unwrap();
        }
        run_on(&dir, &["migrate"]).assert_code(0);
        assert_state_intact(&frozen, &stored_cluster_state(&dir));
    }
}

/// Released versions have no file `voters`, so their founder knows nobody to fetch its state from.
#[test]
fn damaged_or_newer_state_is_reported_and_left_untouched() {
    for commit in COMMITS {
        let (command, damage_code) =
            if commit == FORMAT_1_COMMIT { ("migrate", 1) } else { ("daemon", 4) };
        let frozen = ReleasedData::unpack(commit);
        let dir = frozen.data_dir("web1");
        let (path, mut disk) = (dir.join(STATE_FILE), read_state(&dir.join(STATE_FILE)).unwrap());
        let whole = std::fs::read(&path).unwrap();
        let newer_state = [&[200], &disk[&DiskKey::ClusterState][1..]].concat();
        disk.insert(DiskKey::ClusterState, newer_state.into());
        let writes = disk.into_iter().map(|(key, value)| (key, Some(value)));
        baton_node::state_db::replace(&path, writes.collect()).unwrap();
        for (bytes, code, expected) in [
            (std::fs::read(&path).unwrap(), 1, "a newer baton"),
            (whole[..whole.len() / 2].to_vec(), damage_code, "is damaged"),
            (b"no database".repeat(999), damage_code, "is damaged"),
        ] {
            std::fs::write(&path, bytes).unwrap();
            let before = contents(&dir);
            let output = run_on(&dir, &[command]).assert_code(code).stderr;
            assert!(
                output.contains(expected) && !output.contains("panicked"),
                "{commit}: {output}"
            );
            assert!(contents(&dir) == before, "{commit}: {output}");
        }
    }
}
