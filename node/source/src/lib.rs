//! Gets the files that a release is made from: a directory, a file, a URL, a git commit, a GitHub
//! asset or a container image. The files are on this machine, or arrive as an upload.
//! [`project`] detects which kind of application they contain.
//!
//! This crate also runs on laptops, so it uses nothing that is specific to Linux.

pub mod archive;
pub mod artifact;
pub mod asset;
pub mod checkouts;
pub mod checksum;
pub mod ci;
pub mod composer;
pub mod contents;
pub mod definition;
pub mod dockerfile;
pub mod download;
pub mod git;
pub mod github;
pub mod htaccess;
mod ignored;
pub mod image;
mod linked_files;
mod macos;
pub mod migrations;
pub mod monorepo;
mod plain;
pub mod project;
pub(crate) mod working_copy;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use asset::AssetOptions;
use baton_base::id::{ChunkHash, GroupName, Version};
use baton_release::header::SourceKind;
use baton_release::origin::Origin;
pub use checkouts::{CHECKOUTS_DIR, CheckoutDir, temporary_directory};
use contents::{CachedScan, DirectoryScan};
use git::{Checkout, Repository};
use image::ImageOptions;

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::problem::{self, Problem, ProblemKind};
use baton_files::access::FileAccess;
use baton_files::exclusions::Exclusions;
use baton_files::image::find_archive;
use baton_files::runnable::{SERVICE_FILE, read_service_file};

/// Length of a commit's id as git abbreviates it.
const SHORT_COMMIT_CHARS: usize = 7;

/// Files that are to become a release.
pub struct ReleaseSource {
    /// Path of a directory or a release file. It is absolute, because the node may have a different
    /// working directory than this command.
    pub path: PathBuf,
    /// Commit that the directory contains, if known.
    pub origin: Option<Origin>,
    /// Default version, derived from the commit.
    pub version: Option<Version>,
    /// Whether the files are a fresh checkout of a commit, or an equivalent copy of a working
    /// directory. Only such files are built.
    pub is_commit: bool,
    pub source_kind: SourceKind,
    /// Paths of a project that stay out because git ignores them.
    ignored: BTreeSet<PathBuf>,
    /// Upload of a plain release that has not been unpacked. `path` is an empty directory then.
    pub packed_upload: Option<ChunkHash>,
    scan: CachedScan,
    /// Keeps the temporary directory alive until the release is packed.
    _checkout: Option<CheckoutDir>,
}

impl ReleaseSource {
    pub fn from_local_path(location: &str) -> Result<Self, CommandError> {
        let mut path = canonical_path(location)?;
        // A file keeps the name that the user has typed. A link may lead into a cache of hashes.
        if let Ok(typed_path) = std::path::absolute(location)
            && path.is_file()
        {
            path = typed_path;
        }
        let origin = path.is_dir().then(|| git::origin_of(&path)).flatten();
        Ok(Self { origin, ..Self::new(path) })
    }

    fn new(path: PathBuf) -> Self {
        Self {
            path,
            origin: None,
            version: None,
            is_commit: false,
            source_kind: SourceKind::Project,
            ignored: BTreeSet::new(),
            packed_upload: None,
            scan: CachedScan::default(),
            _checkout: None,
        }
    }

    /// Returns a source whose `path` lies in a temporary directory, which is deleted with it.
    pub fn in_checkout(checkout: CheckoutDir, path: PathBuf) -> Self {
        Self { _checkout: Some(checkout), ..Self::new(path) }
    }

    /// Lets an empty directory stand for the `files` of an upload, of which the daemon makes a plain release.
    pub fn with_packed_upload(self, upload: ChunkHash, files: Vec<PathBuf>) -> Self {
        self.scan.get_or_scan(&self.path, |_| DirectoryScan::of_files(files));
        Self { packed_upload: Some(upload), source_kind: SourceKind::Plain, ..self }
    }

    /// Returns what the directory contains. Does blocking I/O the first time.
    pub fn scan(&self) -> Arc<DirectoryScan> {
        self.scan.get_or_scan(&self.path, DirectoryScan::new)
    }

    /// Takes over the files that another process has prepared for a build, so that they outlast it.
    pub fn take_over(
        files: &Path,
        origin: Option<Origin>,
        version: Option<Version>,
    ) -> Result<Self, CommandError> {
        let checkout = temporary_directory()?;
        let path = checkout.path().join("files");
        std::fs::rename(files, &path)
            .map_err(|error| CommandError::error(format!("{}: {error}", files.display())))?;
        Ok(Self { origin, version, is_commit: true, ..Self::in_checkout(checkout, path) })
    }

