//! Downloads, verifies and unpacks an asset: an archive that is attached to a GitHub release.

use std::io;
use std::path::{Path, PathBuf};

use super::CHECKOUTS_DIR;
use super::archive::{ArchiveFormat, CheckedArchive};
use super::checksum::Checksum;
use super::git::{Checkout, Repository, version_of};
use super::github::release::Asset;
use super::github::{self, GithubClient};
use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::view::format_bytes;
use baton_files::access::FileAccess;
use baton_files::disk::free_bytes;
use baton_files::runnable::SERVICE_FILE;

/// Options that select an asset of a GitHub release, and give access to it.
#[derive(Clone, Debug, Default)]
pub struct AssetOptions {
    /// Name of the archive, in which `*` stands for any characters.
    pub asset: Option<String>,
    /// Expected SHA-256 of the asset, or of the file from a URL. Overrides the one that GitHub reports.
    pub sha256: Option<Checksum>,
    /// File with a GitHub token, for a private repository. The token needs the permission
    /// "Contents: read".
    pub token_file: Option<PathBuf>,
    /// Base URL of the API; `None` for github.com.
    pub api: Option<String>,
}

impl AssetOptions {
    /// Attaches the token from `token_file` to the repository.
    pub fn authorize(&self, repository: Repository) -> Result<Repository, CommandError> {
        repository.with_token(self.token_file.as_deref())
    }

    pub fn github(&self, repository: &Repository) -> Result<GithubClient, CommandError> {
        GithubClient::new(repository, self.api.as_deref().unwrap_or(github::DEFAULT_API_URL))
    }

    /// Fails if an asset is named. For sources that are not repositories, and so have no assets.
    pub fn ensure_no_asset(&self, source: &str) -> Result<(), CommandError> {
        let text =
            || format!("{source} has no assets; name a release: github:OWNER/REPOSITORY@TAG");
        self.asset.as_ref().map_or(Ok(()), |_| Err(CommandError::refused(text())))
    }

    /// Downloads the asset `name` of a release, and unpacks it below an empty directory. Returns
    /// the path of its files.
    pub fn fetch(
        &self,
        context: &ClientContext,
        repository: &Repository,
        name: &str,
        directory: &Path,
    ) -> Result<(PathBuf, Checkout), CommandError> {
        let github = self.github(repository)?;
        let release = github.release(repository.reference())?;
        let asset = release.asset(name)?;
        let (format, expected_checksum) =
            (ArchiveFormat::from_file_name(&asset.name)?, self.checksum(asset)?);
        let origin = github.commit_of(&release.tag, repository.address())?;
        let version = version_of(Some(&release.tag), &origin)?;
        context.print_progress(|| {
            let (name, size, tag) = (&asset.name, format_bytes(asset.size), &release.tag);
            format!("downloading {name} ({size}) of release {tag}")
        });
        let archive = directory.join("archive");
        download(context, &github, asset, &archive)?;
        expected_checksum.verify(&archive, &asset.name)?;
        let files = unpack(&archive, format)?;
        context.print_progress(|| format!("commit {} by {}", origin.commit, origin.author));
        Ok((files, Checkout { origin, version, warning: None }))
    }

    fn checksum(&self, asset: &Asset) -> Result<Checksum, CommandError> {
        let github_checksum = || asset.digest.as_deref().and_then(|digest| digest.parse().ok());
        self.sha256.or_else(github_checksum).ok_or_else(|| {
            let name = &asset.name;
            CommandError::refused(format!(
                "GitHub states no SHA-256 for {name}, as for assets from before June 2025; upload it again, or add --sha256 with the \
                 digits that your build shows for: sha256sum {name}"
            ))
        })
    }
}

fn download(
    context: &ClientContext,
    github: &GithubClient,
    asset: &Asset,
    to: &Path,
) -> Result<(), CommandError> {
    check_disk_space(asset.size)?;
    let progress_bar = context.console.progress_bar();
    let mut progress =
        |size| progress_bar.iter().for_each(|bar| bar.show(size, asset.size, "bytes downloaded"));
    Ok(github.download_asset(asset, to, &mut progress)?)
}

/// Unpacks an archive into a sibling directory, and returns the directory to release.
fn unpack(archive: &Path, format: &ArchiveFormat) -> Result<PathBuf, CommandError> {
    let files = archive.with_file_name("files");
    FileAccess::Public.create_new_directory(&files).map_err(CommandError::error)?;
    let archive = CheckedArchive::open(archive, format)?;
    check_disk_space(archive.size_bytes)?;
    archive.unpack(&files)?;
    release_root(files).map_err(CommandError::error)
}

fn check_disk_space(needed: u64) -> Result<(), CommandError> {
    let free = free_bytes(CHECKOUTS_DIR).map_err(CommandError::error)?;
    if needed <= free {
        return Ok(());
    }
    let (needed, free) = (format_bytes(needed), format_bytes(free));
    Err(CommandError::refused(format!(
        "the disk is full: {needed} are needed in {CHECKOUTS_DIR}, and {free} are free; nothing was changed"
    )))
}

/// Returns the single subdirectory of `files` if that is the only entry and contains `baton.toml`.
/// Otherwise returns `files`.
fn release_root(files: PathBuf) -> io::Result<PathBuf> {
    let mut entries = std::fs::read_dir(&files)?;
    let (first, second) = (entries.next().transpose()?, entries.next());
    let only_entry = first.filter(|_| second.is_none());
    // A symlink could point anywhere, so it does not count as a directory.
    let subdirectory = only_entry.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let subdirectory = subdirectory.map(|entry| entry.path());
    let subdirectory =
        subdirectory.filter(|path| path.join(SERVICE_FILE).symlink_metadata().is_ok());
    Ok(subdirectory.unwrap_or(files))
}
