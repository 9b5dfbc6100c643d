//! Builds the Debian package of the binary under test.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::binaries::{baton, run};

/// Returns the path of the package. If `BATON_PROGRAMS` is set, it names a directory with a
/// prebuilt `baton.deb`. Otherwise `baton package` builds it.
pub fn debian_package() -> PathBuf {
    package("baton.deb", "1")
}

/// Like [`debian_package`], for a larger file that takes less time to install.
pub fn uncompressed_package() -> PathBuf {
    package("uncompressed.deb", "0")
}

fn package(name: &str, compression: &str) -> PathBuf {
    if let Some(programs) = std::env::var_os("BATON_PROGRAMS") {
        return Path::new(&programs).join(name);
    }
    // Tests that run at the same time must not see half a file.
    let (temp_dir, package) =
        (tempfile::tempdir_in(baton().parent().unwrap()).unwrap(), baton().with_file_name(name));
    let options = ["--format", "deb", "--compression", compression];
    let packed =
        run(Command::new(baton()).arg("package").arg(temp_dir.path()).args(options)).assert_code(0);
    std::fs::rename(packed.stdout.trim(), &package).unwrap();
    package
}
