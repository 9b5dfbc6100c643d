//! Sources of releases: directories, release files, commits, assets and images, of this machine or as an [`upload`].
//! [`project`] recognizes what they contain. This crate needs nothing that only Linux has.

pub mod archive;
pub mod asset;
pub mod checkouts;
pub mod checksum;
pub mod ci;
pub mod composer;
pub mod contents;
pub mod definition;
pub mod dockerfile;
pub mod git;
pub mod github;
pub mod htaccess;
pub mod image;
mod macos;
pub mod member;
pub mod migrations;
pub mod project;
pub mod upload;
pub(crate) mod working_copy;

use std::path::{Path, PathBuf};

use asset::AssetChoice;
use baton_base::id::{GroupName, Version};
use baton_release::origin::Origin;
pub use checkouts::{CHECKOUTS, Temporary, temporary_directory};
use git::{Checkout, Repository};
use image::ImageChoice;

use baton_api::caller::Caller;
use baton_api::exit::Failed;
use baton_files::access::Access;
use baton_files::image::archive_in;
use baton_files::runnable::{SERVICE_FILE, read_service_file};

/// Files that are to become a release.
pub struct Source {
    /// Absolute path of a directory or a release file. The node may have another working directory than this command.
    pub path: PathBuf,
    /// Commit that the directory contains, if known.
    pub origin: Option<Origin>,
    /// Version that the commit suggests.
    pub version: Option<Version>,
    /// Whether these are the files of a commit, or a copy like them, which may need a build.
    pub is_commit: bool,
    /// Directory that vanishes after the release is packed.
    _checkout: Option<Temporary>,
}

impl Source {
    /// Finds a directory or a file of this machine.
    pub fn here(what: &str) -> Result<Self, Failed> {
        let path = absolute(what)?;
        let origin = path.is_dir().then(|| git::origin_of(&path)).flatten();
        Ok(Self { path, origin, version: None, is_commit: false, _checkout: None })
    }

    /// Takes over the files that another process has prepared for a build, so that they outlast it.
    pub fn take_over(
        files: &Path,
        origin: Option<Origin>,
        version: Option<Version>,
    ) -> Result<Self, Failed> {
        let checkout = temporary_directory()?;
        let path = checkout.path().join("files");
        std::fs::rename(files, &path)
            .map_err(|error| Failed::error(format!("{}: {error}", files.display())))?;
        Ok(Self { path, origin, version, is_commit: true, _checkout: Some(checkout) })
    }

    /// Returns the files for an image instead, if one is named or lies in the directory. Its `baton.toml` is that of this source, or else that of the
    /// release that `group` runs.
    pub async fn with_image(
        self,
        caller: &Caller,
        arguments: &ImageChoice,
        group: Option<&GroupName>,
    ) -> Result<Self, Failed> {
        let brought =
            archive_in(&self.path).filter(|_| image::check_definition(&self.path, "").is_ok());
        let Some(name) =
            &arguments.image.clone().or(brought.map(|path| path.display().to_string()))
        else {
            return Ok(self);
        };
        let directory = temporary_directory()?;
        let path = directory.path().to_owned();
        if let Some(text) = read_service_file(&self.path).map_err(Failed::refused)? {
            Access::Public.write(path.join(SERVICE_FILE), text).map_err(Failed::error)?;
        } else if let Some(group) = group
            && let Some(from) = definition::complete(caller, group, &path).await?
        {
            caller.tell(|| {
                format!(
                    "using the baton.toml of release {from}, as {} has none",
                    self.path.display()
                )
            });
        }
        image::check_definition(&path, &self.path.to_string_lossy())?;
        caller.tell(|| format!("reading the image {name}"));
        let version = self.version.or(Some(image::add(name, arguments.engine, &path).await?));
        Ok(Self {
            path,
            origin: self.origin,
            version,
            is_commit: false,
            _checkout: Some(directory),
        })
    }

    /// Refuses a directory with pointers of Git LFS, and warns of other files that nobody means to release as `version`. The files
    /// of a commit were checked when they were fetched.
    pub fn check(&self, caller: &Caller, version: Option<&Version>) -> Result<(), Failed> {
        if self.is_commit || !self.path.is_dir() {
            return Ok(());
        }
        let mut warnings = caller.step("checking the files", || contents::check(&self.path))?;
        let lacking = git::lacking(&self.path);
        warnings.extend((!lacking.is_empty()).then(|| {
            format!(
                "this checkout lacks parts of its commit, and so will the release: {}. To get submodules: git submodule update --init \
                 --recursive. To end a sparse checkout: git sparse-checkout disable",
                contents::named(&lacking)
            )
        }));
        let named = version.and_then(|version| git::commit_named(&self.path, version.as_str()));
        if let (Some(named), Some(origin)) = (named, &self.origin)
            && named != origin.commit
        {
            warnings.push(format!(
                "the version names the commit {named}, but these files are from {}. To go back to an earlier release, deploy its \
                 version without a directory",
                origin.commit
            ));
        }
        warnings.iter().for_each(|warning| caller.console.warn(&format!("warning: {warning}")));
        Ok(())
    }

