//! Finds or downloads the published archives of this baton version, for servers on which the
//! running binary cannot run.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use baton_api::http_client;
use baton_files::access::{self, FileAccess};
use baton_files::text_file;
use baton_node::VERSION;
use baton_source::checksum::Checksum;

use super::binary::Architecture;
use super::selection::BYTES_MAX;
use super::{Package, archive};
use crate::terminal::output::eprint_line;

/// Name and maximum size of the checksum file that is published with the archives.
const CHECKSUMS: &str = "SHA256SUMS";
const CHECKSUMS_BYTES_MAX: u64 = 1024 * 1024;

/// The archive for each architecture, looked up when the first server needs it.
#[derive(Default)]
pub struct PublishedArchives {
    x86_64: OnceLock<Result<Package, String>>,
    arm64: OnceLock<Result<Package, String>>,
}

impl PublishedArchives {
    /// Returns the archive that lies next to this binary, or else downloads it from
    /// `BATON_RELEASES`. Does blocking I/O.
    pub fn package(&self, architecture: Architecture) -> &Result<Package, String> {
        let cached_archive = match architecture {
            Architecture::X86_64 => &self.x86_64,
            Architecture::Arm64 => &self.arm64,
        };
        tokio::task::block_in_place(|| {
            cached_archive.get_or_init(|| find(&archive::file_name(VERSION, architecture)))
        })
    }
}

fn find(name: &str) -> Result<Package, String> {
    let local_archive =
        executable_path().map(|it| it.with_file_name(name)).filter(|it| it.exists());
    // The release workflow compiles the default URL into the binary.
    let base_url = std::env::var("BATON_RELEASES").ok().filter(|it| !it.is_empty());
    let package = match (local_archive, base_url.as_deref().or(option_env!("BATON_RELEASES"))) {
        (Some(path), _) => Package::read(&path).map_err(|it| it.message)?,
        (None, Some(base_url)) => download(base_url.trim().trim_end_matches('/'), name)?,
        (None, None) => {
            return Err("no baton for this server lies beside this binary, and BATON_RELEASES names no address to download it from".to_owned());
        }
    };
    match package.version == VERSION {
        true => Ok(package),
        false => Err(format!("{name} contains baton {}", package.version)),
    }
}

/// Returns the path of this binary.
fn executable_path() -> Option<PathBuf> {
    std::env::current_exe().ok()?.canonicalize().ok()
}

fn download(base_url: &str, name: &str) -> Result<Package, String> {
    eprint_line(&format!("downloading {name}"));
    let directory =
        access::temporary_directory(std::env::temp_dir(), "baton-").map_err(|it| it.to_string())?;
    for (name, bytes_max) in [(CHECKSUMS, CHECKSUMS_BYTES_MAX), (name, BYTES_MAX)] {
        let file = FileAccess::Private
            .create_file(directory.path().join(name))
            .map_err(|it| it.to_string())?;
        let url = format!("{base_url}/download/v{VERSION}/{name}");
        tokio::runtime::Handle::current()
            .block_on(http_client::download(&url, file, bytes_max))
            .map_err(|reason| {
                format!("{name} of baton {VERSION} cannot be downloaded: {reason}")
            })?;
    }
    let path = directory.path().join(name);
    match listed_checksum(&path).map_err(|it| it.to_string())? {
        Some(_) => Package::read(&path).map_err(|it| it.message),
        None => Err(format!("the {CHECKSUMS} of the release has no line for {name}")),
    }
}

/// Fails if a `SHA256SUMS` next to the file lists a different checksum for it. An unlisted file
/// passes.
pub fn verify_checksum(path: &Path) -> io::Result<()> {
    match listed_checksum(path)? {
        Some(expected) if expected != Checksum::of_file(path)? => Err(io::Error::other(format!(
            "this file does not have the checksum that {CHECKSUMS} states"
        ))),
        _ => Ok(()),
    }
}

fn listed_checksum(path: &Path) -> io::Result<Option<Checksum>> {
    let list = path.with_file_name(CHECKSUMS);
    if !list.exists() {
        return Ok(None);
    }
    let read_error = |reason: String| io::Error::other(format!("{CHECKSUMS}: {reason}"));
    let text =
        text_file::read(&list, CHECKSUMS_BYTES_MAX).map_err(|it| read_error(it.to_string()))?;
    let is_this_file = |name: &str| {
        Path::new(name.trim().trim_start_matches('*').trim_start_matches("./")).as_os_str()
            == path.file_name().unwrap_or_default()
    };
    let line =
        text.lines().filter_map(|it| it.split_once(' ')).find(|(_, name)| is_this_file(name));
    line.map(|(checksum, _)| checksum.parse().map_err(read_error)).transpose()
}
