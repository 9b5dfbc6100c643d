//! Brings the data directory of a stopped server to today's format. [`Migration`] has the rules.
//!
//! Everything is read before anything is changed. One rename replaces the state, so a crash leaves
//! the old data or the new.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use baton_base::codec;
use baton_base::disk::DiskKey;
use baton_base::id::{LogIndex, MeshId, NodeId};
use baton_host::keys::{self, KeyFile, MeshFile};
use baton_host::store::{self, Store};
use baton_node::state_db::{self, STATE_FILE};
use baton_protocol::node::Migration;
use baton_rollout::state::ClusterState;

use super::{MeshRestoreError, create_private_directory, format_v1, io_error, unreadable};

pub struct MigrationSummary {
    pub format: u8,
    /// Name of the server that begins the new log; `None` if any server with the root key does.
    pub founder: Option<String>,
    /// Groups whose services were stopped. The daemon starts them again.
    pub stopped_groups: Vec<String>,
    /// What the entries of the log's tail have done, if they were audited or rejected.
    pub outcomes: Vec<(LogIndex, String)>,
    /// Number of entries in the tail.
    pub tail_length: usize,
    /// Directory with the old files.
    pub old_files: PathBuf,
}

/// Migrates a data directory, or returns `None` if it needs no migration.
///
/// # Errors
/// A file is damaged, a daemon is running, or the disk fails.
pub async fn migrate(
    dir: &Path,
    run_dir: &Path,
    skips_tail: bool,
) -> Result<Option<MigrationSummary>, MeshRestoreError> {
    let (old_mesh_file, path) = (format_v1::read_mesh_file(dir)?, dir.join(STATE_FILE));
    let is_format_1 = old_mesh_file.is_some();
    let mesh = match &old_mesh_file {
        Some(file) => Some(file.mesh),
        None => MeshFile::read_mesh_id(dir)?,
    };
    if mesh.is_none() {
        return Err(MeshRestoreError::Refused(format!("{} is in no mesh", dir.display())));
    }
    let store = Store::open(dir)?;
    let no_state = |cause: &dyn Display| {
        unreadable(&path)(format!(
            "{cause}. Migrate the other servers. If this one is the founder, then run on another: baton recover --off NAME. \
             Otherwise its daemon fetches the state from them. With data of 0.1, it must join again"
        ))
    };
    let disk = state_db::read_copy(&path).map_err(|error| no_state(&error))?;
    let stored = disk.get(&DiskKey::ClusterState);
    let stored = stored.ok_or_else(|| no_state(&"it is empty"))?;
    let Some(mut migration) =
        Migration::new(&disk, is_format_1, skips_tail).map_err(unreadable(&path))?
    else {
        let Some(file) = old_mesh_file else { return Ok(None) };
        // An earlier attempt has ended just before its last step.
        let state = codec::decode_large(stored).map_err(unreadable(&path))?;
        format_v1::store_mesh_file(dir, file, &state)?;
        return Ok(Some(summary(dir, 1, &state)));
    };
    let node = keys::load(dir, KeyFile::Node)?.map(|key| NodeId(key.public()));
    let root = keys::load(dir, KeyFile::Root)?.filter(|root| Some(MeshId(root.public())) == mesh);
    let is_founder = migration.state.founder().is_some_and(|founder| Some(founder) == node);
    if is_founder && root.is_none() {
        return Err(MeshRestoreError::Refused(format!(
            "this server begins the new log, and needs the root key of its mesh: put it at {}",
            KeyFile::Root.path(dir).display()
        )));
    }
    let mut summary = summary(dir, migration.format, &migration.state);
    (summary.outcomes, summary.tail_length) = (outcomes(&migration), migration.tail.len());
    let headers = if is_format_1 { format_v1::read_headers(dir)? } else { Vec::new() };

    create_private_directory(&summary.old_files)?;
    for name in ["mesh", STATE_FILE] {
        let bytes = std::fs::read(dir.join(name)).map_err(io_error(&dir.join(name)))?;
        store::write_atomically(&summary.old_files.join(name), &bytes)?;
    }
    // The lock stays with the store. A store finds its releases only when it is opened.
    let mut store = store;
    if is_format_1 {
        let state = &mut migration.state;
        format_v1::convert_headers((dir, &summary.old_files), headers, root.as_ref(), state)?;
        drop(store);
        store = Store::open(dir)?;
        summary.stopped_groups = format_v1::stop_services(&store, run_dir, state).await?;
    }
    state_db::replace(&path, migration.writes())?;
    std::fs::File::open(store.root()).and_then(|it| it.sync_all()).map_err(io_error(dir))?;
    if let Some(file) = old_mesh_file {
        format_v1::store_mesh_file(dir, file, &migration.state)?;
    }
    Ok(Some(summary))
}

fn summary(dir: &Path, format: u8, state: &ClusterState) -> MigrationSummary {
    MigrationSummary {
        format,
        founder: state.founder().map(|node| state.node_name(node)),
        stopped_groups: Vec::new(),
        outcomes: Vec::new(),
        tail_length: 0,
        old_files: dir.join(format!("format-{format}")),
    }
}

fn outcomes(migration: &Migration) -> Vec<(LogIndex, String)> {
    let describe = |applied: &baton_rollout::log::apply::AppliedEntry| {
        let audited = migration.state.audit().tail().find(|it| it.index == applied.index);
        let rejection = applied.outcome.as_ref().err().map(|it| format!("refused: {it}"));
        let parts =
            Vec::from_iter(audited.map(|it| it.description.clone()).into_iter().chain(rejection));
        (!parts.is_empty()).then(|| (applied.index, parts.join("; ")))
    };
    migration.tail.iter().filter_map(describe).collect()
}
