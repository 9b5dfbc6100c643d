//! Reads the package files that the admin has named, and selects the right one for each server.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use baton_api::exit::CommandError;
use baton_files::access::{self, FileAccess};
use baton_host::kernel::CAN_SERVE;
use baton_node::VERSION;
use flate2::Compression;
use tempfile::NamedTempFile;

use super::binary::{Architecture, BatonBinary, BinaryRequirements};
use super::contents::gzip;
use super::platform::{PackageManager, ServerPlatform};
use super::published::{self, PublishedArchives};
use super::tools::run_for_stdout;
use super::{NAME, archive, rpm};

/// Maximum size of a package, packed or unpacked. A binary with full debug information is less than
/// half of this.
pub const BYTES_MAX: u64 = 2 << 30;

/// Form in which baton reaches a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackageKind {
    Deb,
    Rpm,
    /// The bare binary, which installs itself on any system.
    Binary,
}

/// Package to install on servers.
pub struct Package {
    pub kind: PackageKind,
    /// Version, including the revision for a `.deb` or an `.rpm`.
    pub version: String,
    requirements: BinaryRequirements,
    /// The bytes that are sent to a server. They are a copy, because an upgrade replaces the file
    /// that the server keeps for a rollback.
    payload: NamedTempFile,
    /// The binary, until it has been compressed into `payload`. That is done on first use, because
    /// it takes seconds and the servers may already have this version.
    uncompressed: Mutex<Option<Vec<u8>>>,
}

impl Package {
    /// Returns a package of the running binary.
    pub fn running() -> Result<Self, CommandError> {
        let package = BatonBinary::running().and_then(|it| Self::from_binary(it, VERSION));
        package
            .map_err(|error| CommandError::error(format!("this binary cannot be copied: {error}")))
    }

    /// Reads a `.deb`, an `.rpm`, a `.tar.gz` or a binary. The format is detected from the content,
    /// not from the name.
    pub fn read(path: &Path) -> Result<Self, CommandError> {
        Self::detect(path)
            .map_err(|error| CommandError::refused(format!("{}: {error}", path.display())))
    }

    fn detect(path: &Path) -> io::Result<Self> {
        let mut magic = Vec::new();
        File::open(path)?.take(8).read_to_end(&mut magic)?;
        if path.metadata()?.len() > BYTES_MAX {
            return Err(io::Error::other("this file is too large for a package of baton"));
        }
        published::verify_checksum(path)?;
        // The magic numbers of `ar` (which a `.deb` is), RPM, gzip and ELF.
        match magic.as_slice() {
            b"!<arch>\n" => Self::from_native_package(PackageKind::Deb, path, describe_deb(path)?),
            [0xed, 0xab, 0xee, 0xdb, ..] => Self::from_native_package(
                PackageKind::Rpm,
                path,
                rpm::describe(path).map_err(io::Error::other)?,
            ),
            [0x1f, 0x8b, ..] => {
                let binary = access::temporary_file(std::env::temp_dir(), "baton-")?;
                let version = archive::extract(path, binary.path())?;
                Self::from_binary(BatonBinary::read(binary.path())?, &version)
            }
            [0x7f, b'E', b'L', b'F', ..] => {
                Self::from_binary(BatonBinary::read(path)?, &version_of(path)?)
            }
            _ => Err(io::Error::other(
                "this is neither a .deb, an .rpm, a .tar.gz nor the binary of baton",
            )),
        }
    }

    fn from_native_package(
        kind: PackageKind,
        path: &Path,
        [name, version, architecture_name]: [String; 3],
    ) -> io::Result<Self> {
        if name != NAME {
            return Err(io::Error::other(format!("this is a package of {name}, not of baton")));
        }
        let architecture = Architecture::parse(&architecture_name).map_err(io::Error::other)?;
        let mut payload = access::temporary_file(std::env::temp_dir(), "baton-")?;
        io::copy(&mut File::open(path)?, &mut payload)?;
        Ok(Self {
            kind,
            version,
            requirements: BinaryRequirements { architecture, glibc: None },
            payload,
            uncompressed: Mutex::default(),
        })
    }

