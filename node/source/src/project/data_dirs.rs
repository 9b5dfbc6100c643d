//! Guesses where an application stores data, from its container volumes and its `.gitignore` files.
//!
//! These directories go into `persist`, the paths that survive a deployment. A directory with code
//! must not: it would hide the code of later releases.

use std::path::{Path, PathBuf};

use super::declarations::{Declarations, join_paths};
use super::dependencies::Dependencies;
use super::dockerfile_candidates::DockerfileCandidate;
use super::files::{Project, is_shell_safe};
use super::proposal::ServiceProposal;

/// An ignored directory with one of these names probably holds data.
const DATA_DIR_NAMES: [&str; 10] = [
    "data",
    "var",
    "db",
    "storage",
    "files",
    "uploads",
    "upload",
    "media",
    "attachments",
    "instance",
];

/// The subset that no `.gitignore` template contains, so the project has added them on purpose.
const UPLOAD_DIR_NAMES: [&str; 3] = ["uploads", "upload", "attachments"];

/// Extensions of source files and templates. A directory with such a file is part of the
/// application.
const CODE_EXTENSIONS: [&str; 36] = [
    "cjs", "cs", "erb", "ex", "exs", "go", "java", "js", "json", "jsx", "kt", "lua", "mjs", "php",
    "pl", "prisma", "py", "rake", "rb", "rs", "scala", "sh", "sql", "svelte", "ts", "tsx", "vue",
    "ejs", "haml", "hbs", "j2", "jinja", "phtml", "pug", "tpl", "twig",
];

/// Limit on the search for code in a directory that git cannot list.
const ENTRIES_MAX: usize = 10_000;

/// Size limit for a placeholder `index.php`, which only stops a web server from listing its
/// directory.
const PLACEHOLDER_BYTES_MAX: usize = 100;

/// Directories that a build writes. A volume there would hide the next release's files.
const BUILD_OUTPUT_DIRS: [&str; 6] =
    ["node_modules", "static", "staticfiles", "assets", "bundle", "dist"];

pub(super) fn is_build_output(path: &str) -> bool {
    BUILD_OUTPUT_DIRS.iter().any(|it| Path::new(path).ends_with(it))
}

pub(super) fn has_data_dir_name(path: &str) -> bool {
    path.rsplit('/').next().is_some_and(|name| DATA_DIR_NAMES.contains(&name))
}

/// Returns any code file below `directory` that git tracks or would add.
fn find_code_file(project: &Project, directory: &str) -> Option<PathBuf> {
    let is_code = |file: &PathBuf| {
        let is_placeholder = file.ends_with("index.php")
            && project.read_whole(&file.to_string_lossy()).is_ok_and(|text| {
                text.len() <= PLACEHOLDER_BYTES_MAX
                    && !text.contains("require")
                    && !text.contains("include")
            });
        file.extension()
            .is_some_and(|extension| CODE_EXTENSIONS.iter().any(|code| extension == *code))
            && !is_placeholder
    };
    let full_path = project.directory.join(directory);
    // A downloaded archive has no repository, but its `.gitignore` still separates code from data.
    let list_without_git = || {
        let mut walk = ignore::WalkBuilder::new(&full_path);
        let entries = walk.require_git(false).git_global(false).build().flatten().take(ENTRIES_MAX);
        entries
            .filter_map(|entry| Some(entry.path().strip_prefix(&full_path).ok()?.to_owned()))
            .collect()
    };
    let files = full_path
        .is_dir()
        .then(|| crate::git::files(&full_path).unwrap_or_else(list_without_git))?;
    files.iter().map(|file| Path::new(directory).join(file)).find(is_code)
}

pub(super) fn has_code(project: &Project, directory: &str) -> bool {
    find_code_file(project, directory).is_some()
}

/// Returns the outermost directories below `directory` that have no code.
fn code_free_dirs(project: &Project, directory: &str) -> Vec<String> {
    let subdirectories = project.find(&format!("{directory}/*")).into_iter();
    let subdirectories = subdirectories.filter(|path| {
        project.directory.join(path).symlink_metadata().is_ok_and(|metadata| metadata.is_dir())
    });
    subdirectories
        .flat_map(|path| {
            if has_code(project, &path) { code_free_dirs(project, &path) } else { vec![path] }
        })
        .collect()
}

/// Returns whether a volume would hide the code of later releases.
pub(super) fn hides_code(project: &Project, volume: &str, workdir: Option<&str>) -> bool {
    is_build_output(volume)
        || workdir.is_some_and(|workdir_path| {
            workdir_path != "/" && Path::new(workdir_path).starts_with(volume)
        })
        || project_path(project, volume, workdir).is_some_and(|path| has_code(project, &path))
}

/// Describes a volume that is not used because of [`hides_code`].
pub(super) fn hides_code_note(volume: &str, file: &str) -> String {
    format!(
        "the volume {volume} of {file}, which would hide the files of later releases. If the service keeps data below it, add that directory to --persist"
    )
}

/// Maps a path in the container to the corresponding path in the project, using `WORKDIR` if it is
/// known.
fn project_path(project: &Project, volume: &str, workdir: Option<&str>) -> Option<String> {
    let path_in_workdir = workdir
        .and_then(|workdir_path| Path::new(volume).strip_prefix(workdir_path).ok()?.to_str());
    let suffixes = volume.match_indices('/').filter_map(|(at, _)| volume.get(at + 1..));
    // Skip top-level volumes such as `/data`: the application uses them only because a variable of
    // the image points there.
    let existing_suffix = suffixes
        .skip(1)
        .find(|suffix| !suffix.is_empty() && project.directory.join(suffix).is_dir());
    // A log directory is often named after the application, like its source package, so a match
    // means nothing.
    let existing_suffix = existing_suffix.filter(|_| !volume.starts_with("/var/log/"));
    join_paths("", path_in_workdir.or(existing_suffix)?).filter(|path| !path.is_empty())
}

