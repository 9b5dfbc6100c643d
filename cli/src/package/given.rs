//! Packages that a person has named, and the choice among them for each server.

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

use super::contents::gzip;
use super::program::{Needs, Processor, Program};
use super::published::{self, Published};
use super::system::{Manager, System};
use super::tools::text_of;
use super::{NAME, archive, rpm};

/// Largest file, also after unpacking. A program with all its debug information has less than half of it.
pub const BYTES_MAX: u64 = 2 << 30;

/// Form in which baton reaches a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Deb,
    Rpm,
    /// Program alone, which installs itself on any system.
    Program,
}

/// Package to install on servers.
pub struct Package {
    pub kind: Kind,
    /// Version, with its revision if a package manager has one.
    pub version: String,
    needs: Needs,
    /// Bytes that a server gets. They are a copy, because an upgrade replaces the file that the server keeps for the way back.
    sent: NamedTempFile,
    /// Program that is not in that file yet. Compressing it takes seconds, and the servers may have it already.
    uncompressed: Mutex<Option<Vec<u8>>>,
}

impl Package {
    /// Returns the running program.
    pub fn running() -> Result<Self, CommandError> {
        let package = Program::running().and_then(|it| Self::of_program(it, VERSION));
        package
            .map_err(|error| CommandError::error(format!("this binary cannot be copied: {error}")))
    }

    /// Reads a `.deb`, an `.rpm`, a `.tar.gz` or a program, whatever its name is.
    pub fn read(path: &Path) -> Result<Self, CommandError> {
        Self::recognize(path)
            .map_err(|error| CommandError::refused(format!("{}: {error}", path.display())))
    }

    fn recognize(path: &Path) -> io::Result<Self> {
        let mut start = Vec::new();
        File::open(path)?.take(8).read_to_end(&mut start)?;
        if path.metadata()?.len() > BYTES_MAX {
            return Err(io::Error::other("this file is too large for a package of baton"));
        }
        published::check_if_listed(path)?;
        match start.as_slice() {
            b"!<arch>\n" => Self::managed(Kind::Deb, path, describe_deb(path)?),
            [0xed, 0xab, 0xee, 0xdb, ..] => {
                Self::managed(Kind::Rpm, path, rpm::describe(path).map_err(io::Error::other)?)
            }
            [0x1f, 0x8b, ..] => {
                let program = access::temporary_file(std::env::temp_dir(), "baton-")?;
                let version = archive::extract(path, program.path())?;
                Self::of_program(Program::read(program.path())?, &version)
            }
            [0x7f, b'E', b'L', b'F', ..] => {
                Self::of_program(Program::read(path)?, &version_of(path)?)
            }
            _ => Err(io::Error::other(
                "this is neither a .deb, an .rpm, a .tar.gz nor the binary of baton",
            )),
        }
    }

    fn managed(
        kind: Kind,
        path: &Path,
        [name, version, processor]: [String; 3],
    ) -> io::Result<Self> {
        if name != NAME {
            return Err(io::Error::other(format!("this is a package of {name}, not of baton")));
        }
        let processor = Processor::named(&processor).map_err(io::Error::other)?;
        let mut sent = access::temporary_file(std::env::temp_dir(), "baton-")?;
        io::copy(&mut File::open(path)?, &mut sent)?;
        Ok(Self {
            kind,
            version,
            needs: Needs { processor, glibc: None },
            sent,
            uncompressed: Mutex::default(),
        })
    }

    fn of_program(program: Program, version: &str) -> io::Result<Self> {
        let sent = access::temporary_file(std::env::temp_dir(), "baton-")?;
        let uncompressed = Mutex::new(Some(program.bytes));
        Ok(Self {
            kind: Kind::Program,
            version: version.to_owned(),
            needs: program.needs,
            sent,
            uncompressed,
        })
    }

    /// Opens the input for the scripts of its [`Kind`].
    pub fn open(&self) -> Result<File, CommandError> {
        let mut uncompressed = self.uncompressed.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(program) = uncompressed.as_ref() {
            gzip(program, Compression::fast())
                .and_then(|bytes| FileAccess::Private.write(&self.sent, bytes))
                .map_err(CommandError::error)?;
            *uncompressed = None;
        }
        self.sent.reopen().map_err(CommandError::error)
    }

    /// Returns whether a system has this version. Two builds may have the same one.
    pub fn has_version_of(&self, system: &System) -> bool {
        system.installed.as_deref().is_some_and(|installed| match self.kind {
            Kind::Deb | Kind::Rpm => installed == self.version,
            Kind::Program => without_revision(installed) == self.version,
        })
    }

