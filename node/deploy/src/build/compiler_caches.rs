//! Caches that compilers write among a project's files. Each build has a new copy of the sources,
//! so baton moves these caches in before the build's command, and out again before the release is
//! made.
//!
//! All of this runs as root, while no process of the build is left, and follows no link.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use baton_base::collect::CollectTree as _;
use baton_files::access::FileAccess;
use baton_files::remove::tree as remove;
use baton_host::kernel;
use ignore::WalkBuilder;

use super::install_cache::{copy, is_directory, is_inside};

/// Name of the caches' directory, beside the installation of a group.
pub(super) const DIRECTORY: &str = "compilers";

/// Entries of `DIRECTORY`. If the key is missing, a build is using the files, or was killed.
const FILES: &str = "files";
const KEY: &str = "key";

/// Files that mark the root of a project, each with the patterns of the caches below that root. `*`
/// matches any name, and `|` separates alternative names.
///
/// No pattern covers a whole `.cache`: Puppeteer keeps its browser in `node_modules/.cache`, and
/// Next.js keeps fetched data in its cache, which would give the next build stale pages.
const CACHES: [(&[&str], &[&str]); 3] = [
    (
        &["package.json"],
        &[
            ".next/cache/webpack|turbopack|swc|eslint|.tsbuildinfo|.rscinfo",
            "node_modules/.vite",
            "node_modules/.cache/vite|imagetools|webpack|babel-loader|default-production",
            "node_modules/.astro/assets",
            ".angular/cache",
        ],
    ),
    (
        &["Cargo.toml"],
        &[
            "target/*/.fingerprint|deps|build|incremental",
            "target/*/release|debug/.fingerprint|deps|build|incremental",
        ],
    ),
    (&["settings.gradle", "settings.gradle.kts"], &[".gradle"]),
];

/// Depth down to which a repository is searched for projects, as in `apps/shop/web/package.json`.
const DEPTH_MAX: usize = 4;

/// Caches of one group, during a build.
pub(super) struct CompilerCaches {
    directory: PathBuf,
    checkout: PathBuf,
    /// Project roots in the checkout, each with a pattern of its caches.
    patterns: Vec<(PathBuf, &'static str)>,
    /// Paths that match a pattern, but belong to the sources or the installation.
    preexisting: Vec<PathBuf>,
    /// Identifies the inputs of the build. Caches are reused only by a build with the same key.
    key: String,
}

impl CompilerCaches {
    /// Finds the projects in the sources. Call it before the installed files are added.
    /// `install_dir` holds the group's installation.
    pub(super) fn find(install_dir: &Path, checkout: &Path) -> io::Result<Self> {
        let source_files = |depth| {
            let mut walk = WalkBuilder::new(checkout);
            walk.standard_filters(false).max_depth(depth);
            let entries = walk.filter_entry(|entry| entry.file_name() != "node_modules").build();
            entries.flatten().filter(|entry| entry.file_type().is_some_and(|kind| kind.is_file()))
        };
        let mut patterns = Vec::new();
        for file in source_files(Some(DEPTH_MAX)) {
            let project_root = file
                .path()
                .parent()
                .and_then(|project_root| project_root.strip_prefix(checkout).ok());
            let is_marker = |name: &&str| file.file_name() == *name;
            let caches = CACHES.iter().find(|(markers, _)| markers.iter().any(is_marker));
            if let Some((project_root, (_, caches))) = project_root.zip(caches) {
                patterns.extend(caches.iter().map(|cache| (project_root.to_owned(), *cache)));
            }
        }
        // Touch all sources, because Cargo does not recompile a source that is older than its
        // cache. Sources that have waited for another build are older than that build's cache, and
        // would be released with its code.
        let now = SystemTime::now();
        source_files(None).try_for_each(|file| File::open(file.path())?.set_modified(now))?;
        let (directory, checkout) = (install_dir.join(DIRECTORY), checkout.to_owned());
        Ok(Self { directory, checkout, patterns, preexisting: Vec::new(), key: String::new() })
    }

