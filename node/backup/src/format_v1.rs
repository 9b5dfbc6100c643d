//! Migrates a data directory from format 1, which commit 7cfe56c wrote.
//!
//! One server, the founder, turns its state into the start of a new log. Every other server keeps
//! its key and its releases, and replicates that log. The file `mesh` is replaced last, so that no
//! daemon starts on a half-migrated directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_base::codec;
use baton_base::disk::{DiskKey, Write};
use baton_base::id::{MeshId, MeshName, NodeId};
use baton_mesh::consensus::LogEntry;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::credential::{Rights, Signer};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::MeshContacts;
use baton_rollout::format_v1::{self, ClusterStateV1};
use baton_spec::service::ProcessSpec;
use data_encoding::HEXLOWER;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

use super::{
    MeshRestoreError, create_private_directory, io_error, set_aside, unreadable,
    write_initial_state,
};
use baton_host::keys::mesh_file_v1::MeshFileV1;
use baton_host::keys::{self, KeyFile, MeshFile};
use baton_host::store::{self, Store};
use baton_node::state_db::{self, STATE_FILE};
use baton_service::shim::SOCKET_FILE;
use baton_service::shim::message::write_frame;

/// Subdirectory of the data directory that keeps the old files.
const OLD_FILES_DIR: &str = "format-1";

/// Time for a shim to respond, on top of its service's stop timeout.
const SHIM_RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

pub struct MigrationSummary {
    pub mesh: MeshName,
    /// Whether this server starts the new log.
    pub is_founder: bool,
    /// Groups whose services were stopped. The daemon starts them again.
    pub stopped_groups: Vec<String>,
    /// Number of commands in the old log after its last saved state. They are not migrated.
    pub lost_commands: usize,
    /// Directory with the old files.
    pub old_files: PathBuf,
}

/// Migrates a data directory, or returns `None` if it is not in format 1. Refuses to lose commands
/// unless `skip_catch_up` is set.
///
/// # Errors
/// A file is damaged, a daemon is running, or the disk fails. Everything is read before anything is
/// changed.
pub async fn migrate(
    dir: &Path,
    run_dir: &Path,
    skip_catch_up: bool,
) -> Result<Option<MigrationSummary>, MeshRestoreError> {
    let (mesh_path, old_files) = (dir.join("mesh"), dir.join(OLD_FILES_DIR));
    let text = std::fs::read_to_string(&mesh_path).map_err(io_error(&mesh_path))?;
    let Ok(MeshFileV1 { mesh, name, bootstrap, certificate }) = toml::from_str(&text) else {
        return MeshFile::read_mesh_id(dir).map(|_| None).map_err(Into::into);
    };
    let certificate = HEXLOWER.decode(certificate.as_bytes()).map_err(unreadable(&mesh_path))?;
    let certificate = codec::decode(&certificate).map_err(unreadable(&mesh_path))?;
    let store = Store::open(dir)?;
    let OldDatabase { state, mut writes, lost_commands } = read_old_database(dir, &old_files)?;
    let root = keys::load(dir, KeyFile::Root)?.filter(|root| MeshId(root.public()) == mesh);
    let node = keys::load(dir, KeyFile::Node)?.map(|key| NodeId(key.public()));
    // Several servers may have the root key, but only one may start the log.
    let voters = state.trusted_voters();
    let is_founder = node == voters.nodes.first().copied();
    if is_founder && root.is_none() {
        let path = KeyFile::Root.path(dir);
        let text = format!(
            "this server begins the new log, and needs the root key: put it at {}",
            path.display()
        );
        return Err(MeshRestoreError::Refused(text));
    }
    let (root, lost_commands) = if is_founder { (root, lost_commands) } else { (None, 0) };
    if lost_commands > 0 && !skip_catch_up {
        return Err(MeshRestoreError::Refused(format!(
            "the old daemon has not saved the effect of the last {lost_commands} commands of its log. Let it run for ten seconds in \
             which nothing happens, stop it, and repeat this. To go on without these commands: --as-is"
        )));
    }
    let headers = read_headers(dir)?;
    let signer = root.as_ref().map(|root| founder_signer(dir, root)).transpose()?;

    create_private_directory(&old_files)?;
    store::write_atomically(&old_files.join("mesh"), text.as_bytes())?;
    set_aside(dir, &[STATE_FILE, "founded"], &old_files)?;
    let cluster = match &signer {
        Some(signer) => state.for_founder(signer),
        None => state.for_member(),
    };
    for (path, old_bytes, unsigned_header) in headers {
        let backup = old_files.join(format!("header-{}", unsigned_header.id()));
        let signed = cluster
            .releases()
            .get(&unsigned_header.id())
            .map_or(&unsigned_header, |registered| &registered.signed);
        store::write_atomically(&backup, &old_bytes)?;
        store::write_atomically(&path, &codec::encode(signed))?;
    }
    let contacts = match signer {
        Some(_) => write_initial_state(dir, &cluster).map(|()| MeshContacts::default())?,
        None => {
            writes.push((DiskKey::ClusterState, Some(codec::encode(&cluster).into())));
            MeshContacts { addresses: bootstrap, voters }
        }
    };
    state_db::replace(&dir.join(STATE_FILE), writes)?;
    // Reopen the store, because it scans for releases only when it is opened.
    drop(store);
    let store = Store::open(dir)?;
    let mut stopped_groups = Vec::new();
    for group in cluster.groups().keys() {
        let process_spec = run_settings(&store, group.as_str());
        if stop_old_shim(&run_dir.join(group.as_str()), process_spec).await? {
            stopped_groups.push(group.to_string());
        }
    }
    MeshFile { mesh, name: name.clone(), certificate, contacts, is_admitted: true }.store(dir)?;
    Ok(Some(MigrationSummary { mesh: name, is_founder, stopped_groups, lost_commands, old_files }))
}

