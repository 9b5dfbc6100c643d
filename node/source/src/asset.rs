//! Assets of GitHub releases as the source of releases.

use std::io;
use std::path::{Path, PathBuf};

use super::CHECKOUTS;
use super::archive::{Archive, Format};
use super::checksum::Checksum;
use super::git::{Checkout, Repository, version_of};
use super::github::release::Asset;
use super::github::{self, Github};
use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_api::view::bytes;
use baton_files::access::Access;
use baton_files::runnable::SERVICE_FILE;

/// Asset of a GitHub release, if one is named.
#[derive(Clone, Debug, Default)]
pub struct AssetChoice {
    /// Name of the archive, in which `*` stands for any characters.
    pub asset: Option<String>,
    /// SHA-256 of the asset, instead of the one that GitHub states.
    pub sha256: Option<Checksum>,
    /// File with a GitHub token, for an asset of a private repository. The token needs the right "Contents: read".
    pub token_file: Option<PathBuf>,
    /// Address of GitHub's API, if that is not the one of github.com.
    pub api: Option<String>,
}

impl AssetChoice {
    /// Adds the token from the file to a repository.
    pub fn authorize(&self, repository: Repository) -> Result<Repository, Failed> {
        repository.with_token(self.token_file.as_deref())
    }

    /// Returns the client for the API of a repository.
    pub fn github(&self, repository: &Repository) -> Result<Github, Failed> {
        Github::of(repository, self.api.as_deref().unwrap_or(github::API))
    }

    /// Refuses an asset of anything but a repository.
    pub fn refuse_for(&self, what: &str) -> Result<(), Failed> {
        let text = || format!("{what} has no assets; name a release: github:OWNER/REPOSITORY@TAG");
        self.asset.as_ref().map_or(Ok(()), |_| Err(Failed::refused(text())))
    }

    /// Downloads the asset `name` of a release, and unpacks it below an empty directory. Returns the path of its files.
    pub fn fetch(
        &self,
        caller: &Caller,
        repository: &Repository,
        name: &str,
        directory: &Path,
    ) -> Result<(PathBuf, Checkout), Failed> {
        let github = self.github(repository)?;
        let release = github.release(repository.reference())?;
        let asset = release.asset(name)?;
        let (format, expected) = (Format::of(&asset.name)?, self.checksum(asset)?);
        let origin = github.commit_of(&release.tag, repository.address())?;
        let version = version_of(Some(&release.tag), &origin)?;
        caller.tell(|| {
            let (name, size, tag) = (&asset.name, bytes(asset.size), &release.tag);
            format!("downloading {name} ({size}) of release {tag}")
        });
        let archive = directory.join("archive");
        download(caller, &github, asset, &archive)?;
        check(&archive, &asset.name, expected)?;
        let files = unpack(&archive, format)?;
        caller.tell(|| format!("commit {} by {}", origin.commit, origin.author));
        Ok((files, Checkout { origin, version, warning: None }))
    }

    fn checksum(&self, asset: &Asset) -> Result<Checksum, Failed> {
        let stated = || asset.digest.as_deref().and_then(|digest| digest.parse().ok());
        self.sha256.or_else(stated).ok_or_else(|| {
            let name = &asset.name;
            Failed::refused(format!(
                "GitHub states no SHA-256 for {name}, as for assets from before June 2025; upload it again, or add --sha256 with the \
                 digits that your build shows for: sha256sum {name}"
            ))
        })
    }
}

fn download(caller: &Caller, github: &Github, asset: &Asset, to: &Path) -> Result<(), Failed> {
    check_room(asset.size)?;
    let meter = caller.console.meter();
    let mut progress =
        |size| meter.iter().for_each(|it| it.show(size, asset.size, "bytes downloaded"));
    Ok(github.download_asset(asset, to, &mut progress)?)
}

/// Refuses a file with another checksum.
fn check(file: &Path, name: &str, expected: Checksum) -> Result<(), Failed> {
    let found = Checksum::of(file).map_err(Failed::error)?;
    let text =
        || format!("{name} has the SHA-256 {found} instead of {expected}; nothing was changed");
    (found == expected).then_some(()).ok_or_else(|| Failed::refused(text()))
}

/// Unpacks an archive beside it, and returns the directory that is to be released.
fn unpack(archive: &Path, format: &Format) -> Result<PathBuf, Failed> {
    let files = archive.with_file_name("files");
    Access::Public.new_directory(&files).map_err(Failed::error)?;
    let archive = Archive::open(archive, format)?;
    check_room(archive.size_bytes)?;
    archive.unpack(&files)?;
    top_of(files).map_err(Failed::error)
}

/// Refuses files for which the disk has no room.
fn check_room(needed: u64) -> Result<(), Failed> {
    let disk = rustix::fs::statvfs(CHECKOUTS).map_err(Failed::error)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if needed <= free {
        return Ok(());
    }
    let (needed, free) = (bytes(needed), bytes(free));
    Err(Failed::refused(format!(
        "the disk is full: {needed} are needed in {CHECKOUTS}, and {free} are free; nothing was changed"
    )))
}

/// Returns the only directory in `files` if `baton.toml` is there, and else `files` itself.
fn top_of(files: PathBuf) -> io::Result<PathBuf> {
    let mut entries = std::fs::read_dir(&files)?;
    let (first, second) = (entries.next().transpose()?, entries.next());
    let only = first.filter(|_| second.is_none());
    // A link could lead anywhere, and is no directory here.
    let top = only.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let top = top.map(|entry| entry.path());
    let top = top.filter(|path| path.join(SERVICE_FILE).symlink_metadata().is_ok());
    Ok(top.unwrap_or(files))
}
