//! Generates the directory trees that the demo releases as version 1 and version 2.

use baton_files::access::FileAccess;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use super::service::VERSION_FILE;

/// Number and size of the files in the generated tree: 1,000 files and some 66 MiB. As in real
/// releases, most files are small, and most bytes are in large files.
const FILES: [(usize, usize); 3] = [(900, 16 << 10), (90, 256 << 10), (10, 3 << 20)];

/// Number of files in a directory of the generated tree.
const FILES_PER_DIRECTORY: usize = 50;

/// Version 2 changes one file in this many. It replaces the middle half of each, which is a few
/// percent of all bytes.
const CHANGED_ONE_IN: usize = 20;

/// Bytes by which a changed file grows, so that the rest of the file shifts.
const GROWTH_BYTES: usize = 100;

/// Maximum number of bytes that are changed in one file.
const CHANGED_BYTES_MAX: usize = 16 << 20;

/// Maximum size and maximum number of the files that the clients request.
const REQUESTED_BYTES_MAX: u64 = 64 << 10;
const REQUESTED_FILES_MAX: usize = 200;

/// Values for the `baton.toml` of a version.
pub struct DemoServiceConfig<'a> {
    /// Path of the `baton` binary, which also runs the demo's service.
    pub executable: &'a Path,
    /// Time that the balancer may take to learn of a drain, in milliseconds.
    pub balancer_delay_ms: u64,
    /// Whether the service never becomes ready.
    pub bad: bool,
}

impl DemoServiceConfig<'_> {
    /// Returns the text of the `baton.toml`.
    pub fn text(&self) -> String {
        let program = toml::Value::String(self.executable.display().to_string());
        let bad = if self.bad { ", \"--bad\"" } else { "" };
        format!(
            "service = \"demo\"\n\n[run]\n\
             command = [{program}, \"demo-service\", \"--listen\", \"127.0.0.1:${{port}}\"{bad}]\n\n\
             [ready]\nhttp = \"http://127.0.0.1:${{port}}/ready\"\n\
             interval = \"100ms\"\ndeadline = \"10s\"\n\n\
             [drain]\nlisten = \"127.0.0.1:${{port}}\"\ntimeout = \"10s\"\n\
             balancer_delay = \"{}ms\"\n",
            self.balancer_delay_ms
        )
    }

    /// Makes `tree` deployable by adding the version file and the `baton.toml`.
    pub fn write(&self, tree: &Path, version: &str) -> io::Result<()> {
        FileAccess::Public.write(tree.join(VERSION_FILE), format!("{version}\n"))?;
        FileAccess::Public.write(tree.join("baton.toml"), self.text())
    }
}

/// Creates a tree of pseudo-random files, the same each time.
pub fn generate(tree: &Path) -> io::Result<()> {
    let sizes = FILES.iter().flat_map(|(count, bytes)| std::iter::repeat_n(*bytes, *count));
    let mut random = blake3::Hasher::new().update(b"baton demo").finalize_xof();
    let mut bytes = Vec::new();
    for (n, size) in sizes.enumerate() {
        let directory = tree.join(format!("part{:02}", n / FILES_PER_DIRECTORY));
        if n % FILES_PER_DIRECTORY == 0 {
            FileAccess::Public.ensure_directory(&directory)?;
        }
        bytes.resize(size, 0);
        random.fill(&mut bytes);
        FileAccess::Public.write(directory.join(format!("file{n:04}")), &bytes)?;
    }
    Ok(())
}

/// Copies a tree: directories, files with their modes, and symbolic links. Skips sockets and
/// devices.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    FileAccess::Public.ensure_directory(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (kind, to) = (entry.file_type()?, to.join(entry.file_name()));
        if kind.is_dir() {
            copy(&entry.path(), &to)?;
        } else if kind.is_symlink() {
            std::os::unix::fs::symlink(entry.path().read_link()?, to)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}

