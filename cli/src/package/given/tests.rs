use super::*;
use crate::package::program::Glibc;
use crate::package::{Contents, Format};

/// Writes the files of a release with a small program, which claims to be for this processor.
fn release(directory: &Path, processor: Processor) -> Vec<PathBuf> {
    let mut program = Program::read(Path::new("/bin/true")).unwrap();
    let machine =
        if processor == Processor::Arm64 { elf::abi::EM_AARCH64 } else { elf::abi::EM_X86_64 };
    program.bytes[18..20].copy_from_slice(&machine.to_le_bytes());
    program.needs.processor = processor;
    let contents = Contents::new(program, &clap::Command::new(NAME), &[]).unwrap();
    let write = |format: Format| {
        let (name, bytes) = format.make(&contents, Compression::fast()).unwrap();
        std::fs::write(directory.join(&name), bytes).unwrap();
        directory.join(name)
    };
    vec![write(Format::Deb), write(Format::Rpm), write(Format::Tar)]
}

fn system(manager: Manager, processor: Processor) -> System {
    System { processor, glibc: Some(Glibc(9, 0)), manager, installed: None }
}

fn refusal(paths: &[PathBuf], system: &System) -> String {
    let chosen = Offer::of(paths).and_then(|it| it.choose("web2", system).map(drop));
    chosen.unwrap_err().message
}

#[test]
fn each_server_gets_the_package_for_its_system_and_processor() {
    let directory = tempfile::tempdir().unwrap();
    let processors = [Processor::X86_64, Processor::Arm64];
    processors.iter().for_each(|it| _ = release(directory.path(), *it));
    std::fs::write(directory.path().join("SHA256SUMS"), "").unwrap();
    let offer = Offer::of(&[directory.path().to_owned()]).unwrap();
    for processor in processors {
        for (manager, kind) in
            [(Manager::Dpkg, Kind::Deb), (Manager::Rpm, Kind::Rpm), (Manager::None, Kind::Program)]
        {
            let chosen = offer.choose("web2", &system(manager, processor)).unwrap();
            assert_eq!((chosen.kind, chosen.needs.processor), (kind, processor));
            assert_eq!(without_revision(&chosen.version), VERSION);
        }
    }
}

#[test]
fn a_server_that_no_package_fits_is_told_which_file_it_needs() {
    let directory = tempfile::tempdir().unwrap();
    let files = release(directory.path(), Processor::X86_64);
    let said = refusal(&files, &system(Manager::Dpkg, Processor::Arm64));
    assert!(said.starts_with("web2: the server's CPU is aarch64"), "{said}");
    assert!(said.contains(&format!("baton-{VERSION}-linux-aarch64.tar.gz")), "{said}");
    assert!(
        refusal(&files[..1], &system(Manager::Rpm, Processor::X86_64)).contains("takes no .deb")
    );
    let old = System { glibc: Some(Glibc(2, 1)), ..system(Manager::Rpm, Processor::X86_64) };
    assert!(refusal(&files[2..], &old).contains("and the server has 2.1"));
}

#[test]
fn files_that_are_no_whole_package_of_baton_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let archive = std::fs::read(&release(directory.path(), Processor::X86_64)[2]).unwrap();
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
fn a_later_version_on_a_server_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let package = Package::read(&release(directory.path(), Processor::X86_64)[2]).unwrap();
    let with = |version: &str| System {
        installed: Some(version.to_owned()),
        ..system(Manager::Rpm, Processor::X86_64)
    };
    assert_eq!(package.later_on(&with("10.0.0-1")), Some("10.0.0-1"));
    assert_eq!(package.later_on(&with(&format!("{VERSION}-2"))), None);
    assert_eq!(package.later_on(&with("0.1.0-1")), None);
}