    /// Moves the caches of the last build into the checkout, if that build had the same `key`.
    pub(super) fn restore(&mut self, key: &str) -> io::Result<()> {
        // Make the project's patches part of the key. webpack only looks at the version of a
        // package, so it would otherwise ship the old code after a patch has changed.
        let patch_paths = self
            .patterns
            .iter()
            .map(|(project_root, _)| self.checkout.join(project_root).join("patches"));
        let patch_dirs = patch_paths.filter(|path| is_directory(path)).collect_set();
        let patch_hashes: Result<Vec<_>, _> =
            patch_dirs.iter().map(|path| super::sources::hash(path)).collect();
        let key =
            format!("{key} {:?}", patch_hashes.map_err(|error| io::Error::other(error.message))?);
        (self.preexisting, self.key) = (self.caches_in(&self.checkout), key.clone());
        let (files, key_file) = (self.directory.join(FILES), self.directory.join(KEY));
        if fs::read_to_string(&key_file).is_ok_and(|stored_key| stored_key == key) {
            remove(&key_file)?;
            for cache in self.caches_in(&files) {
                // A command may mistake an existing `node_modules` for a complete installation.
                let lacks_modules = cache.ancestors().any(|parent| {
                    parent.ends_with("node_modules") && !is_directory(&self.checkout.join(parent))
                });
                if !lacks_modules {
                    transfer(&files, &self.checkout, &cache)?;
                }
            }
        }
        remove(&self.directory)
    }

    /// Takes the caches out of the checkout, and keeps them for the next build.
    pub(super) fn save(&self) -> io::Result<()> {
        let (files, caches) = (self.directory.join(FILES), self.caches_in(&self.checkout));
        if caches.is_empty() {
            return Ok(());
        }
        let save_result = FileAccess::Private
            .ensure_directory(&files)
            .and_then(|()| {
                caches.iter().try_for_each(|cache| transfer(&self.checkout, &files, cache))
            })
            // Sync before the key is written. Otherwise a compiler could use a file that a power
            // cut has left incomplete.
            .and_then(|()| kernel::sync_file_system(&File::open(&files)?))
            .and_then(|()| FileAccess::Private.write(self.directory.join(KEY), &self.key));
        // A cache may hold secrets of the build, so it also stays out of the release if it cannot
        // be kept.
        caches.iter().try_for_each(|cache| remove(self.checkout.join(cache))).and(save_result)
    }

    /// Returns the paths of the caches below `root`, without following links.
    fn caches_in(&self, root: &Path) -> Vec<PathBuf> {
        let mut caches = Vec::new();
        for (project_root, pattern) in
            self.patterns.iter().filter(|(project_root, _)| is_inside(root, project_root))
        {
            let mut paths = vec![project_root.clone()];
            for names in pattern.split('/') {
                paths.retain(|path| is_directory(&root.join(path)));
                let matches = |parent: &PathBuf| match names {
                    "*" => {
                        let entries = root.join(parent).read_dir().into_iter().flatten().flatten();
                        Vec::from_iter(entries.map(|entry| parent.join(entry.file_name())))
                    }
                    names => names.split('|').map(|name| parent.join(name)).collect(),
                };
                paths = paths.iter().flat_map(matches).collect();
            }
            // Other tools write their results below `target`, too.
            if pattern.starts_with("target/") && root == self.checkout {
                paths.retain(|path| root.join(path).with_file_name(".cargo-lock").exists());
            }
            caches.extend(paths);
        }
        caches.retain(|path| {
            root.join(path).symlink_metadata().is_ok() && !self.preexisting.contains(path)
        });
        caches.sort();
        caches.dedup_by(|inner, outer| inner.starts_with(outer));
        caches
    }
}

/// Deletes the caches beside the installation in `install_dir`.
pub(super) fn discard(install_dir: &Path) -> io::Result<()> {
    super::install_cache::discard(install_dir, &install_dir.join(DIRECTORY))
}

/// Moves `path` from the tree `from` into the tree `to`, unless a file or link blocks it. Across
/// file systems, `from` keeps a copy.
fn transfer(from: &Path, to: &Path, path: &Path) -> io::Result<()> {
    let (owner, mut parent) = (to.metadata()?, to.to_owned());
    for name in path.parent().into_iter().flatten() {
        parent.push(name);
        match parent.symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => {}
            Ok(_) => return Ok(()),
            Err(_) => {
                FileAccess::Public.create_new_directory(&parent)?;
                lchown(&parent, Some(owner.uid()), Some(owner.gid()))?;
            }
        }
    }
    let source = from.join(path);
    match fs::rename(&source, to.join(path)) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            copy(source.parent().unwrap_or(from), &parent, &[path.file_name().unwrap_or_default()])
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::super::install_cache::tests::run;
    use super::*;

