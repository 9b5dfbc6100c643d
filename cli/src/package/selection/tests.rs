//! Tests of reading packages and selecting one for a server.

use super::*;
use crate::package::binary::GlibcVersion;
use crate::package::{PackageContents, PackageFormat};

/// Writes a package in each format. They hold a small binary whose header claims this architecture.
fn write_packages(directory: &Path, processor: Architecture) -> Vec<PathBuf> {
    let mut program = BatonBinary::read(Path::new("/bin/true")).unwrap();
    let machine =
        if processor == Architecture::Arm64 { elf::abi::EM_AARCH64 } else { elf::abi::EM_X86_64 };
    program.bytes[18..20].copy_from_slice(&machine.to_le_bytes());
    program.requirements.architecture = processor;
    let contents = PackageContents::new(program, &clap::Command::new(NAME), &[]).unwrap();
    let write = |format: PackageFormat| {
        let (name, bytes) = format.build(&contents, Compression::fast()).unwrap();
        std::fs::write(directory.join(&name), bytes).unwrap();
        directory.join(name)
    };
    vec![write(PackageFormat::Deb), write(PackageFormat::Rpm), write(PackageFormat::Tar)]
}

fn system(manager: PackageManager, processor: Architecture) -> ServerPlatform {
    ServerPlatform {
        architecture: processor,
        glibc: Some(GlibcVersion(9, 0)),
        manager,
        installed_version: None,
    }
}

fn rejection_message(paths: &[PathBuf], system: &ServerPlatform) -> String {
    let chosen = PackageSet::load(paths).and_then(|it| it.choose("web2", system).map(drop));
    chosen.unwrap_err().message
}

#[test]
fn each_server_gets_the_package_for_its_platform() {
    let directory = tempfile::tempdir().unwrap();
    let processors = [Architecture::X86_64, Architecture::Arm64];
    processors.iter().for_each(|processor| _ = write_packages(directory.path(), *processor));
    std::fs::write(directory.path().join("SHA256SUMS"), "").unwrap();
    let offer = PackageSet::load(&[directory.path().to_owned()]).unwrap();
    for processor in processors {
        for (manager, kind) in [
            (PackageManager::Dpkg, PackageKind::Deb),
            (PackageManager::Rpm, PackageKind::Rpm),
            (PackageManager::None, PackageKind::Binary),
        ] {
            let chosen = offer.choose("web2", &system(manager, processor)).unwrap();
            assert_eq!((chosen.kind, chosen.requirements.architecture), (kind, processor));
            assert_eq!(without_revision(&chosen.version), VERSION);
        }
    }
}

#[test]
fn error_names_the_file_that_an_unsupported_server_needs() {
    let directory = tempfile::tempdir().unwrap();
    let files = write_packages(directory.path(), Architecture::X86_64);
    let message = rejection_message(&files, &system(PackageManager::Dpkg, Architecture::Arm64));
    assert!(message.starts_with("web2: the server's CPU is aarch64"), "{message}");
    assert!(message.contains(&format!("baton-{VERSION}-linux-aarch64.tar.gz")), "{message}");
    assert!(
        rejection_message(&files[..1], &system(PackageManager::Rpm, Architecture::X86_64))
            .contains("takes no .deb")
    );
    let old = ServerPlatform {
        glibc: Some(GlibcVersion(2, 1)),
        ..system(PackageManager::Rpm, Architecture::X86_64)
    };
    assert!(rejection_message(&files[2..], &old).contains("and the server has 2.1"));
}

#[test]
fn truncated_and_foreign_files_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let archive =
        std::fs::read(&write_packages(directory.path(), Architecture::X86_64)[2]).unwrap();
    let file = directory.path().join("download");
    for bytes in [
        &b""[..],
        b"<html>Not found",
        &archive[..archive.len() - 4],
        b"\x7fELF",
        b"\xed\xab\xee\xdb",
    ] {
        std::fs::write(&file, bytes).unwrap();
        assert!(
            Package::read(&file).is_err_and(|it| it.message.contains("download: ")),
            "{bytes:?}"
        );
    }
    assert!(
        Package::read(Path::new("/bin/true")).is_err_and(|it| it.message.ends_with("is not baton"))
    );
}

#[test]
fn newer_installed_version_is_detected() {
    let directory = tempfile::tempdir().unwrap();
    let package =
        Package::read(&write_packages(directory.path(), Architecture::X86_64)[2]).unwrap();
    let with = |version: &str| ServerPlatform {
        installed_version: Some(version.to_owned()),
        ..system(PackageManager::Rpm, Architecture::X86_64)
    };
    assert_eq!(package.newer_version_on(&with("10.0.0-1")), Some("10.0.0-1"));
    assert_eq!(package.newer_version_on(&with(&format!("{VERSION}-2"))), None);
    assert_eq!(package.newer_version_on(&with("0.1.0-1")), None);
}