struct OldDatabase {
    state: ClusterStateV1,
    /// Journals and addresses, converted to the current format.
    writes: Vec<Write>,
    lost_commands: usize,
}

fn read_old_database(dir: &Path, old_files: &Path) -> Result<OldDatabase, MeshRestoreError> {
    let moved_path = old_files.join(STATE_FILE);
    let path = if moved_path.exists() { moved_path } else { dir.join(STATE_FILE) };
    if !path.exists() {
        let text = "this server has never been a member of its mesh: remove the file mesh, and join with a new token";
        return Err(MeshRestoreError::Refused(text.to_owned()));
    }
    let records = state_db::read_copy(&path)?;
    let state = records
        .get(&DiskKey::ClusterState)
        .ok_or_else(|| unreadable(&path)("it has no state of the mesh"))?;
    let state = ClusterStateV1::decode(state).map_err(unreadable(&path))?;
    let (mut writes, mut lost_commands) = (Vec::new(), 0);
    for (key, value) in records {
        match key {
            DiskKey::Journal(_) => {
                let journal = format_v1::decode_journal(&value).map_err(unreadable(&path))?;
                writes.push((key, Some(codec::encode(&journal).into())));
            }
            DiskKey::AddressBook => writes.push((key, Some(value))),
            DiskKey::Entry(index) if index > state.applied => {
                let entry: LogEntry = codec::decode(&value).map_err(unreadable(&path))?;
                lost_commands += usize::from(entry.command().is_some());
            }
            _ => {}
        }
    }
    Ok(OldDatabase { state, writes, lost_commands })
}

type OldHeader = (PathBuf, Vec<u8>, SignedHeader);

/// Returns the path, the raw bytes and the parsed header of each header file that is still in
/// format 1.
fn read_headers(dir: &Path) -> Result<Vec<OldHeader>, MeshRestoreError> {
    let mut headers = Vec::new();
    for path in store::header_files(dir)? {
        let bytes = std::fs::read(&path).map_err(io_error(&path))?;
        let is_converted = codec::decode::<SignedHeader>(&bytes).is_ok();
        if !is_converted {
            let unsigned = format_v1::decode_unsigned_header(&bytes).map_err(unreadable(&path))?;
            headers.push((path, bytes, unsigned));
        }
    }
    Ok(headers)
}

/// Gives the founder's release key a credential, so that it can also sign operator commands.
fn founder_signer(dir: &Path, root: &SecretKey) -> Result<Signer, MeshRestoreError> {
    if let Some(signer) = keys::load_signer(dir, MeshId(root.public()))? {
        return Ok(signer);
    }
    let key = keys::load_or_create(dir, KeyFile::PublisherV1)?;
    let name = "founder".parse().map_err(unreadable(dir))?;
    let signer = Signer::issue(root, key, name, Rights::all(), None);
    keys::store_signer(dir, &signer)?;
    Ok(signer)
}

/// Returns the run settings of a group's current release, which say how to stop its service.
fn run_settings(store: &Store, group: &str) -> ProcessSpec {
    let release = store.current(group).ok().flatten();
    let manifest = release.and_then(|release| store.manifest(release).ok());
    let run = manifest.and_then(|manifest| Some(manifest.service()?.run.clone()));
    run.unwrap_or_else(ProcessSpec::for_custom_unit)
}

/// Stops a format 1 shim (the process that supervises a service) and its service, because the new
/// daemon cannot talk to that shim. Returns whether a shim was running.
async fn stop_old_shim(dir: &Path, process_spec: ProcessSpec) -> Result<bool, MeshRestoreError> {
    // Request numbers in the old shim protocol.
    const STOP: u32 = 1;
    const QUIT: u32 = 5;
    let (socket, record) = (dir.join(SOCKET_FILE), dir.join("record"));
    let shim = UnixStream::connect(&socket).await.ok();
    let is_running = shim.is_some();
    if let Some(mut shim) = shim {
        let exchange = async {
            write_frame(&mut shim, &(STOP, process_spec.signal(), process_spec.stop_timeout))
                .await?;
            let length = shim.read_u32().await?;
            tokio::io::copy(&mut (&mut shim).take(length.into()), &mut tokio::io::sink()).await?;
            write_frame(&mut shim, &QUIT).await?;
            tokio::io::copy(&mut shim, &mut tokio::io::sink()).await
        };
        let result =
            tokio::time::timeout(process_spec.stop_timeout + SHIM_RESPONSE_TIMEOUT, exchange).await;
        result.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(io_error(&socket))?;
    }
    match std::fs::remove_file(&record) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(io_error(&record)(error)),
        _ => Ok(is_running),
    }
}
