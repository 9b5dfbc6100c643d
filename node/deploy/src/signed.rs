//! Releases that are made and signed on a machine outside the mesh.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use baton_base::id::{ReleaseId, Sequence, ServiceName, Version};
use baton_base::time::UnixTime;
use baton_mesh::swarm::Bitmap;
use baton_mesh::trust::credential::Signer;
use baton_release::header::Header;
use baton_release::origin::Origin;
use baton_release::trust::release::{self, ReleaseError};
use tempfile::TempDir;

use baton_api::exit::CommandError;
use baton_api::wall_clock::unix_time;
use baton_files::access;
use baton_files::runnable::check_runnable;
use baton_host::store::{PackRequest, PackedRelease, Store};

/// Environment variable with the text of the key.
const KEY_VARIABLE: &str = "BATON_KEY";

/// Reads the key from the file, or from the environment.
pub fn signer(file: Option<&Path>) -> Result<Signer, CommandError> {
    let text = match file {
        Some(path) => std::fs::File::open(path).and_then(baton_files::file::read_secret)
            .map_err(|error| CommandError::refused(format!("{}: {error}", path.display())))?,
        // GitHub Actions gives a step an empty text for a secret that it does not know.
        None => std::env::var(KEY_VARIABLE).ok().filter(|text| !text.trim().is_empty()).ok_or_else(|| {
            CommandError::refused(format!(
                "the variable {KEY_VARIABLE} is not set, or empty: pass the secret of the CI system to this step. To make a key, run \
                 baton key new on the server that founded the mesh"
            ))
        })?,
    };
    text.parse().map_err(CommandError::refused)
}

/// Directory that is to become a release.
pub struct NewRelease {
    pub directory: PathBuf,
    /// Service that the release is for, instead of the one in `baton.toml`.
    pub service: Option<ServiceName>,
    pub version: Version,
    /// Commit from which the directory comes, if known.
    pub origin: Option<Origin>,
}

/// Release that was made and signed on a machine outside the mesh, in a temporary store.
pub struct SignedRelease {
    store: Store,
    packed: PackedRelease,
    temp_dir: TempDir,
}

impl SignedRelease {
    /// Makes a release of a directory, and signs it. The temporary store is created in `parent`.
    pub fn make(
        signer: &Signer,
        new_release: NewRelease,
        parent: &Path,
    ) -> Result<Self, CommandError> {
        let now = unix_time().as_secs();
        let credential = signer.credential();
        if credential.is_expired_at(UnixTime(now)) {
            return Err(CommandError::refused(ReleaseError::Expired(credential.name.clone())));
        }
        let file_service =
            check_runnable(&new_release.directory, true).map_err(CommandError::refused)?;
        if let Some(service) = new_release.service.as_ref().or(file_service.as_ref()) {
            release::check_publisher(credential, service).map_err(CommandError::refused)?;
        }
        let request = PackRequest {
            source: new_release.directory,
            service: new_release.service,
            version: new_release.version,
            // Each release needs a higher sequence number than earlier ones, which this machine
            // does not know.
            sequence: Sequence(now),
            expires: None,
            origin: new_release.origin,
            build: None,
            excluded_paths: Vec::new(),
            known_releases: Vec::new(),
        };
        let scratch = access::temporary_directory(parent, ".baton-sign-");
        let scratch = scratch
            .map_err(|error| CommandError::refused(format!("{}: {error}", parent.display())))?;
        let store = Store::open(scratch.path()).map_err(CommandError::error)?;
        let packed = store.pack(&request, &|_| {}).map_err(CommandError::refused)?;
        let signatures = signer.sign_frame(packed.signed.bytes.clone()).signatures;
        let release = Self { store, packed, temp_dir: scratch };
        release.store.set_signatures(release.id(), signatures).map_err(CommandError::error)?;
        Ok(release)
    }

    pub fn id(&self) -> ReleaseId {
        self.packed.id
    }

    pub fn header(&self) -> &Header {
        &self.packed.header
    }

    /// Returns the number of distinct chunks.
    pub fn chunk_count(&self) -> u32 {
        u32::try_from(self.packed.manifest.unique_chunks().len()).unwrap_or(u32::MAX)
    }

    /// Writes the release to a file atomically, with the given `chunks`, or with all chunks for
    /// `None`.
    pub fn write(&self, chunks: Option<&Bitmap>, file: &Path) -> Result<(), CommandError> {
        let temporary_path = self.temp_dir.path().join("new.release");
        let write_result = match chunks {
            Some(chunks) => self.store.export_chunks(self.id(), chunks, &temporary_path),
            None => self.store.export(self.id(), &temporary_path),
        };
        write_result.map_err(CommandError::refused)?;
        std::fs::rename(temporary_path, file)
            .map_err(|error| CommandError::refused(format!("{}: {error}", file.display())))
    }

    /// Returns a path for a temporary file, which is removed together with the release.
    pub fn temporary_file(&self) -> PathBuf {
        self.temp_dir.path().join("upload.release")
    }
}

impl Drop for SignedRelease {
    fn drop(&mut self) {
        // Only the store can empty its read-only directories. It deletes a new release only after
        // one call of `retain` has named it, hence the two calls.
        for keep in [BTreeSet::from([self.packed.id]), BTreeSet::new()] {
            let _ = self.store.retain(&keep);
        }
    }
}
