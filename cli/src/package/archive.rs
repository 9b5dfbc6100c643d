//! The `.tar.gz` for any Linux: one directory with the binary and its documentation.

use std::io::{self, Read as _};
use std::path::Path;

use baton_files::access::FileAccess;
use baton_node::VERSION;
use flate2::Compression;
use flate2::read::GzDecoder;

use super::binary::Architecture;
use super::contents::{DOC_DIR, PackageContents};
use super::selection::BYTES_MAX;
use super::{INSTALLED_PATH, NAME};

pub fn file_name(version: &str, architecture: Architecture) -> String {
    format!("{NAME}-{version}-linux-{architecture}.tar.gz")
}

pub fn build(
    contents: &PackageContents,
    compression: Compression,
) -> io::Result<(String, Vec<u8>)> {
    let name = file_name(VERSION, contents.binary.requirements.architecture);
    let directory = name.trim_end_matches(".tar.gz");
    let mut files = contents.files();
    files.retain(|file| file.path == INSTALLED_PATH || file.path.starts_with(DOC_DIR));
    for file in &mut files {
        file.path =
            format!("{directory}/{}", file.path.rsplit('/').next().unwrap_or_default()).into();
    }
    Ok((name, contents.tar(&files, compression)?))
}

/// Extracts the binary from an archive to the file `destination`, and returns its version.
pub fn extract(archive: &Path, destination: &Path) -> io::Result<String> {
    let mut archive =
        tar::Archive::new(GzDecoder::new(std::fs::File::open(archive)?).take(BYTES_MAX));
    let mut found_version = None;
    for entry in archive.entries()? {
        let mut entry = entry?;
        if let Some(version) = version_in(&entry.path()?.to_string_lossy()) {
            io::copy(&mut entry, &mut FileAccess::Private.create_file(destination)?)?;
            found_version = Some(version);
        }
    }
    // Read to the end, because the gzip checksum is the last field.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    found_version.ok_or_else(|| {
        io::Error::other("this archive has no file baton-VERSION-linux-PROCESSOR/baton")
    })
}

fn version_in(path: &str) -> Option<String> {
    let directory = path.trim_start_matches("./").strip_prefix("baton-")?.strip_suffix("/baton")?;
    Some(directory.rsplit_once("-linux-")?.0.to_owned())
}