/// Returns the directories that hold data according to the `.gitignore` files. Some may also
/// contain code.
pub(super) fn ignored_data_dirs(project: &Project) -> Vec<String> {
    // The usual template for Python has `var`, `instance` and `media`, whether the project uses
    // them or not.
    let has_database = Dependencies::read(project).sqlite_driver().is_some();
    let mut data_dirs = Vec::new();
    for file in project.find(".gitignore */.gitignore */*/.gitignore") {
        let (parent, text) =
            (file.trim_end_matches(".gitignore"), project.read(&file).unwrap_or_default());
        for line in
            text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('!'))
        {
            let Some(path) = join_paths(parent, line) else { continue };
            let parts = Vec::from_iter(path.split('/'));
            let data_components =
                parts.iter().enumerate().filter(|(_, part)| DATA_DIR_NAMES.contains(part));
            let mut directories =
                data_components.map(|(index, _)| parts.get(..=index).unwrap_or_default().join("/"));
            // `/db/*.sqlite3` says nothing of the rest of `db`.
            let ignored_path = path.trim_end_matches(['*', '/']);
            let directory = directories
                .find(|directory| directory == ignored_path || !has_code(project, directory));
            let Some(directory) = directory else { continue };
            let is_for_uploads =
                UPLOAD_DIR_NAMES.iter().any(|name| Path::new(&directory).ends_with(name))
                    && !directory.contains('*');
            // A pattern without a slash matches at any depth.
            let mut nested_dirs = Vec::new();
            if is_for_uploads && UPLOAD_DIR_NAMES.contains(&line.trim_end_matches('/')) {
                let name = line.trim_end_matches('/');
                nested_dirs = project.find(&format!("{parent}*/{name} {parent}*/*/{name}"));
                nested_dirs.retain(|path| crate::git::is_ignored(&project.directory, path));
            }
            // A fresh clone has no uploads yet.
            let is_used = has_database
                || project.directory.join(&directory).is_dir()
                || is_for_uploads && nested_dirs.is_empty();
            data_dirs.extend(is_used.then_some(directory).into_iter().chain(nested_dirs));
        }
    }
    data_dirs
}

impl ServiceProposal {
    /// Replaces each `persist` directory that contains code by its subdirectories without code.
    /// Otherwise later releases could not change that code.
    fn narrow_persist_around_code(&mut self, project: &Project) {
        for path in std::mem::take(&mut self.merged.persist) {
            let Some(file) = find_code_file(project, &path) else {
                self.merged.persist.push(path);
                continue;
            };
            self.merged.persist.extend(code_free_dirs(project, &path));
            self.merged.stores_data_in_files = true;
            self.merged.warns.push(format!(
                "{path} is not in --persist as a whole, because that would hide later changes of {}. Add each directory below it in which the application writes",
                file.display()
            ));
        }
    }

    /// Adds the data directories to `persist`, and reports the volumes that match no path in the
    /// project.
    pub(super) fn add_data_dirs(
        &mut self,
        project: &Project,
        declarations: &[Declarations],
        image: Option<&DockerfileCandidate>,
    ) {
        let workdir = image.and_then(|image| image.stage.directory.as_deref());
        let image_volumes = image.iter().flat_map(|candidate| {
            candidate.stage.volumes.iter().map(|path| (path, &candidate.build.dockerfile))
        });
        let declared_volumes = declarations.iter().flat_map(|declaration| {
            declaration
                .volumes
                .iter()
                .chain(&declaration.unsupported_volumes)
                .map(|path| (path, &declaration.file))
        });
        let mut candidates = Vec::new();
        for (volume, file) in image_volumes.chain(declared_volumes) {
            let relative_path = project_path(project, volume, workdir);
            match relative_path.filter(|path| !self.is_static() && !path.contains(' ')) {
                _ if hides_code(project, volume, workdir) => self.unused_declarations.push(hides_code_note(volume, file)),
                Some(path) => candidates.push((path, file.as_str())),
                None => self.unused_declarations.push(format!(
                    "the volume {volume} of {file}. If the service writes there, add that directory to --persist"
                )),
            }
        }
        candidates.extend(
            ignored_data_dirs(project)
                .into_iter()
                .filter(|_| !self.is_static())
                .map(|path| (path, ".gitignore")),
        );
        let mut persisted_descriptions = Vec::new();
        for (path, file) in candidates {
            let merged = &mut self.merged;
            let overlaps = |other: &String| {
                Path::new(other).starts_with(&path) || Path::new(&path).starts_with(other)
            };
            let is_covered =
                merged.persist.iter().chain(&merged.writable).chain(&merged.assets).any(overlaps);
            if !is_covered && is_shell_safe(&path) && !path.contains([' ', '=', '@', ':']) {
                persisted_descriptions
                    .extend((!has_code(project, &path)).then(|| format!("{path} ({file})")));
                merged.persist.push(path);
            }
        }
        self.narrow_persist_around_code(project);
        if !persisted_descriptions.is_empty() {
            self.merged.assumes.push(format!(
                "the application keeps data in {}, so --persist has that",
                persisted_descriptions.join(", ")
            ));
        } else if self.merged.writes_among_sources && self.merged.persist.is_empty() {
            self.merged
                .unknown
                .push("where the application writes. Add those paths to --persist".to_owned());
        }
    }
}
