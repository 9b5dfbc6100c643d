//! Hashes the source files of a build, so that an earlier build of the same files can be reused.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use baton_base::id::ChunkHash;
use ignore::WalkBuilder;

use baton_api::exit::CommandError;
use baton_files::exclusions::GIT_DIR;
use baton_files::parallel;
use baton_files::runnable::SERVICE_FILE;

/// Mode bits that are hashed: the file type, and the permissions that a release can have.
const MODE_BITS: u32 = 0o170_755;

/// Hash of the files of a project, without its `baton.toml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SourcesHash(blake3::Hash);

impl SourcesHash {
    /// Returns the hash of the files together with the text of a `baton.toml`.
    pub(super) fn with_definition(self, definition: &str) -> ChunkHash {
        ChunkHash(*blake3::keyed_hash(self.0.as_bytes(), definition.as_bytes()).as_bytes())
    }
}

/// Hashes the path, type, mode and content of everything in a directory. Times and owners differ in
/// each checkout, and are ignored. Unlike packing, this accepts any file name, because the release
/// may contain only the build's output. Does blocking I/O.
pub(super) fn hash(directory: &Path) -> Result<SourcesHash, CommandError> {
    let mut walk = WalkBuilder::new(directory);
    walk.standard_filters(false)
        .filter_entry(|entry| {
            entry.file_name() != GIT_DIR
                && (entry.depth(), entry.file_name()) != (1, SERVICE_FILE.as_ref())
        })
        .sort_by_file_name(Ord::cmp);
    let paths: Result<Vec<_>, _> =
        walk.build().skip(1).map(|it| it.map(ignore::DirEntry::into_path)).collect();
    let hashes = parallel::map_items(&paths.map_err(CommandError::refused)?, |path| {
        hash_entry(directory, path)
            .map_err(|error| CommandError::refused(format!("{}: {error}", path.display())))
    })?;
    Ok(SourcesHash(blake3::hash(hashes.as_flattened())))
}

fn hash_entry(directory: &Path, path: &Path) -> io::Result<[u8; 32]> {
    let (metadata, mut hasher) = (path.symlink_metadata()?, blake3::Hasher::new());
    hasher.update(&(metadata.mode() & MODE_BITS).to_le_bytes());
    // No path contains a zero byte, so it works as a terminator.
    hasher
        .update(path.strip_prefix(directory).unwrap_or(path).as_os_str().as_encoded_bytes())
        .update(&[0]);
    if metadata.is_file() {
        hasher.update_reader(File::open(path)?)?;
    } else if metadata.is_symlink() {
        hasher.update(fs::read_link(path)?.as_os_str().as_encoded_bytes());
    }
    Ok(*hasher.finalize().as_bytes())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const PROJECT: &str = "mkdir -p src/lib; echo \"$1\" >src/app; echo lib >src/lib/a; ln -s app src/link; echo 'command = [\"make\"]' >baton.toml";

    const CHANGES: [&str; 10] = [
        "echo >>src/app",
        "sed -i s/make/mare/ baton.toml",
        "mv src/lib/a src/lib/b",
        "mv src/lib/a src/a",
        "rm src/lib/a",
        "touch .env",
        "mkdir empty",
        "chmod +x src/app",
        "ln -sfn lib src/link",
        "rm src/link; printf app >src/link",
    ];

    const NO_CHANGES: [&str; 4] =
        ["true", "touch -d 2001-01-01 src/app", "chmod -R g+w .", "mkdir .git; touch .git/HEAD"];

    fn hash_after(content: &str, change: &str) -> ChunkHash {
        let (directory, script) =
            (tempfile::tempdir().unwrap(), format!("umask 022; {PROJECT}; {change}"));
        assert!(
            Command::new("sh")
                .args(["-ec", &script, "sh", content])
                .current_dir(&directory)
                .status()
                .unwrap()
                .success()
        );
        hash(directory.path())
            .unwrap()
            .with_definition(&fs::read_to_string(directory.path().join(SERVICE_FILE)).unwrap())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn hash_changes_only_with_the_files_or_the_command(
            content in "[a-z]{0,40}",
            change in select(&CHANGES[..]),
            no_change in select(&NO_CHANGES[..]),
        ) {
            let before = hash_after(&content, "true");
            prop_assert_eq!(hash_after(&content, no_change), before);
            prop_assert_ne!(hash_after(&content, change), before);
        }
    }
}