    fn from_binary(binary: BatonBinary, version: &str) -> io::Result<Self> {
        let payload = access::temporary_file(std::env::temp_dir(), "baton-")?;
        let uncompressed = Mutex::new(Some(binary.bytes));
        Ok(Self {
            kind: PackageKind::Binary,
            version: version.to_owned(),
            requirements: binary.requirements,
            payload,
            uncompressed,
        })
    }

    /// Opens the payload, which the scripts of [`PackageKind`] read from standard input.
    pub fn open(&self) -> Result<File, CommandError> {
        let mut uncompressed = self.uncompressed.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(binary) = uncompressed.as_ref() {
            gzip(binary, Compression::fast())
                .and_then(|bytes| FileAccess::Private.write(&self.payload, bytes))
                .map_err(CommandError::error)?;
            *uncompressed = None;
        }
        self.payload.reopen().map_err(CommandError::error)
    }

    /// Returns whether this version is installed on `platform`. Different builds can have the same
    /// version.
    pub fn is_installed_on(&self, platform: &ServerPlatform) -> bool {
        platform.installed_version.as_deref().is_some_and(|installed| match self.kind {
            PackageKind::Deb | PackageKind::Rpm => installed == self.version,
            PackageKind::Binary => without_revision(installed) == self.version,
        })
    }

    /// Returns the version installed on `platform`, if it is newer than this package.
    pub fn newer_version_on<'a>(&self, platform: &'a ServerPlatform) -> Option<&'a str> {
        platform.installed_version.as_deref().filter(|installed| {
            version_numbers(without_revision(installed))
                > version_numbers(without_revision(&self.version))
        })
    }

    /// Returns why the package cannot be installed on `platform`, or `None` if it can.
    fn incompatibility(&self, platform: &ServerPlatform) -> Option<String> {
        let BinaryRequirements { architecture: required_architecture, glibc } = self.requirements;
        match (self.kind, platform.manager) {
            _ if required_architecture != platform.architecture => Some(format!(
                "the server's CPU is {}, and this baton is for {required_architecture}",
                platform.architecture
            )),
            (PackageKind::Deb, PackageManager::Rpm | PackageManager::None) => {
                Some("the server's system takes no .deb".to_owned())
            }
            (PackageKind::Rpm, PackageManager::Dpkg | PackageManager::None) => {
                Some("the server's system takes no .rpm".to_owned())
            }
            _ => glibc.filter(|it| Some(*it) > platform.glibc).map(|needed| {
                let server_glibc = platform.glibc.map_or("none".to_owned(), |it| it.to_string());
                format!("this baton needs glibc {needed}, and the server has {server_glibc}")
            }),
        }
    }
}

fn without_revision(version: &str) -> &str {
    let split = version.rsplit_once('-').filter(|(_, revision)| revision.parse::<u32>().is_ok());
    split.map_or(version, |(version, _)| version)
}

fn version_numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-']).map_while(|it| it.parse().ok()).collect()
}

fn describe_deb(path: &Path) -> io::Result<[String; 3]> {
    let format = "--showformat=${Package} ${Version} ${Architecture}";
    let text = run_for_stdout(
        Command::new("dpkg-deb").args(["--show", format]).arg(std::path::absolute(path)?),
    );
    let text = text.map_err(|reason| {
        io::Error::other(format!("{reason}\nThe .tar.gz of a release needs no dpkg"))
    })?;
    let fields = Vec::from_iter(text.split_whitespace().map(str::to_owned));
    fields
        .try_into()
        .map_err(|_| io::Error::other("this package has no name, version or architecture"))
}

