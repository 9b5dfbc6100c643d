//! Builds and reads the RPM package.

use std::io;
use std::path::Path;

use ::rpm::{
    BuildConfig, CompressionWithLevel, Dependency, Error, FileOptions, PackageBuilder,
    PackageMetadata, Scriptlet,
};
use baton_node::VERSION;
use flate2::Compression;

use super::contents::{DOC_DIR, PackageContents};
use super::{DESCRIPTION, NAME, SUMMARY};

pub const POST_INSTALL_SCRIPT: &str = include_str!("../../../packaging/rpm/post");

pub fn build(
    contents: &PackageContents,
    compression: Compression,
) -> io::Result<(String, Vec<u8>)> {
    let revision = contents.revision;
    let name =
        format!("{NAME}-{VERSION}-{revision}.{}.rpm", contents.binary.requirements.architecture);
    Ok((name, build_bytes(contents, compression).map_err(io::Error::other)?))
}

fn build_bytes(contents: &PackageContents, compression: Compression) -> Result<Vec<u8>, Error> {
    let requirements = contents.binary.requirements;
    let script = |text| Scriptlet::new(text).prog(vec!["/bin/sh"]);
    // Red Hat 8 cannot read a newer format.
    let config = BuildConfig::v4()
        .compression(CompressionWithLevel::Gzip(compression.level()))
        .source_date(u32::try_from(contents.binary.modified).unwrap_or(u32::MAX));
    let architecture = requirements.architecture.to_string();
    let mut builder =
        PackageBuilder::new(NAME, VERSION, env!("CARGO_PKG_LICENSE"), &architecture, SUMMARY);
    builder
        .using_config(config)
        .release(contents.revision.to_string())
        .description(DESCRIPTION)
        .requires(Dependency::any("systemd"))
        .recommends(Dependency::any("git-core"))
        .recommends(Dependency::any("ca-certificates"))
        .recommends(Dependency::any("nftables"))
        .post_install_script(script(POST_INSTALL_SCRIPT))
        .pre_uninstall_script(script(include_str!("../../../packaging/rpm/preun")))
        .post_uninstall_script(script(include_str!("../../../packaging/rpm/postun")));
    if let Some(glibc) = requirements.glibc {
        builder.requires(Dependency::greater_eq("glibc", glibc.to_string()));
    }
    for directory in PackageContents::owned_directories() {
        builder.with_dir_entry(FileOptions::dir(directory).permissions(0o755))?;
    }
    for file in contents.files() {
        let options = FileOptions::new(file.path.as_ref()).permissions(file.mode as u16);
        let options = match file.path.strip_prefix(DOC_DIR) {
            Some("/LICENSE") => options.license(),
            Some(_) => options.doc(),
            None => options,
        };
        builder.with_file_contents(file.bytes, options)?;
    }
    let mut bytes = Vec::new();
    builder.build()?.write(&mut bytes)?;
    Ok(bytes)
}

/// Returns the name, the version and the architecture of a package.
pub fn describe(path: &Path) -> Result<[String; 3], Error> {
    let metadata = PackageMetadata::open(path)?;
    let version = format!("{}-{}", metadata.get_version()?, metadata.get_release()?);
    Ok([metadata.get_name()?.to_owned(), version, metadata.get_arch()?.to_owned()])
}