    /// Switches to a container image, if the options name one or the directory contains an image
    /// archive.
    ///
    /// The new source gets the `baton.toml` of this one. If there is none, it gets the file from
    /// the current release of `group`.
    pub async fn with_image(
        self,
        context: &ClientContext,
        options: &ImageOptions,
        group: Option<&GroupName>,
        server_architecture: impl Future<Output = Result<Option<String>, CommandError>>,
    ) -> Result<Self, CommandError> {
        let bundled_archive =
            find_archive(&self.path).filter(|_| image::check_definition(&self.path, "").is_ok());
        let Some(name) =
            &options.image.clone().or(bundled_archive.map(|path| path.display().to_string()))
        else {
            return Ok(self);
        };
        let directory = temporary_directory()?;
        let path = directory.path().to_owned();
        if let Some(text) = read_service_file(&self.path).map_err(CommandError::refused)? {
            FileAccess::Public.write(path.join(SERVICE_FILE), text).map_err(CommandError::error)?;
        } else if let Some(group) = group
            && let Some(source_version) =
                definition::copy_from_current_release(context, group, &path).await?
        {
            context.print_progress(|| {
                format!(
                    "using the baton.toml of release {source_version}, as {} has none",
                    self.path.display()
                )
            });
        }
        image::check_definition(&path, &self.path.to_string_lossy())?;
        context.print_progress(|| format!("reading the image {name}"));
        let version = self.version.or(Some(
            image::add_to_release(name, options.engine, &path, server_architecture).await?,
        ));
        Ok(Self { origin: self.origin, version, ..Self::in_checkout(directory, path) })
    }

    /// Prints the [problems](Self::problems) of the files, and refuses them if one blocks.
    pub fn check(
        &self,
        context: &ClientContext,
        version: Option<&Version>,
    ) -> Result<(), CommandError> {
        problem::report(context, &context.run_step("checking the files", || self.problems(version)))
    }

    /// Finds files that are not whole, or not those that `version` names. Skips commits, because they
    /// are checked when they are fetched. Does blocking I/O.
    pub fn problems(&self, version: Option<&Version>) -> Vec<Problem> {
        if self.is_commit {
            return Vec::new();
        } else if !self.path.is_dir() {
            return Vec::from_iter(artifact::check_file(&self.path));
        }
        let mut problems = contents::check(&self.path, &self.scan(), &self.ignored);
        problems.extend(self.needed_but_ignored());
        if self.is_directory_without_definition() {
            problems.extend(artifact::check_writers(&self.path));
        }
        let exclusions = Exclusions::load(&self.path).unwrap_or_default();
        let mut missing_paths = git::missing_paths(&self.path);
        missing_paths.retain(|path| {
            !exclusions.excludes_file(path)
                && !exclusions.excludes(path.components().as_path(), true)
        });
        problems.extend((!missing_paths.is_empty()).then(|| {
            ProblemKind::Source.blocker(format!(
                "this checkout lacks parts of its commit, and so would the release: {}. To get submodules: git submodule update --init \
                 --recursive. To end a sparse checkout: git sparse-checkout disable. If the service does not need them, add them to \
                 `exclude` in baton.toml",
                contents::summarize_paths(&missing_paths)
            ))
        }));
        // A shorter version may be a build number that happens to begin a commit's id.
        let named_commit = (version.filter(|version| version.as_str().len() >= SHORT_COMMIT_CHARS))
            .and_then(|version| git::commit_with_prefix(&self.path, version.as_str()));
        if let (Some(named_commit), Some(origin)) = (named_commit, &self.origin)
            && named_commit != origin.commit
        {
            problems.push(ProblemKind::Source.blocker(format!(
                "the version names the commit {named_commit}, but these files are from {}. Check that commit out, or choose another \
                 version. To go back to an earlier release, deploy its version without a directory",
                origin.commit
            )));
        }
        problems
    }

    /// Returns the files to pack or, if a build is requested, the files to run the build on.
    pub fn with_build(
        self,
        context: &ClientContext,
        should_build: bool,
        asset: &AssetOptions,
    ) -> Result<Self, CommandError> {
        match (should_build, self.is_commit) {
            (true, _) => self.for_build(context),
            (false, true) => Ok(self),
            // An asset is already built, and its directory can have any name, so the check for
            // unbuilt sources does not apply.
            (false, false) if asset.asset.is_some() => Ok(self),
            (false, false) => {
                definition::reject_unbuilt(&self.path)?;
                if baton_files::runnable::load_service_file(&self.path)
                    .is_ok_and(|it| it.build.is_some())
                {
                    context.print_progress(|| "the [build] of baton.toml is skipped, and the files are taken as they are. To run it, add --build".to_owned());
                }
                self.without_ignored(context)
            }
        }
    }

