//! Read access to a project's files for framework detection: glob search, and size-limited reading.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

/// Read limit per file. Settings and package manifests are smaller.
const FILE_BYTES_MAX: u64 = 256 * 1024;

/// Limit on the paths that one pattern matches.
const MATCHES_MAX: usize = 200;

/// `*` does not match these directories, because they hold third-party code or tests.
const SKIPPED_DIRS: [&str; 6] = ["node_modules", "vendor", "venv", "env", "tests", "test"];

/// Package manifests, which mark the root of an application.
const MANIFESTS: [&str; 10] = [
    "package.json",
    "pyproject.toml",
    "requirements.txt",
    "Gemfile",
    "go.mod",
    "Cargo.toml",
    "composer.json",
    "pom.xml",
    "build.gradle",
    "mix.exs",
];

/// An application's sources.
pub(crate) struct Project {
    pub directory: PathBuf,
    /// Path from the root of the workspace, if the project is a member of one.
    pub member_path: Option<String>,
}

/// Returns whether a text can appear unquoted in a shell command, and contains no `..` that could
/// leave the project.
pub(super) fn is_shell_safe(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./=:@ ".contains(c))
        && !text.contains("..")
}

/// Decodes a file, and normalizes its line endings. Supports UTF-16, because `>` in Windows
/// PowerShell writes it.
fn decode(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.replace("\r\n", "\n").replace('\r', "\n")
}

