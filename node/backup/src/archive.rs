//! Reads and writes the backup archive of a mesh: a tar file with `index.json`, `state` and
//! `releases/ID.release`. See `FORMATS.md`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Read as _, Write as _};
use std::path::{Path, PathBuf};

use baton_base::codec;
use baton_base::id::{MeshId, MeshName, ReleaseId};
use baton_rollout::state::ClusterState;
use data_encoding::BASE64;
use serde::Deserialize;

use super::{MeshRestoreError, io_error, unreadable};
use baton_api::export::{ARCHIVE_VERSION, Export};
use baton_files::access::FileAccess;
use baton_host::store;

const INDEX_ENTRY: &str = "index.json";
const STATE_ENTRY: &str = "state";

/// Maximum size of the index and of the state, in bytes.
const PART_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// The fields of the index that an import checks.
#[derive(Deserialize)]
struct IndexChecks {
    archive_version: u32,
    #[serde(default)]
    state_blake3: String,
}

pub struct ArchiveWriter {
    path: PathBuf,
    tar: tar::Builder<BufWriter<File>>,
    exported_at: u64,
}

impl ArchiveWriter {
    /// Starts an archive in `file` by writing the index and the state. `path` is only for error
    /// messages.
    pub fn create(file: File, path: &Path, export: &Export) -> Result<Self, MeshRestoreError> {
        let (tar, exported_at) =
            (tar::Builder::new(BufWriter::new(file)), export.index.exported_at);
        let mut writer = Self { path: path.to_owned(), tar, exported_at };
        let index = serde_json::to_vec_pretty(&export.index).map_err(unreadable(path))?;
        let state = BASE64.decode(export.state.as_bytes()).map_err(unreadable(path))?;
        for (name, bytes) in [(INDEX_ENTRY, index), (STATE_ENTRY, state)] {
            let mut header = writer.header();
            header.set_size(bytes.len() as u64);
            writer.tar.append_data(&mut header, name, bytes.as_slice()).map_err(io_error(path))?;
        }
        Ok(writer)
    }

    /// Adds a release from its staged `tree`. Every chunk is verified, so a damaged release is an
    /// error.
    pub fn add_release(&mut self, release: ReleaseId, tree: &Path) -> Result<(), MeshRestoreError> {
        let (mut header, name) = (self.header(), format!("releases/{release}.release"));
        let mut entry = self.tar.append_writer(&mut header, name).map_err(io_error(&self.path))?;
        store::write_release(release, tree, &mut entry, &self.path)?;
        entry.finish().map_err(io_error(&self.path))
    }

    /// Completes the archive and syncs it to disk.
    pub fn finish(self) -> Result<(), MeshRestoreError> {
        let sync_result = self
            .tar
            .into_inner()
            .and_then(|mut file| file.flush().and_then(|()| file.get_ref().sync_all()));
        sync_result.map_err(io_error(&self.path))
    }

    fn header(&self) -> tar::Header {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.exported_at);
        header
    }
}

/// Archive that was read and unpacked.
pub struct MeshArchive {
    /// Mesh that was exported.
    pub mesh: MeshId,
    pub name: MeshName,
    /// Replicated state of that mesh.
    pub cluster: ClusterState,
    /// Path of each unpacked release file.
    pub releases: BTreeMap<ReleaseId, PathBuf>,
}

impl MeshArchive {
    /// Reads an archive, and unpacks its releases into the empty directory `scratch`. Entry names
    /// are untrusted, and are never used as paths.
    ///
    /// # Errors
    /// The file is not an archive, is damaged, or needs a newer baton.
    pub fn open(path: &Path, scratch: &Path) -> Result<Self, MeshRestoreError> {
        let damage_error = |reason: &str| unreadable(path)(reason);
        let mut tar =
            tar::Archive::new(io::BufReader::new(File::open(path).map_err(io_error(path))?));
        let (mut index, mut state, mut releases) = (Vec::new(), Vec::new(), BTreeMap::new());
        for entry in tar.entries().map_err(unreadable(path))? {
            let mut entry = entry
                .map_err(|_| damage_error("it is no archive of baton export, or is cut short"))?;
            let name =
                String::from_utf8_lossy(&entry.path_bytes()).trim_start_matches("./").to_owned();
            let id = name.strip_prefix("releases/").and_then(|file_name| {
                file_name.strip_suffix(".release")?.parse::<ReleaseId>().ok()
            });
            // A sparse entry can fill a disk from a few bytes.
            if entry.header().entry_type().is_gnu_sparse() {
                return Err(damage_error("it is no archive of baton export"));
            }
            let size = entry.size();
            let copy_result = match (name.as_str(), id) {
                (INDEX_ENTRY, _) if index.is_empty() => {
                    entry.take(PART_BYTES_MAX).read_to_end(&mut index).map(|it| it as u64)
                }
                (STATE_ENTRY, _) if state.is_empty() => {
                    entry.take(PART_BYTES_MAX).read_to_end(&mut state).map(|it| it as u64)
                }
                (_, Some(id)) => {
                    let file =
                        releases.entry(id).or_insert_with(|| scratch.join(format!("{id}.release")));
                    FileAccess::Private
                        .create_file(file)
                        .and_then(|mut file| io::copy(&mut entry, &mut file))
                }
                _ => continue,
            };
            if copy_result.map_err(io_error(path))? != size {
                return Err(damage_error("it is cut short"));
            }
        }
        let checks: IndexChecks = serde_json::from_slice(&index)
            .map_err(|_| damage_error("it is no archive of baton export"))?;
        if checks.archive_version > ARCHIVE_VERSION {
            return Err(damage_error("a newer baton has written it"));
        }
        if blake3::hash(&state).to_string() != checks.state_blake3 {
            return Err(damage_error("its state is damaged"));
        }
        let cluster: ClusterState = codec::decode_large(&state).map_err(unreadable(path))?;
        let (mesh, name) = cluster
            .mesh()
            .map(|(id, name)| (id, name.clone()))
            .ok_or_else(|| damage_error("it has no mesh"))?;
        releases.retain(|id, _| cluster.releases().contains_key(id));
        Ok(Self { mesh, name, cluster, releases })
    }
}
