//! Builds the Debian package.

use std::io;

use baton_node::VERSION;
use flate2::Compression;

use super::contents::{DOC_DIR, PackageContents, PackageFile};
use super::{DESCRIPTION, NAME, SUMMARY};

const SCRIPTS: [(&str, &str); 3] = [
    ("./postinst", include_str!("../../../packaging/debian/postinst")),
    ("./prerm", include_str!("../../../packaging/debian/prerm")),
    ("./postrm", include_str!("../../../packaging/debian/postrm")),
];

pub fn build(
    contents: &PackageContents,
    compression: Compression,
) -> io::Result<(String, Vec<u8>)> {
    let revision = contents.revision;
    let mut files = contents.files();
    for file in &mut files {
        let is_license = file.path.strip_prefix(DOC_DIR) == Some("/LICENSE");
        let path = if is_license { &format!("{DOC_DIR}/copyright") } else { file.path.as_ref() };
        file.path = format!(".{path}").into();
    }
    let requirements = contents.binary.requirements;
    let architecture = requirements.architecture.debian_name();
    let control = format!(
        "Package: {NAME}\nVersion: {VERSION}-{revision}\nArchitecture: {architecture}\nSection: admin\nPriority: optional\n\
         Maintainer: The baton project\nInstalled-Size: {}\nDepends: default-dbus-system-bus | dbus-system-bus | dbus{}\n\
         Recommends: git, ca-certificates, nftables\nDescription: {SUMMARY}\n {}\n",
        files.iter().map(|it| it.bytes.len().div_ceil(1024)).sum::<usize>(),
        requirements.glibc.map(|it| format!(", libc6 (>= {it})")).unwrap_or_default(),
        DESCRIPTION.replace('\n', "\n "),
    );
    let scripts = SCRIPTS.map(|(path, text)| (path, 0o755, text));
    let members = [("./control", 0o644, control.as_str())].into_iter().chain(scripts);
    let members = Vec::from_iter(members.map(|(path, mode, text)| PackageFile {
        path: path.into(),
        mode,
        bytes: text.as_bytes().into(),
    }));

    let mut package = ar::Builder::new(Vec::new());
    for (name, bytes) in [
        ("debian-binary", b"2.0\n".to_vec()),
        ("control.tar.gz", contents.tar(&members, compression)?),
        ("data.tar.gz", contents.tar(&files, compression)?),
    ] {
        let mut header = ar::Header::new(name.into(), bytes.len() as u64);
        header.set_mode(0o100_644);
        header.set_mtime(contents.binary.modified);
        package.append(&header, bytes.as_slice())?;
    }
    Ok((format!("{NAME}_{VERSION}-{revision}_{architecture}.deb"), package.into_inner()?))
}
