//! Reads a baton binary, and finds the CPU and the glibc version that it requires.

use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use elf::ElfBytes;
use elf::abi::{EM_AARCH64, EM_X86_64, VER_FLG_WEAK};
use elf::endian::AnyEndian;

/// The running binary. This path works even after an upgrade has replaced the file.
pub const CURRENT_EXE: &str = "/proc/self/exe";

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Architecture {
    #[display("x86_64")]
    X86_64,
    #[display("aarch64")]
    Arm64,
}

impl Architecture {
    /// Parses the name that `uname`, RPM or Debian uses.
    pub fn parse(name: &str) -> Result<Self, String> {
        match name {
            "x86_64" | "amd64" => Ok(Self::X86_64),
            "aarch64" | "arm64" => Ok(Self::Arm64),
            _ => Err(format!("baton runs on x86_64 and aarch64, and not on {name}")),
        }
    }

    pub fn debian_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }
}

/// Major and minor version of the GNU C library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{_0}.{_1}")]
pub struct GlibcVersion(pub u32, pub u32);

impl GlibcVersion {
    /// Parses the first two numbers of a version such as `2.2.5`.
    pub fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split('.').map(str::parse);
        Some(Self(numbers.next()?.ok()?, numbers.next()?.ok()?))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BinaryRequirements {
    pub architecture: Architecture,
    /// Oldest glibc with which the binary starts. `None` if any will do, or if the package manager
    /// checks it.
    pub glibc: Option<GlibcVersion>,
}

pub struct BatonBinary {
    pub bytes: Vec<u8>,
    pub requirements: BinaryRequirements,
    /// Modification time in seconds since the Unix epoch. All files of a package get this time.
    pub modified: u64,
}

impl BatonBinary {
    pub fn running() -> io::Result<Self> {
        Self::read(Path::new(CURRENT_EXE))
    }

    pub fn read(path: &Path) -> io::Result<Self> {
        let bytes = std::fs::read(path)?;
        let requirements = read_requirements(&bytes).map_err(io::Error::other)?;
        let modified = path.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(Self { bytes, requirements, modified: modified.as_secs() })
    }
}

fn read_requirements(bytes: &[u8]) -> Result<BinaryRequirements, String> {
    let parse_error = |error: elf::ParseError| format!("this is not a complete binary: {error}");
    let file = ElfBytes::<AnyEndian>::minimal_parse(bytes).map_err(parse_error)?;
    let architecture = match file.ehdr.e_machine {
        EM_X86_64 => Architecture::X86_64,
        EM_AARCH64 => Architecture::Arm64,
        other => return Err(format!("this binary is for an unknown CPU, number {other}")),
    };
    let mut glibc = None;
    if let Some(versions) = file.symbol_version_table().map_err(parse_error)?
        && let Some((symbols, _)) = file.dynamic_symbol_table().map_err(parse_error)?
    {
        for index in 0..symbols.len() {
            let requirement = versions.get_requirement(index).map_err(parse_error)?;
            // A weak requirement does not keep the binary from starting.
            let required_version = requirement.filter(|it| it.flags & VER_FLG_WEAK == 0);
            glibc = glibc.max(
                required_version
                    .and_then(|version| GlibcVersion::parse(version.name.strip_prefix("GLIBC_")?)),
            );
        }
    }
    Ok(BinaryRequirements { architecture, glibc })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_meets_the_running_binarys_requirements() {
        let (requirements, system) = (
            BatonBinary::running().unwrap().requirements,
            crate::package::ServerPlatform::detect_local().unwrap(),
        );
        assert_eq!(requirements.architecture, system.architecture);
        assert!(
            Some(GlibcVersion(2, 17)) <= requirements.glibc && requirements.glibc <= system.glibc,
            "{requirements:?}"
        );
    }

    #[test]
    fn versions_are_compared_by_their_numbers() {
        assert!(GlibcVersion::parse("2.2.5") < GlibcVersion::parse("2.17"));
        assert_eq!(GlibcVersion::parse("PRIVATE"), None);
    }
}