    /// Returns the files from which the release is made. With `builds`, those from which it is built.
    pub fn with_build(
        self,
        caller: &Caller,
        builds: bool,
        asset: &AssetChoice,
    ) -> Result<Self, Failed> {
        match (builds, self.is_commit) {
            (true, _) => self.for_build(caller),
            (false, true) => Ok(self),
            // The directory of an asset has any name, and its files are built.
            (false, false) if asset.asset.is_some() => Ok(self),
            (false, false) => {
                definition::refuse_unbuilt(&self.path)?;
                if baton_files::runnable::service_file(&self.path)
                    .is_ok_and(|it| it.build.is_some())
                {
                    caller.tell(|| "the [build] of baton.toml is skipped, and the files are taken as they are. To run it, add --build".to_owned());
                }
                Ok(self)
            }
        }
    }

    /// Like [`Self::with_build`], for files that leave this machine. Names those that stay here.
    pub fn for_upload(
        self,
        caller: &Caller,
        builds: bool,
        asset: &AssetChoice,
    ) -> Result<Self, Failed> {
        let is_copied = builds && !self.is_commit;
        let own = if is_copied { member::root_of(&self)?.0 } else { self.path.clone() };
        let source = self.with_build(caller, builds, asset)?;
        let mut left = Vec::new();
        if is_copied {
            let ignored = working_copy::WorkingCopy::of(&own)
                .and_then(|it| it.ignored())
                .map_err(Failed::refused)?;
            left.extend(
                ignored
                    .into_iter()
                    .map(|(path, is_directory)| if is_directory { path.join("") } else { path }),
            );
            for path in contents::excluded_secrets(&own, &source.path) {
                std::fs::remove_file(source.path.join(&path)).map_err(Failed::error)?;
                left.push(path);
            }
        } else if !source.is_commit && own.is_dir() {
            left = contents::Contents::of(&own).excluded;
        }
        if !left.is_empty() {
            caller.tell(|| format!("not uploaded: {}", baton_api::text::named(&left)));
        }
        source.warn_of_macos(caller);
        Ok(source)
    }

    /// Warns of files that work only on a Mac.
    pub fn warn_of_macos(&self, caller: &Caller) {
        macos::warnings(&self.path)
            .iter()
            .for_each(|it| caller.console.warn(&format!("warning: {it}")));
    }

    /// Returns a copy of a directory in which its `[build]` can run. The files of a commit are such a copy already.
    pub fn for_build(self, caller: &Caller) -> Result<Self, Failed> {
        let shown = self.path.display().to_string();
        let was_commit = self.is_commit;
        let mut source = Self { is_commit: true, ..self };
        if !source.path.is_dir() || !definition::needs_build(&source)? {
            return Err(Failed::refused(format!(
                "{shown} has no baton.toml with a [build]: remove --build"
            )));
        }
        if was_commit {
            return Ok(source);
        }
        let (root, member) = member::root_of(&source)?;
        if root != source.path {
            caller.tell(|| format!("the build gets all of {}", root.display()));
        }
        source.path = root;
        let checkout = temporary_directory()?;
        let path = checkout.path().join("files");
        let refused = |error| Failed::refused(format!("{shown}: {error}"));
        let files = working_copy::WorkingCopy::of(&source.path).map_err(refused)?;
        caller
            .step("copying the project", || files.copy(&path, &member.join(SERVICE_FILE)))
            .map_err(refused)?;
        if git::is_refused(&source.path) {
            caller.console.warn(&format!(
                "warning: git is missing, or refuses {shown}, so the build gets no file that .gitignore names, not even a tracked one"
            ));
        }
        if let Some(origin) = &mut source.origin {
            origin.is_modified |= !files.is_listed
                || git::has_untracked(&source.path)
                || !git::lacking(&source.path).is_empty()
                || !git::is_tracked(&source.path, &member.join(SERVICE_FILE))
                || (member != Path::new("")
                    && git::origin_of(&source.path).is_none_or(|it| it.is_modified));
        }
        let commit = source.origin.as_ref().filter(|it| !it.is_modified).map(Origin::short_commit);
        source.version = commit.and_then(|commit| commit.parse().ok());
        Ok(Self { path, _checkout: Some(checkout), ..source })
    }

    /// Fetches a commit, or the asset of a release.
    pub fn fetch(
        caller: &Caller,
        repository: &Repository,
        asset: &AssetChoice,
    ) -> Result<Self, Failed> {
        let Some(name) = &asset.asset else { return Self::check_out(caller, repository) };
        let directory = temporary_directory()?;
        let (path, checkout) = asset.fetch(caller, repository, name, directory.path())?;
        let (origin, version) = (Some(checkout.origin), Some(checkout.version));
        Ok(Self { path, origin, version, is_commit: false, _checkout: Some(directory) })
    }

    /// Fetches a commit.
    fn check_out(caller: &Caller, repository: &Repository) -> Result<Self, Failed> {
        caller.tell(|| format!("fetching {repository}"));
        let checkout = temporary_directory()?;
        // A build gets these files. The directory above stays closed to everybody but root.
        let path = checkout.path().join("files");
        Access::Public.new_directory(&path).map_err(Failed::error)?;
        let Checkout { origin, version, warning } = repository.check_out(caller, &path)?;
        warning.inspect(|warning| caller.console.warn(&format!("warning: {warning}")));
        caller.tell(|| format!("commit {} by {}", origin.commit, origin.author));
        let (origin, version) = (Some(origin), Some(version));
        Ok(Self { path, origin, version, is_commit: true, _checkout: Some(checkout) })
    }
}

/// Returns the full path of a file that exists.
pub fn absolute(what: &str) -> Result<PathBuf, Failed> {
    let path = Path::new(what).canonicalize();
    path.map_err(|error| Failed::refused(format!("{what}: {error}")))
}
