//! Keeps what git ignores out of a project's release, as a build does.
//!
//! A directory is a project if the command runs in it without naming it, or if git tracks its
//! `baton.toml`. Any other directory has finished files, and is taken as it is.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::problem::{Problem, ProblemKind};
use baton_base::collect::CollectTree as _;
use baton_files::exclusions::{Exclusions, GIT_DIR};
use baton_files::runnable::{SERVICE_FILE, load_service_file};
use baton_spec::private_files::PrivateFile;
use baton_spec::service::{ReadinessProbe, ServiceFile};

use crate::working_copy::WorkingCopy;
use crate::{ReleaseSource, contents, git, temporary_directory};

/// Paths that a process or PHP needs, each with a file of the project and the text in it that shows so.
const NEEDED: [(&str, &str, &str); 11] = [
    ("public/build", "artisan", ""),
    ("public/storage", "artisan", ""),
    ("node_modules", "package.json", "\"dependencies\""),
    (".next", "package.json", "\"next\""),
    ("vendor", "composer.json", "\"require\""),
    ("config/master.key", "config/credentials.yml.enc", ""),
    (".env", "package.json", "\"dotenv\""),
    (".env", "composer.json", "dotenv"),
    (".env", "artisan", ""),
    (".env", "requirements.txt", "dotenv"),
    (".env", "pyproject.toml", "dotenv"),
];

const MANIFEST_BYTES_MAX: u64 = 1024 * 1024;

impl ReleaseSource {
    /// Finds the paths that stay out if these files are released without a build. Does blocking I/O.
    pub fn find_ignored(mut self, is_named: bool) -> Result<Self, CommandError> {
        let directory = &self.path;
        let is_project = self._checkout.is_none()
            && directory.join(SERVICE_FILE).is_file()
            && (!is_named
                || directory.join(GIT_DIR).exists()
                || git::is_tracked(directory, Path::new(SERVICE_FILE)));
        // Packing reports a mistake in the file.
        if let Some(file) = is_project.then(|| load_service_file(directory).ok()).flatten() {
            let error = |error| CommandError::refused(format!("{}: {error}", directory.display()));
            self.ignored = ignored_paths(directory, &file).map_err(error)?;
        }
        Ok(self)
    }

    /// Refuses a release that would lack something that it needs to run.
    pub(crate) fn needed_but_ignored(&self) -> Option<Problem> {
        let spec = load_service_file(&self.path).ok().filter(|_| !self.ignored.is_empty())?.spec?;
        let root = Path::new(spec.site.root.as_deref().unwrap_or_default());
        let is_static = spec.is_files_only && !self.path.join("composer.json").exists();
        let has_text = |file: &str, text: &str| {
            baton_files::text_file::read(&self.path.join(file), MANIFEST_BYTES_MAX)
                .is_ok_and(|it| it.contains(text))
        };
        let link_targets =
            WorkingCopy::new(&self.path).and_then(|it| it.link_targets()).unwrap_or_default();
        let is_needed = |path: &&PathBuf| {
            let is_asset = path.extension().is_some_and(|it| it == "css" || it == "js");
            if link_targets.iter().any(|target| target.starts_with(path))
                || spec.is_files_only && is_asset && path.starts_with(root)
            {
                return true;
            }
            let is_for_node = path.ends_with("node_modules") || path.ends_with(".next");
            let is_run = if is_for_node { !spec.is_files_only } else { !is_static };
            is_run
                && NEEDED
                    .iter()
                    .any(|(needed, file, text)| *path == Path::new(needed) && has_text(file, text))
                || spec.is_files_only
                    && ["index.html", "index.php"].iter().any(|it| **path == root.join(it))
        };
        let needed =
            Vec::from_iter(self.ignored.iter().filter(is_needed).map(|it| format!("{it:?}")))
                .join(", ");
        (!needed.is_empty()).then(|| {
            ProblemKind::Source.blocker(format!(
                "the release would lack what git ignores, and the service needs {needed}. To release that, write at the top of \
                 baton.toml: include = [{needed}]. If the servers or the group's variables provide it, add it to `exclude`"
            ))
        })
    }

    /// Returns the same files without the ignored paths, in a temporary directory if there are any.
    pub fn without_ignored(self, context: &ClientContext) -> Result<Self, CommandError> {
        if self.ignored.is_empty() {
            return Ok(self);
        }
        context.print_progress(|| {
            let paths = Vec::from_iter(self.ignored.iter().cloned());
            format!("left out, because git ignores them: {}", baton_api::text::list_paths(&paths))
        });
        let checkout = temporary_directory()?;
        let path = checkout.path().join("files");
        let exclusions = Exclusions::load(&self.path).map_err(CommandError::refused)?;
        let is_left_out = |path: &Path, is_directory| {
            path.ends_with(GIT_DIR)
                || self.ignored.contains(path)
                || exclusions.excludes(path, is_directory)
        };
        link_tree(&self.path, &path, is_left_out)
            .map_err(|error| CommandError::refused(format!("{}: {error}", self.path.display())))?;
        Ok(Self { path, ignored: BTreeSet::new(), _checkout: Some(checkout), ..self })
    }
}

