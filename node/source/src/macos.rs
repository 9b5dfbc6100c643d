//! Warns about files that work on macOS but not on a Linux server: Mach-O binaries, and names in
//! decomposed Unicode.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use icu_normalizer::ComposingNormalizerBorrowed;

use crate::contents::{DirectoryScan, summarize_paths};

/// Libraries are checked even if they are not executable.
const LIBRARY_EXTENSIONS: [&str; 4] = ["node", "so", "dylib", "bundle"];

/// Directory in which an npm package ships its library for every platform, so macOS binaries are
/// expected there.
const PREBUILDS_DIR: &str = "prebuilds";

/// Returns the warnings about a directory that is to be uploaded.
pub fn warnings(directory: &Path, scan: &DirectoryScan) -> Vec<String> {
    let is_library = |path: &&PathBuf| {
        path.extension().is_some_and(|it| LIBRARY_EXTENSIONS.iter().any(|known| it == *known))
    };
    let others = scan.executables.iter().filter(|path| !is_library(path));
    let candidates = scan.files.iter().filter(is_library).chain(others);
    let is_foreign = |path: &&PathBuf| {
        path.iter().all(|it| it != PREBUILDS_DIR) && is_mach_o(&directory.join(path))
    };
    let binaries = Vec::from_iter(candidates.filter(is_foreign).cloned());
    let binaries_warning = (!binaries.is_empty()).then(|| {
        format!(
            "these programs are for macOS, and do not run on the servers: {}. Let git ignore them, and let a [build] in baton.toml make \
             them on a server: baton new",
            summarize_paths(&binaries)
        )
    });
    let is_decomposed = |path: &&PathBuf| {
        let name = path.to_string_lossy();
        !name.is_ascii() && !ComposingNormalizerBorrowed::new_nfc().is_normalized(&name)
    };
    let files = Vec::from_iter(scan.files.iter().filter(is_decomposed).cloned());
    let names_warning = (!files.is_empty()).then(|| {
        format!(
            "these names are in decomposed Unicode, as macOS writes them: {}. A server does not find them under the name that a person \
             types. To rename them: convmv -r -f utf8 -t utf8 --nfc --notest .",
            summarize_paths(&files)
        )
    });
    binaries_warning.into_iter().chain(names_warning).collect()
}

/// Recognizes a binary for one architecture (`mach-o/loader.h`) or for several (`mach-o/fat.h`).
fn is_mach_o(path: &Path) -> bool {
    let mut first_bytes = [0; 8];
    // A Java class file has the same magic number as a fat binary. In place of the number of
    // architectures, it has a version of 45 or more.
    File::open(path).and_then(|mut it| it.read_exact(&mut first_bytes)).is_ok()
        && matches!(
            first_bytes,
            [0xce | 0xcf, 0xfa, 0xed, 0xfe, ..] | [0xca, 0xfe, 0xba, 0xbe | 0xbf, 0, 0, 0, 1..45]
        )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn macos_binaries_and_decomposed_names_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let write =
            |path: &str, bytes: &[u8]| fs::write(directory.path().join(path), bytes).unwrap();
        let warnings = || warnings(directory.path(), &DirectoryScan::new(directory.path()));
        fs::create_dir(directory.path().join("prebuilds")).unwrap();
        write("prebuilds/darwin.node", b"\xcf\xfa\xed\xfe\x0c\0\0\x01");
        write("java.bundle", b"\xca\xfe\xba\xbe\0\0\0\x3d");
        write("größe.so", b"\x7fELF\x02\x01\x01\0");
        assert_eq!(warnings(), [""; 0]);
        write("sharp.node", b"\xcf\xfa\xed\xfe\x0c\0\0\x01");
        write("universal.so", b"\xca\xfe\xba\xbe\0\0\0\x02");
        write("cafe\u{301}.png", b"");
        let [programs, names] = warnings().try_into().unwrap();
        insta::assert_snapshot!(programs, @"these programs are for macOS, and do not run on the servers: sharp.node, universal.so. Let git ignore them, and let a [build] in baton.toml make them on a server: baton new");
        insta::assert_snapshot!(names, @"these names are in decomposed Unicode, as macOS writes them: café.png. A server does not find them under the name that a person types. To rename them: convmv -r -f utf8 -t utf8 --nfc --notest .");
    }
}