    /// Like [`Self::with_build`], for files that will be uploaded. Prints the paths that are left
    /// out of the upload.
    pub fn for_upload(
        self,
        context: &ClientContext,
        should_build: bool,
        asset: &AssetOptions,
    ) -> Result<Self, CommandError> {
        let is_copied = should_build && !self.is_commit;
        let (project_dir, member) = if is_copied {
            monorepo::build_root(&self)?
        } else {
            (self.path.clone(), PathBuf::new())
        };
        let is_taken_as_it_is = !should_build && !self.is_commit && project_dir.is_dir();
        let mut omitted_paths =
            if is_taken_as_it_is { self.scan().excluded.clone() } else { Vec::new() };
        let source = self.with_build(context, should_build, asset)?;
        if is_copied {
            let ignored_paths = working_copy::WorkingCopy::new(&project_dir)
                .and_then(|mut it| it.add_included(&member).and_then(|_| it.ignored_paths()))
                .map_err(CommandError::refused)?;
            omitted_paths.extend(
                ignored_paths
                    .into_iter()
                    .map(|(path, is_directory)| if is_directory { path.join("") } else { path }),
            );
            for path in contents::excluded_secrets(&project_dir, &source.path) {
                std::fs::remove_file(source.path.join(&path)).map_err(CommandError::error)?;
                omitted_paths.push(path);
            }
        }
        if !omitted_paths.is_empty() {
            context.print_progress(|| {
                format!("not uploaded: {}", baton_api::text::list_paths(&omitted_paths))
            });
        }
        source.warn_about_macos_files(context);
        Ok(source)
    }

    /// Warns about files that work only on macOS.
    pub fn warn_about_macos_files(&self, context: &ClientContext) {
        macos::warnings(&self.path, &self.scan())
            .iter()
            .for_each(|warning| context.console.warn(&format!("warning: {warning}")));
    }

    /// Copies the project to a temporary directory in which its `[build]` can run. A commit is
    /// already such a copy, and is used in place.
    pub fn for_build(self, context: &ClientContext) -> Result<Self, CommandError> {
        let display_path = self.path.display().to_string();
        let was_commit = self.is_commit;
        let mut source = Self { is_commit: true, ..self };
        if !source.path.is_dir() || !definition::needs_build(&source)? {
            return Err(CommandError::refused(format!(
                "{display_path} has no baton.toml with a [build]: remove --build"
            )));
        }
        if was_commit {
            return Ok(source);
        }
        let (root, member) = monorepo::build_root(&source)?;
        if root != source.path {
            context.print_progress(|| format!("the build gets all of {}", root.display()));
        }
        source.path = root;
        let checkout = temporary_directory()?;
        let path = checkout.path().join("files");
        let copy_error = |error| CommandError::refused(format!("{display_path}: {error}"));
        let mut working_copy = working_copy::WorkingCopy::new(&source.path).map_err(copy_error)?;
        let has_included = working_copy.add_included(&member).map_err(copy_error)?;
        context
            .run_step("copying the project", || {
                working_copy.copy(&path, &member.join(SERVICE_FILE))
            })
            .map_err(copy_error)?;
        if git::is_unreadable_repository(&source.path) {
            context.console.warn(&format!(
                "warning: git is missing, or refuses {display_path}, so the build gets no file that .gitignore names, not even a tracked one"
            ));
        }
        // The copy counts as modified unless git can show that it equals the commit.
        if let Some(origin) = &mut source.origin {
            origin.is_modified |= !working_copy.is_listed_by_git
                || has_included
                || git::has_untracked(&source.path)
                || !git::missing_paths(&source.path).is_empty()
                || !git::is_tracked(&source.path, &member.join(SERVICE_FILE))
                || (member != Path::new("")
                    && git::origin_of(&source.path).is_none_or(|it| it.is_modified));
        }
        let commit = source.origin.as_ref().filter(|it| !it.is_modified).map(Origin::short_commit);
        source.version = commit.and_then(|commit| commit.parse().ok());
        Ok(Self { path, _checkout: Some(checkout), ..source })
    }

    /// Fetches a commit, or the asset of a GitHub release if one is named.
    pub fn fetch(
        context: &ClientContext,
        repository: &Repository,
        asset: &AssetOptions,
    ) -> Result<Self, CommandError> {
        let Some(name) = &asset.asset else { return Self::check_out(context, repository) };
        let directory = temporary_directory()?;
        let (path, checkout) = asset.fetch(context, repository, name, directory.path())?;
        let (origin, version) = (Some(checkout.origin), Some(checkout.version));
        Ok(Self { origin, version, ..Self::in_checkout(directory, path) })
    }

    fn check_out(context: &ClientContext, repository: &Repository) -> Result<Self, CommandError> {
        context.print_progress(|| format!("fetching {repository}"));
        let checkout = temporary_directory()?;
        // The build must be able to read these files. The parent directory stays accessible only to
        // root.
        let path = checkout.path().join("files");
        FileAccess::Public.create_new_directory(&path).map_err(CommandError::error)?;
        let Checkout { origin, version, warning } = repository.check_out(context, &path)?;
        warning.inspect(|warning| context.console.warn(&format!("warning: {warning}")));
        context.print_progress(|| format!("commit {} by {}", origin.commit, origin.author));
        let (origin, version) = (Some(origin), Some(version));
        Ok(Self { origin, version, is_commit: true, ..Self::in_checkout(checkout, path) })
    }
}

/// Canonicalizes a path, which must exist.
pub fn canonical_path(location: &str) -> Result<PathBuf, CommandError> {
    let path = Path::new(location).canonicalize();
    path.map_err(|error| CommandError::refused(format!("{location}: {error}")))
}
