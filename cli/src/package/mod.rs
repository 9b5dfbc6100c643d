//! Packages of baton itself: how they are made, read and installed.
//!
//! The program holds its units and scripts, so a copy from any source can make the package that a server's system needs.

mod archive;
mod contents;
mod deb;
mod given;
mod installation;
mod program;
mod published;
mod repack;
mod rpm;
mod scripts;
mod system;
mod tools;

use std::io;

pub use contents::Contents;
pub use given::{Kind, Offer, Package};
pub use installation::{install, install_if_missing};
pub use program::Program;
pub use repack::repack;
pub use scripts::check_installed;
pub use system::{Manager, System};

/// Name of the package.
const NAME: &str = "baton";

/// Path of the installed program.
pub const INSTALLED: &str = "/usr/bin/baton";

const SUMMARY: &str = "Peer-to-peer deployment mesh for your own Linux servers";

const DESCRIPTION: &str =
    "The servers form a mesh without a central server. A release that is seeded on
one of them spreads to all. A quorum then lets them restart their service in
stages, so that baton never takes down more servers than allowed.";

/// Format of a file that is published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Package for Debian and Ubuntu.
    Deb,
    /// Package for Red Hat, Fedora and SUSE.
    Rpm,
    /// Archive with the program and its documents.
    Tar,
}

impl Format {
    /// Returns the name and the bytes of the file.
    pub fn make(
        self,
        contents: &Contents,
        compression: flate2::Compression,
    ) -> io::Result<(String, Vec<u8>)> {
        match self {
            Self::Deb => deb::make(contents, compression),
            Self::Rpm => rpm::make(contents, compression),
            Self::Tar => archive::make(contents, compression),
        }
    }
}
