//! Opens data that released versions wrote with the current code.
//! `tests/tests/servers/stories/frozen.rs` runs daemons on the same data.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::NodeId;
use baton_base::level::Level;
use baton_base::limits::LOG_TAIL_ENTRIES;
use baton_base::machine::Machine as _;
use baton_base::time::Instant;
use baton_host::keys::{self, KeyFile, MeshFile};
use baton_host::store::{ReleaseFile, Store};
use baton_mesh::consensus::{CommittedEntry, Input, LogEntry, Output, Voter, VoterConfig};
use baton_mesh::trust::credential::{Permission, Signer};
use baton_mesh::trust::token::{JoinToken, TokenError};
use baton_node::state_db::{STATE_FILE, read_copy as read_state};
use baton_protocol::node::Node;
use baton_rollout::cluster::ClusterState;
use baton_rollout::cluster::document::GroupDocument;
use baton_rollout::cluster::rollout::RolloutPhase;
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
    for (name, group) in cluster.groups() {
        let printed = GroupDocument::from_toml(&cluster.document(name).to_toml()).unwrap();
        let replacement = cluster
            .build_replacement(
                (&printed, cluster.document_generation(name)),
                |_| Err(String::new()),
                String::new(),
            )
            .unwrap();
        // From level 6 on, the command itself goes into the log, so only the comparison below
        // applies.
        if cluster.level() < Level::SIXTH {
            assert_eq!(
                cluster.commands_for(&replacement),
                Ok(Vec::new()),
                "its own document changes {name}"
            );
        }
        assert_eq!(
            (replacement.definition, &replacement.policy),
            (group.settings.definition.clone().unwrap_or_default(), &group.policy)
        );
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
    let policy = &web.policy;
    assert_eq!(
        (policy.max_unavailable.count, policy.stages.as_slice()),
        (Some(1), [50, 100].as_slice())
    );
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
        let definition = settings.definition.as_ref().unwrap();
        assert_eq!(
            (definition.layout.port, definition.servers.len(), definition.balancers.len()),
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
    assert_eq!(wiki.settings.definition.as_ref().unwrap().layout.kind.unwrap().name(), "static");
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

/// Returns the log of `web1` from its first entry up to the stored state, and that state's bytes.
fn stored_log(frozen: &ReleasedData) -> (Vec<CommittedEntry>, Vec<u8>) {
    let disk = read_state(&frozen.data_dir("web1").join(STATE_FILE)).unwrap();
    let last = stored_cluster_state(&frozen.data_dir("web1")).applied();
    let config = VoterConfig::with_snapshot_interval(1, LOG_TAIL_ENTRIES);
    let (mut log, mut voter) = (Vec::new(), Voter::restore(config, Instant::ZERO, &disk).unwrap());
    while let Some(output) = voter.poll_output() {
        match output {
            Output::Persist(batch) => voter.handle(Instant::ZERO, Input::Persisted(batch.token)),
            Output::Committed { index, entry, .. } if index <= last => log.push(entry),
            _ => {}
        }
    }
    // A voter persists that an entry is committed only when it stores the next entry.
    if (log.len() as u64) < last.0 {
        let entry: LogEntry = codec::decode(&disk[&DiskKey::Entry(last)]).unwrap();
        log.push(CommittedEntry::Command(entry.command().unwrap().to_vec()));
    }
    (log, disk[&DiskKey::ClusterState].to_vec())
}

/// Applies the entries of `log` that `cluster` does not have yet.
fn replay(mut cluster: ClusterState, log: &[CommittedEntry]) -> ClusterState {
    for entry in &log[cluster.applied().0 as usize..] {
        cluster.apply(cluster.applied().next(), entry);
    }
    cluster
}

/// This pins the rules of each released level, including the wording of the audit log.
#[test]
fn the_log_of_each_released_level_gives_the_same_state_byte_for_byte() {
    for (level, commit) in (2..).zip(&COMMITS[1..]) {
        let (log, stored_state) = stored_log(&ReleasedData::unpack(commit));
        let cluster = replay(ClusterState::default(), &log);
        assert_eq!(cluster.level(), Level(level));
        assert_eq!(codec::encode(&cluster), stored_state);
    }
}

/// A daemon saves its state seconds after its log, so a stopped one usually has such a tail.
#[test]
fn frozen_states_with_an_unapplied_tail_lead_to_the_recorded_state() {
    for commit in &COMMITS[1..] {
        let frozen = ReleasedData::unpack(commit);
        let (log, stored_state) = stored_log(&frozen);
        let archive = Path::new(DIRECTORY).join(commit).join("tails.tar.gz");
        let states = tempfile::tempdir().unwrap();
        let tar = |mode| {
            run(Command::new("tar")
                .args([mode])
                .arg(&archive)
                .arg("-C")
                .arg(states.path())
                .arg("."))
        };
        if !archive.exists() && std::env::var_os("BATON_FREEZE_TAILS").is_some() {
            for tail in [1, 2, 4, 8, 16, 32, log.len() / 2] {
                let state = replay(ClusterState::default(), &log[..log.len() - tail]);
                let path = states.path().join(state.applied().to_string());
                std::fs::write(path, codec::encode(&state)).unwrap();
            }
            tar("-czf").assert_code(0);
        }
        tar("-xzf").assert_code(0);
        let states = contents(states.path());
        assert!(states.len() >= 6, "{commit}");
        for (path, bytes) in states {
            let earlier_state: ClusterState = codec::decode_large(&bytes).unwrap();
            assert!(earlier_state.applied().0 < log.len() as u64, "{commit}: {path}");
            assert!(
                codec::encode(&replay(earlier_state, &log)) == stored_state,
                "{commit}: {path}"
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
        assert!(run_on(&dir, &["node"]).assert_code(4).stderr.contains("baton migrate"));
        let output = run_on(&dir, &["migrate"]).assert_code(0).stdout;
        assert!(output.contains("Not carried over:\n  join tokens"), "{output}");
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
    let inherited = std::fs::read(frozen.data_dir("web1").join("inherited")).unwrap();
    assert_state_intact(&frozen, &codec::decode_large(&inherited).unwrap());
    assert_eq!(text(&frozen.path("token")).parse::<JoinToken>().unwrap_err(), TokenError::FormatV1);
}

/// The file `mesh` is written last, so this is the state after a crash just before the end.
#[test]
fn an_interrupted_migration_can_be_repeated() {
    let frozen = ReleasedData::unpack(FORMAT_1_COMMIT);
    let dir = frozen.data_dir("web1");
    run_on(&dir, &["migrate"]).assert_code(0);
    std::fs::copy(dir.join("format-1/mesh"), dir.join("mesh")).unwrap();
    run_on(&dir, &["migrate"]).assert_code(0);
    assert_state_intact(
        &frozen,
        &codec::decode_large(&std::fs::read(dir.join("inherited")).unwrap()).unwrap(),
    );
}

/// Released versions have no file `voters`, so their founder knows nobody to fetch its state from.
#[test]
fn damaged_or_newer_state_is_reported_and_left_untouched() {
    for commit in COMMITS {
        let (command, damage_code) =
            if commit == FORMAT_1_COMMIT { ("migrate", 1) } else { ("node", 4) };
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