/// Returns the regular files of a tree with their sizes, ordered by path.
pub fn files(tree: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    let mut directories = vec![tree.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                directories.push(entry.path());
            } else if metadata.is_file() {
                files.push((entry.path(), metadata.len()));
            }
        }
    }
    files.sort();
    Ok(files)
}

/// Rewrites the middle of a few files and makes them longer, so that the rest of each file shifts.
pub fn change(tree: &Path) -> io::Result<()> {
    let mut random = blake3::Hasher::new().update(b"baton demo, version 2").finalize_xof();
    for (path, _) in files(tree)?.iter().step_by(CHANGED_ONE_IN) {
        let bytes = fs::read(path)?;
        let (head, rest) = bytes.split_at(bytes.len() / 4);
        let changed_len = (bytes.len() / 2).min(CHANGED_BYTES_MAX);
        let mut replacement = vec![0; changed_len + GROWTH_BYTES];
        random.fill(&mut replacement);
        let mut file = FileAccess::Public.create_file(path)?;
        file.write_all(head)?;
        file.write_all(&replacement)?;
        file.write_all(rest.get(changed_len..).unwrap_or_default())?;
    }
    Ok(())
}

/// Returns the request paths of small files in a tree.
pub fn request_paths(tree: &Path) -> io::Result<Vec<String>> {
    let all_files = files(tree)?;
    let small_files = all_files.iter().filter(|(_, bytes)| *bytes <= REQUESTED_BYTES_MAX);
    let is_url_safe =
        |path: &str| path.bytes().all(|b| b.is_ascii_alphanumeric() || b"/._-".contains(&b));
    let relative_paths = small_files.filter_map(|(path, _)| path.strip_prefix(tree).ok()?.to_str());
    let paths = relative_paths.filter(|path| is_url_safe(path)).map(|path| format!("/{path}"));
    Ok(paths.take(REQUESTED_FILES_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn temp_dir(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("btn-tree-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).unwrap();
        dir
    }

    #[test]
    fn generated_tree_is_large_and_version_2_changes_few_files() {
        let dir = temp_dir("made");
        let (one, two) = (dir.join("v1"), dir.join("v2"));
        generate(&one).unwrap();
        copy(&one, &two).unwrap();
        change(&two).unwrap();
        let (before, after) = (files(&one).unwrap(), files(&two).unwrap());
        assert!(before.len() >= 1000 && before.len() == after.len());
        assert!(before.iter().map(|(_, bytes)| bytes).sum::<u64>() >= 64 << 20);
        let same = |(a, b): &(&(PathBuf, u64), &(PathBuf, u64))| {
            fs::read(&a.0).unwrap() == fs::read(&b.0).unwrap()
        };
        let changed = before.iter().zip(&after).filter(|pair| !same(pair)).count();
        assert!((40..=60).contains(&changed), "{changed} files changed");
        assert!(request_paths(&one).unwrap().len() >= 100);
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn links_and_modes_survive_a_copy() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = temp_dir("copy");
        let (from, to) = (dir.join("a"), dir.join("b"));
        fs::create_dir_all(from.join("x")).unwrap();
        fs::write(from.join("x/run"), "#!").unwrap();
        fs::set_permissions(from.join("x/run"), fs::Permissions::from_mode(0o755)).unwrap();
        std::os::unix::fs::symlink("x/run", from.join("link")).unwrap();
        copy(&from, &to).unwrap();
        assert_eq!(to.join("link").read_link().unwrap(), Path::new("x/run"));
        assert_eq!(fs::metadata(to.join("x/run")).unwrap().permissions().mode() & 0o777, 0o755);
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn generated_baton_toml_parses() {
        for bad in [false, true] {
            let definition = DemoServiceConfig {
                executable: Path::new("/opt/a \"b\"/baton"),
                balancer_delay_ms: 900,
                bad,
            };
            let read = baton_spec::service::parse(&definition.text()).unwrap();
            let command = read.spec.unwrap().run.command;
            assert_eq!(command.first().unwrap(), "/opt/a \"b\"/baton");
            assert_eq!(command.contains(&"--bad".to_owned()), bad);
        }
    }
}