/// Returns the outermost paths that git ignores, and that `baton.toml` neither names nor excludes.
fn ignored_paths(directory: &Path, file: &ServiceFile) -> io::Result<BTreeSet<PathBuf>> {
    let mut working_copy = WorkingCopy::new(directory)?;
    working_copy.add_included(Path::new(""))?;
    let (exclusions, named) = (Exclusions::load(directory).unwrap_or_default(), named_paths(file));
    let stays_out = |(path, is_directory): &(PathBuf, bool)| {
        // The user has run the build, so any other ignored path may be its result.
        let is_secret = || {
            contents::is_env_file(path)
                || PrivateFile::classify(&path.to_string_lossy()) == Some(PrivateFile::Secret)
        };
        (file.build.is_none()
            || if *is_directory {
                path.to_string_lossy().ends_with("secrets")
            } else {
                is_secret()
            })
            && !exclusions.excludes(path, *is_directory)
            && !named.iter().any(|named_path| named_path.starts_with(path))
    };
    Ok(working_copy
        .ignored_paths()?
        .into_iter()
        .filter(stays_out)
        .map(|(path, _)| path)
        .collect_set())
}

/// Returns each word of `baton.toml` that may be a path of the release.
fn named_paths(file: &ServiceFile) -> Vec<PathBuf> {
    let mut words = vec![SERVICE_FILE.to_owned()];
    if let Some(spec) = &file.spec {
        let probe = if let ReadinessProbe::Command(command) = &spec.ready.probe {
            Some(command)
        } else {
            None
        };
        let commands = spec.processes().map(|run| &run.command).chain(probe);
        let commands = commands
            .chain(spec.tasks.iter().map(|it| &it.command))
            .chain(spec.jobs.iter().map(|it| &it.command));
        words.extend(commands.flatten().flat_map(|it| it.split([' ', '='])).map(str::to_owned));
        words.extend(spec.assets.iter().map(|path| path.as_str().to_owned()));
        words.extend(
            spec.site.root_and_fallback().map(|(_, path)| path).chain(spec.site.open.clone()),
        );
    }
    words.iter().map(|word| word.trim_start_matches("./").into()).collect()
}

/// Repeats the tree `from` at `to`, by hard links where the file systems allow them.
fn link_tree(from: &Path, to: &Path, is_left_out: impl Fn(&Path, bool) -> bool) -> io::Result<()> {
    let mut pending = vec![PathBuf::new()];
    while let Some(parent) = pending.pop() {
        let mode = from.join(&parent).metadata()?.permissions().mode() | 0o700;
        baton_files::access::create_directory_with_mode(&to.join(&parent), mode & 0o777)?;
        for entry in fs::read_dir(from.join(&parent))? {
            let entry = entry?;
            let (path, kind) = (parent.join(entry.file_name()), entry.file_type()?);
            if is_left_out(&path, kind.is_dir()) {
                continue;
            } else if kind.is_dir() {
                pending.push(path);
            } else if kind.is_symlink() {
                let target = fs::read_link(entry.path())?;
                symlink(
                    target.strip_prefix(from).map_or(target.clone(), |it| to.join(it)),
                    to.join(path),
                )?;
            } else {
                baton_files::walk::check_file(&entry.path(), &entry.metadata()?)
                    .map_err(io::Error::other)?;
                let copy = |error| {
                    if kind.is_file() {
                        fs::copy(entry.path(), to.join(&path)).map(drop)
                    } else {
                        Err(error)
                    }
                };
                fs::hard_link(entry.path(), to.join(&path)).or_else(copy)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROJECT: &str = "git init -q; printf '.env\\n*.key\\ndist\\nnode_modules\\nlogs\\nsecrets\\n' >.gitignore
        mkdir dist node_modules logs secrets; touch .env tls.key dist/app.js dist/a.key node_modules/a logs/a secrets/a new.js
        printf 'exclude = [\"logs\"]\\nrun.command = [\"node\", \"./dist/app.js\"]\\nready.tcp = 80\\n' >baton.toml";

    /// Returns the ignored paths of `directory`, and the refusal.
    fn found(script: &str, directory: &str) -> (String, Option<String>) {
        let top = tempfile::tempdir().unwrap();
        let script = format!("{PROJECT}\n{script}");
        assert!(
            std::process::Command::new("sh")
                .args(["-ec", &script])
                .current_dir(&top)
                .status()
                .unwrap()
                .success()
        );
        let source = ReleaseSource::from_local_path(top.path().join(directory).to_str().unwrap());
        let source = source.unwrap().find_ignored(true).unwrap();
        let paths = Vec::from_iter(source.ignored.iter().map(|it| it.display().to_string()));
        (paths.join(" "), source.needed_but_ignored().map(|it| it.problem))
    }

    #[test]
    fn ignored_paths_stay_out_unless_the_definition_names_them() {
        assert_eq!(found("", "."), (".env node_modules secrets tls.key".to_owned(), None));
        assert_eq!(
            found("sed -i '1i include = [\"tls.key\"]' baton.toml", ".").0,
            ".env node_modules secrets"
        );
    }

    #[test]
    fn finished_files_are_taken_as_they_are() {
        assert_eq!(found("cp baton.toml .gitignore dist", "dist").0, "");
        assert_eq!(
            found("echo 'build.command = [\"make\"]' >>baton.toml", ".").0,
            ".env secrets tls.key"
        );
    }

    #[test]
    fn ignored_libraries_and_targets_of_links_stop_the_release() {
        let (_, refusal) = found("echo '{\"dependencies\": {}}' >package.json", ".");
        assert!(refusal.unwrap().contains("include = [\"node_modules\"]"));
        let (_, refusal) = found("ln -s secrets/a link", ".");
        assert!(refusal.unwrap().contains("include = [\"secrets\"]"));
    }
}
