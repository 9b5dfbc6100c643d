//! Builds, reads and installs packages of baton itself.
//!
//! The binary embeds its systemd units and scripts, so any copy of it can build the package that a
//! server needs.
//!
//! The embedded files are in `packaging/`. The scripts of the `.deb` are in `packaging/debian/`,
//! and those of the `.rpm` in `packaging/rpm/`.

mod archive;
mod binary;
mod contents;
mod deb;
mod installation;
mod platform;
mod published;
mod repack;
mod rpm;
mod scripts;
mod selection;
mod tools;

use std::io;

pub use binary::BatonBinary;
pub use contents::PackageContents;
pub use installation::{install, install_if_missing};
pub use platform::{PackageManager, ServerPlatform};
pub use repack::repack;
pub use scripts::check_installed;
pub use selection::{Package, PackageKind, PackageSet};

const NAME: &str = "baton";

pub const INSTALLED_PATH: &str = "/usr/bin/baton";

const SUMMARY: &str = "Peer-to-peer deployment mesh for your own Linux servers";

const DESCRIPTION: &str =
    "The servers form a mesh without a central server. A release that is seeded on
one of them spreads to all. A quorum then lets them restart their service in
stages, so that baton never takes down more servers than allowed.";

/// Format of a file that is published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PackageFormat {
    /// Package for Debian and Ubuntu.
    Deb,
    /// Package for Red Hat, Fedora and SUSE.
    Rpm,
    /// Archive with the program and its documents.
    Tar,
}

impl PackageFormat {
    /// Builds the package, and returns its file name and its bytes.
    pub fn build(
        self,
        contents: &PackageContents,
        compression: flate2::Compression,
    ) -> io::Result<(String, Vec<u8>)> {
        match self {
            Self::Deb => deb::build(contents, compression),
            Self::Rpm => rpm::build(contents, compression),
            Self::Tar => archive::build(contents, compression),
        }
    }
}
