//! Releases that are made and signed on a machine outside the mesh.

use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use baton_base::id::{ReleaseId, Sequence, ServiceName, Version};
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::Signer;
use baton_release::header::Header;
use baton_release::header::SourceKind;
use baton_release::origin::Origin;
use baton_release::trust::release::{self, ReleaseError};
use baton_upload::Upload;

use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::wall_clock::unix_time;
use baton_files::access;
use baton_files::runnable::check_runnable;
use baton_host::store::{PackRequest, ReleaseDescription};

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
                 {} on the server that founded the mesh",
                suggest(Fix::new_key("NAME"))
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
    pub source_kind: SourceKind,
    /// Sequence number that the release must exceed, if one is known.
    pub follows: Option<u64>,
}

/// Release that was made and signed on a machine outside the mesh. Its files stay in their directory.
pub struct SignedRelease {
    pub id: ReleaseId,
    pub header: Header,
    pub upload: Arc<Upload>,
}

impl SignedRelease {
    /// Makes a release of a directory, and signs it.
    pub fn make(signer: &Signer, new_release: NewRelease) -> Result<Self, CommandError> {
        let now = unix_time().as_secs();
        let credential = signer.credential();
        if credential.is_expired_at(UnixTime(now)) {
            return Err(CommandError::refused(ReleaseError::Expired(credential.name.clone())));
        }
        let file_service = match new_release.source_kind {
            SourceKind::Plain => None,
            SourceKind::Project => {
                check_runnable(&new_release.directory, true).map_err(CommandError::refused)?
            }
        };
        if let Some(service) = new_release.service.as_ref().or(file_service.as_ref()) {
            release::check_publisher(credential, service).map_err(CommandError::refused)?;
        }
        let request = PackRequest {
            source: new_release.directory,
            service: new_release.service,
            version: new_release.version,
            // This machine does not know all earlier releases, so the time stands in for their count. It is not
            // enough for a second deployment in the same second.
            sequence: Sequence(
                new_release.follows.map_or(now, |last| now.max(last.saturating_add(1))),
            ),
            expires: None,
            origin: new_release.origin,
            build: None,
            excluded_paths: Vec::new(),
            source_kind: new_release.source_kind,
            known_releases: Vec::new(),
        };
        let release = ReleaseDescription::scan(&request).map_err(CommandError::refused)?;
        let signed = signer.sign_frame(release.header_frame());
        let upload = Arc::new(Upload::from_release(&signed, &release, &request.source));
        Ok(Self { id: signed.id(), header: release.header, upload })
    }

    /// Writes the release to a file atomically.
    pub fn write(&self, path: &Path) -> Result<(), CommandError> {
        let write_error =
            |error: io::Error| CommandError::refused(format!("{}: {error}", path.display()));
        let directory = path.parent().filter(|parent| *parent != Path::new(""));
        let file = access::temporary_file(directory.unwrap_or(Path::new(".")), ".baton-sign-");
        let mut file = BufWriter::new(file.map_err(write_error)?);
        self.upload.write_release_file(|bytes| file.write_all(&bytes))?;
        let file = file.into_inner().map_err(|error| write_error(error.into()))?;
        file.persist(path).map(drop).map_err(|error| write_error(error.into()))
    }
}