    /// Returns the output of a build, and the files of its release.
    fn build(root: &Path, key: &str, sources: &str, command: &str) -> [String; 2] {
        let checkout = root.join("checkout");
        remove(&checkout).unwrap();
        run(&checkout, sources);
        let mut caches = CompilerCaches::find(&root.join("kept"), &checkout).unwrap();
        caches.restore(key).unwrap();
        let output = run(&checkout, &format!("({command}) | xargs"));
        caches.save().unwrap();
        [output, run(&checkout, "find . -type f | sort | xargs")].map(|text| text.trim().to_owned())
    }

    #[test]
    fn cache_is_restored_for_the_same_key_but_fetched_data_is_not() {
        let root = tempfile::tempdir().unwrap();
        let command =
            "mkdir -p app/.next/cache && cd app/.next/cache && mkdir -p webpack fetch-cache
            echo code >>webpack/0; echo data >>fetch-cache/0; cat webpack/0 fetch-cache/0";
        for (key, seen) in [("a", "code data"), ("a", "code code data"), ("b", "code data")] {
            let built = build(root.path(), key, "mkdir app; touch app/package.json", command);
            assert_eq!(built, [seen, "./app/.next/cache/fetch-cache/0 ./app/package.json"]);
        }
    }

    #[test]
    fn sources_at_a_cache_path_stay_and_no_link_is_followed() {
        let root = tempfile::tempdir().unwrap();
        run(root.path(), "mkdir -p outside/cache empty; echo foreign >outside/cache/file");
        let build = |sources: &str, command: &str| {
            build(root.path(), "", &format!("touch package.json; {sources}"), command)
        };
        let fill = "mkdir -p .angular/cache; echo one >>.angular/cache/file";
        build("", fill);
        assert_eq!(
            build(fill, "cat .angular/cache/*"),
            ["one", "./.angular/cache/file ./package.json"]
        );
        build("", fill);
        build("ln -s ../empty .angular", "true");
        build("", "ln -s ../outside .angular");
        run(root.path(), "test -e outside/cache/file; rmdir empty");
    }

    #[test]
    fn cargo_compiles_a_changed_source_that_is_older_than_its_cache() {
        let root = tempfile::tempdir().unwrap();
        for (text, cached) in [("one", ""), ("two", "cached ")] {
            let sources = format!(
                r#"mkdir src; printf '[package]\nname = "shop"\nedition = "2021"\n' >Cargo.toml
                echo 'fn main() {{ println!("{text}") }}' >src/main.rs; touch -d yesterday src/main.rs"#
            );
            let command = "test ! -e target/debug/build || echo cached
                env -u RUSTC_WORKSPACE_WRAPPER cargo run -q --offline --target-dir target";
            let [output, files] = build(root.path(), "", &sources, command);
            assert_eq!(output, format!("{cached}{text}"));
            assert!(
                files.contains("./target/debug/shop ") && !files.contains("/build/"),
                "{files}"
            );
        }
    }
}