impl Project {
    /// Creates a project that belongs to no workspace.
    pub(crate) fn standalone(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), member_path: None }
    }

    /// Returns the relative path to the workspace root, such as `../..`.
    pub(super) fn workspace_root(&self) -> String {
        self.member_path.as_ref().map_or(".".to_owned(), |member| {
            Vec::from_iter(member.split('/').map(|_| "..")).join("/")
        })
    }

    /// Returns the existing paths that match the space-separated `patterns`, in pattern order. A
    /// leading slash stands for the workspace root.
    pub(crate) fn find(&self, patterns: &str) -> Vec<String> {
        let expand = |pattern: &str| {
            let pattern = match pattern.strip_prefix('/') {
                Some(path_from_root) if self.member_path.is_some() => {
                    &format!("{}/{path_from_root}", self.workspace_root())
                }
                path_from_root => path_from_root.unwrap_or(pattern),
            };
            pattern.split('/').fold(vec![PathBuf::new()], |parents, name| {
                let matching_children = |parent: &PathBuf| {
                    Vec::from_iter(
                        self.matching_names(parent, name).iter().map(|it| parent.join(it)),
                    )
                };
                parents.iter().flat_map(matching_children).take(MATCHES_MAX).collect()
            })
        };
        patterns.split_whitespace().flat_map(expand).map(|it| it.display().to_string()).collect()
    }

    /// Returns whether git tracks a file.
    pub(super) fn is_tracked(&self, path: &str) -> bool {
        crate::git::is_tracked(&self.directory, Path::new(path))
    }

    /// Splits the directory's name into words of at least three characters.
    pub(super) fn name_words(&self) -> Vec<String> {
        let name = self.directory.file_name().unwrap_or_default().to_string_lossy();
        name.split(|it: char| !it.is_ascii_alphanumeric())
            .filter(|it| it.len() > 2)
            .map(str::to_owned)
            .collect()
    }

    pub(super) fn has_manifest(&self, directory: &str) -> bool {
        MANIFESTS.iter().any(|manifest| self.directory.join(directory).join(manifest).exists())
    }

    /// Returns whether a build would find this source of a `COPY`. For a glob, only its directory
    /// must exist.
    pub(super) fn has_source(&self, context: &str, source: &str) -> bool {
        // Container engines treat `..` at the root of the build context as the root itself.
        let parts = source
            .split('/')
            .skip_while(|it| matches!(*it, "." | ".."))
            .take_while(|it| !it.contains(['*', '?', '[']));
        let path = super::declarations::join_paths(context, &Vec::from_iter(parts).join("/"));
        path.is_some_and(|relative| {
            self.directory.join(&relative).exists()
                && (relative.is_empty() || !crate::git::is_ignored(&self.directory, &relative))
        })
    }

    /// Returns whether `path` is a tracked file, or a tracked directory with files. Hidden files do
    /// not count, because they only keep an empty directory in git.
    pub(super) fn has_tracked_files(&self, path: &str) -> bool {
        let has_files = self.directory.join(path).is_file()
            || !self.matching_names(Path::new(path), "*").is_empty();
        has_files && self.is_tracked(path)
    }

    /// Returns a file's text, including comments. Fails if the file exceeds the size limit.
    pub(super) fn read_whole(&self, path: &str) -> Result<String, String> {
        let path =
            Some(self.directory.join(path)).filter(|it| it.is_file()).ok_or("it is no file")?;
        let mut bytes = Vec::new();
        let read_result =
            File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        match read_result.map_err(|error| error.to_string())? as u64 > FILE_BYTES_MAX {
            true => Err(format!("it has more than {FILE_BYTES_MAX} bytes")),
            false => Ok(decode(&bytes)),
        }
    }

    /// Parses a JSON or TOML file. Returns `Null` if it is missing or invalid.
    pub(crate) fn read_structured(&self, path: &str) -> Value {
        let text = self.read_whole(path).unwrap_or_default();
        match path.ends_with(".json") {
            true => serde_json::from_str(&text).unwrap_or_default(),
            false => toml::from_str(&text).unwrap_or_default(),
        }
    }

    /// Returns the sorted names in a directory that match a pattern.
    fn matching_names(&self, directory: &Path, pattern: &str) -> Vec<String> {
        let directory = self.directory.join(directory);
        let Some((prefix, suffix)) = pattern.split_once('*') else {
            return Vec::from_iter(directory.join(pattern).exists().then(|| pattern.to_owned()));
        };
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let mut names = Vec::from_iter(entries.filter_map(|it| it.file_name().into_string().ok()));
        names.retain(|name| {
            let is_project_file = !name.starts_with(['.', '-'])
                && !name.starts_with("test_")
                && !SKIPPED_DIRS.contains(&name.as_str());
            is_project_file
                && is_shell_safe(name)
                && !name.contains(' ')
                && name.strip_prefix(prefix).is_some_and(|it| it.ends_with(suffix))
        });
        names.sort();
        names
    }

    /// Returns a file's text without comment lines. Returns an empty text if `path` is not a file.
    ///
    /// # Errors
    /// The file cannot be read, or is a manifest with invalid syntax. The message names the file.
    pub(super) fn read(&self, path: &str) -> Result<String, String> {
        let (full_path, mut bytes) = (self.directory.join(path), Vec::new());
        if !full_path.is_file() {
            return Ok(String::new());
        }
        let read_result = File::open(&full_path)
            .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
        let is_complete = read_result.map_err(|error| format!("{path} cannot be read: {error}"))?
            < FILE_BYTES_MAX as usize;
        let text = decode(&bytes);
        let text = text.as_str();
        let syntax_error = match path {
            "package.json" | "composer.json" if is_complete => {
                serde_json::from_str::<Value>(text).err().map(|it| it.to_string())
            }
            "Cargo.toml" | "pyproject.toml" if is_complete => {
                text.parse::<toml::Table>().err().map(|it| it.to_string())
            }
            _ => None,
        };
        if let Some(syntax_error) = syntax_error {
            return Err(format!("{path} cannot be read: {}", syntax_error.trim_end()));
        }
        // `#[` begins an attribute of Rust or PHP, and `//` the address of a registry in `.npmrc`.
        let is_comment = |line: &str| {
            (line.starts_with("//") && !path.ends_with(".npmrc"))
                || (line.starts_with('#') && !line.starts_with("#["))
        };
        Ok(text
            .lines()
            .filter(|it| !is_comment(it.trim_start()))
            .flat_map(|it| [it, "\n"])
            .collect())
    }
}