    /// Returns the version that a system has, if it is a later one.
    pub fn later_on<'a>(&self, system: &'a System) -> Option<&'a str> {
        system
            .installed
            .as_deref()
            .filter(|it| numbers(without_revision(it)) > numbers(without_revision(&self.version)))
    }

    /// Says why the package is not for a system.
    fn misfit(&self, system: &System) -> Option<String> {
        let Needs { processor, glibc } = self.needs;
        match (self.kind, system.manager) {
            _ if processor != system.processor => Some(format!(
                "the server's CPU is {}, and this baton is for {processor}",
                system.processor
            )),
            (Kind::Deb, Manager::Rpm | Manager::None) => {
                Some("the server's system takes no .deb".to_owned())
            }
            (Kind::Rpm, Manager::Dpkg | Manager::None) => {
                Some("the server's system takes no .rpm".to_owned())
            }
            _ => glibc.filter(|it| Some(*it) > system.glibc).map(|needed| {
                let found = system.glibc.map_or("none".to_owned(), |it| it.to_string());
                format!("this baton needs glibc {needed}, and the server has {found}")
            }),
        }
    }
}

fn without_revision(version: &str) -> &str {
    let split = version.rsplit_once('-').filter(|(_, revision)| revision.parse::<u32>().is_ok());
    split.map_or(version, |(version, _)| version)
}

fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-']).map_while(|it| it.parse().ok()).collect()
}

fn describe_deb(path: &Path) -> io::Result<[String; 3]> {
    let format = "--showformat=${Package} ${Version} ${Architecture}";
    let text =
        text_of(Command::new("dpkg-deb").args(["--show", format]).arg(std::path::absolute(path)?));
    let text = text.map_err(|why| {
        io::Error::other(format!("{why}\nThe .tar.gz of a release needs no dpkg"))
    })?;
    let words = Vec::from_iter(text.split_whitespace().map(str::to_owned));
    words
        .try_into()
        .map_err(|_| io::Error::other("this package has no name, version or architecture"))
}

fn version_of(program: &Path) -> io::Result<String> {
    let text = text_of(Command::new(std::path::absolute(program)?).arg("--version"));
    let text = text.map_err(|why| io::Error::other(format!("{why}\nName its .tar.gz instead")))?;
    let version = text.trim().strip_prefix("baton ").map(str::to_owned);
    version.ok_or_else(|| io::Error::other("this binary is not baton"))
}

/// Packages of one version, for different systems and processors.
pub struct Offer {
    packages: Vec<Package>,
    /// Source for the servers that none of those fits, unless a person has named the files.
    published: Option<Published>,
}

impl Offer {
    /// Reads these files, and the packages in these directories. Without any, offers this version of baton.
    pub fn of(paths: &[PathBuf]) -> Result<Self, CommandError> {
        let mut packages = Vec::new();
        for path in paths {
            match path.is_dir() {
                true => packages.extend(in_directory(path)?),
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
        // A system's own format comes first, and its last revision.
        packages
            .sort_by_key(|it| (it.kind == Kind::Program, std::cmp::Reverse(numbers(&it.version))));
        Ok(Self { packages, published: paths.is_empty().then(Published::default) })
    }

    /// Returns the package for a server.
    pub fn choose(&self, host: &str, system: &System) -> Result<&Package, CommandError> {
        if let Some(package) = self.packages.iter().find(|it| it.misfit(system).is_none()) {
            return Ok(package);
        }
        let last = self.packages.last();
        let mut reasons = Vec::from_iter(last.and_then(|it| it.misfit(system)));
        match self.published.as_ref().map(|it| it.package(system.processor)) {
            Some(Ok(package)) if package.misfit(system).is_none() => return Ok(package),
            Some(Ok(package)) => reasons = Vec::from_iter(package.misfit(system)),
            Some(Err(why)) => reasons.push(why.clone()),
            None => {}
        }
        let processor = system.processor;
        Err(CommandError::refused(format!(
            "{host}: {}. Get {}, or make it in baton's source with ./package {processor}. Then name it{} together with the files for the other servers",
            reasons.join("; "),
            archive::name(last.map_or(VERSION, |it| without_revision(&it.version)), processor),
            if self.published.is_some() { " with --package," } else { "" }
        )))
    }
}

/// Reads the files of a release in a directory. A machine without dpkg leaves out the `.deb`, as the archive serves Debian, too.
fn in_directory(directory: &Path) -> Result<Vec<Package>, CommandError> {
    let refused = |why: &dyn std::fmt::Display| {
        CommandError::refused(format!("{}: {why}", directory.display()))
    };
    let has_dpkg = text_of(Command::new("dpkg-deb").arg("--version")).is_ok();
    let mut packages = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(|error| refused(&error))? {
        let entry = entry.map_err(|error| refused(&error))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_archive = name.contains("-linux-") && name.ends_with(".tar.gz");
        if name.starts_with(NAME)
            && (is_archive || name.ends_with(".rpm") || (has_dpkg && name.ends_with(".deb")))
        {
            packages.push(Package::read(&entry.path())?);
        }
    }
    if packages.is_empty() {
        Err(refused(&"this directory has no package of baton"))
    } else {
        Ok(packages)
    }
}

#[cfg(test)]
mod tests;
