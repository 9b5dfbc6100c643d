//! The parts of a data directory in format 1 that lie outside of its state: the file `mesh`, the
//! headers of releases, and the running shims.

use std::path::{Path, PathBuf};
use std::time::Duration;

use baton_base::codec;
use baton_base::id::{LogIndex, MeshId};
use baton_files::remove::remove_file_if_exists;
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::credential::{Rights, Signer};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{KnownVoters, MeshContacts};
use baton_rollout::format_v1;
use baton_rollout::state::ClusterState;
use baton_spec::service::ProcessSpec;
use data_encoding::HEXLOWER;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

use super::{MeshRestoreError, io_error, unreadable};
use baton_host::keys::mesh_file_v1::MeshFileV1;
use baton_host::keys::{self, KeyFile, MeshFile};
use baton_host::store::{self, Store};
use baton_service::shim::SOCKET_FILE;
use baton_service::shim::message::write_frame;

/// Time for a shim to respond, on top of its service's stop timeout.
const SHIM_RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the file `mesh`, converted, if it is in format 1.
pub(crate) fn read_mesh_file(dir: &Path) -> Result<Option<MeshFile>, MeshRestoreError> {
    let path = dir.join("mesh");
    // The reader of today's format reports a file that cannot be read.
    let text = std::fs::read_to_string(&path).unwrap_or_default();
    let Ok(MeshFileV1 { mesh, name, bootstrap, certificate }) = toml::from_str(&text) else {
        return Ok(None);
    };
    let certificate = HEXLOWER.decode(certificate.as_bytes()).map_err(unreadable(&path))?;
    let certificate = codec::decode(&certificate).map_err(unreadable(&path))?;
    let contacts = MeshContacts { addresses: bootstrap, ..MeshContacts::default() };
    Ok(Some(MeshFile { mesh, name, certificate, contacts, is_admitted: true }))
}

/// Stores the converted file `mesh`. No daemon starts until then, so this is the last step.
pub(crate) fn store_mesh_file(
    dir: &Path,
    mut file: MeshFile,
    state: &ClusterState,
) -> Result<(), MeshRestoreError> {
    let nodes = state.founder().into_iter().chain(state.voters().voters.values().copied());
    file.contacts.voters = KnownVoters { as_of: LogIndex(1), nodes: nodes.collect() };
    Ok(file.store(dir)?)
}

type OldHeader = (PathBuf, Vec<u8>, SignedHeader);

/// Returns the path, the raw bytes and the parsed header of each header file that is still in
/// format 1.
pub(crate) fn read_headers(dir: &Path) -> Result<Vec<OldHeader>, MeshRestoreError> {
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

/// Rewrites the headers. A server with the root key signs them, and the others get the signatures from
/// the new log.
pub(crate) fn convert_headers(
    (dir, old_files): (&Path, &Path),
    headers: Vec<OldHeader>,
    root: Option<&SecretKey>,
    state: &mut ClusterState,
) -> Result<(), MeshRestoreError> {
    if let Some(root) = root {
        state.sign_unsigned_releases(&founder_signer(dir, root)?);
    }
    for (path, old_bytes, unsigned) in headers {
        let signed = state.releases().get(&unsigned.id()).map_or(&unsigned, |it| &it.signed);
        store::write_atomically(&old_files.join(format!("header-{}", unsigned.id())), &old_bytes)?;
        store::write_atomically(&path, &codec::encode(signed))?;
    }
    Ok(())
}

/// Stops the services that old shims run, and returns their groups.
pub(crate) async fn stop_services(
    store: &Store,
    run_dir: &Path,
    state: &ClusterState,
) -> Result<Vec<String>, MeshRestoreError> {
    let mut stopped_groups = Vec::new();
    for group in state.groups().keys().map(ToString::to_string) {
        if stop_old_shim(&run_dir.join(&group), run_settings(store, &group)).await? {
            stopped_groups.push(group);
        }
    }
    Ok(stopped_groups)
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
    remove_file_if_exists(&record).map_err(io_error(&record))?;
    Ok(is_running)
}