fn version_of(binary: &Path) -> io::Result<String> {
    let text = run_for_stdout(Command::new(std::path::absolute(binary)?).arg("--version"));
    let text =
        text.map_err(|reason| io::Error::other(format!("{reason}\nName its .tar.gz instead")))?;
    let version = text.trim().strip_prefix("baton ").map(str::to_owned);
    version.ok_or_else(|| io::Error::other("this binary is not baton"))
}

/// Packages of one version, for different systems and CPUs.
pub struct PackageSet {
    packages: Vec<Package>,
    /// Fallback for servers that none of `packages` fits. `None` if the admin has named the files.
    published: Option<PublishedArchives>,
}

impl PackageSet {
    /// Reads these files, and the packages in these directories. Without any path, uses the running
    /// version of baton.
    pub fn load(paths: &[PathBuf]) -> Result<Self, CommandError> {
        let mut packages = Vec::new();
        for path in paths {
            match path.is_dir() {
                true => packages.extend(read_directory(path)?),
                false => packages.push(Package::read(path)?),
            }
        }
        if paths.is_empty() && CAN_SERVE {
            packages.push(Package::running()?);
        }
        let mut versions = Vec::from_iter(packages.iter().map(|it| without_revision(&it.version)));
        versions.sort_unstable();
        versions.dedup();
        if versions.len() > 1 {
            let versions = versions.join(" and ");
            return Err(CommandError::refused(format!(
                "these are packages of {versions}: name those of one version"
            )));
        }
        // Prefer a system's native format, and then the highest revision.
        packages.sort_by_key(|package| {
            (
                package.kind == PackageKind::Binary,
                std::cmp::Reverse(version_numbers(&package.version)),
            )
        });
        Ok(Self { packages, published: paths.is_empty().then(PublishedArchives::default) })
    }

    /// Returns the package for a server.
    pub fn choose(&self, host: &str, platform: &ServerPlatform) -> Result<&Package, CommandError> {
        if let Some(package) =
            self.packages.iter().find(|it| it.incompatibility(platform).is_none())
        {
            return Ok(package);
        }
        let last_package = self.packages.last();
        let mut reasons = Vec::from_iter(last_package.and_then(|it| it.incompatibility(platform)));
        match self.published.as_ref().map(|it| it.package(platform.architecture)) {
            Some(Ok(package)) if package.incompatibility(platform).is_none() => return Ok(package),
            Some(Ok(package)) => reasons = Vec::from_iter(package.incompatibility(platform)),
            Some(Err(reason)) => reasons.push(reason.clone()),
            None => {}
        }
        let architecture = platform.architecture;
        Err(CommandError::refused(format!(
            "{host}: {}. Get {}, or make it in baton's source with ./package {architecture}. Then name it{} together with the files for the other servers",
            reasons.join("; "),
            archive::file_name(
                last_package.map_or(VERSION, |it| without_revision(&it.version)),
                architecture
            ),
            if self.published.is_some() { " with --package," } else { "" }
        )))
    }
}

/// Reads the packages in a directory. A machine without dpkg skips the `.deb`, because the archive
/// works on Debian too.
fn read_directory(directory: &Path) -> Result<Vec<Package>, CommandError> {
    let directory_error = |reason: &dyn std::fmt::Display| {
        CommandError::refused(format!("{}: {reason}", directory.display()))
    };
    let has_dpkg = run_for_stdout(Command::new("dpkg-deb").arg("--version")).is_ok();
    let mut packages = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(|error| directory_error(&error))? {
        let entry = entry.map_err(|error| directory_error(&error))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_archive = name.contains("-linux-") && name.ends_with(".tar.gz");
        if name.starts_with(NAME)
            && (is_archive || name.ends_with(".rpm") || (has_dpkg && name.ends_with(".deb")))
        {
            packages.push(Package::read(&entry.path())?);
        }
    }
    if packages.is_empty() {
        Err(directory_error(&"this directory has no package of baton"))
    } else {
        Ok(packages)
    }
}

#[cfg(test)]
mod tests;
