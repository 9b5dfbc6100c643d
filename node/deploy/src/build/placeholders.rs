//! Random values for variables that a build needs only to load the application. A build that writes
//! one into its files needs the real value, and must not become a release.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use baton_api::exit::CommandError;
use baton_api::wall_clock::unix_time;
use baton_files::exclusions::Exclusions;
use baton_host::keys::random_seed;
use ignore::WalkBuilder;

/// Begins each value. Like the rest, it is a valid host name, and no encoding of URLs or JSON changes it.
const MARKER: &str = "batonplaceholder";

const BLOCK_BYTES: u64 = 1 << 20;

pub(super) struct Placeholders {
    pub(super) values: BTreeMap<String, String>,
    /// Seconds since 1970. Older files cannot have a value.
    created_at: u64,
}

/// Returns the start of a variable's value. It is the same in each build, so that a value from a
/// compiler's cache is found, too.
fn marker_of(name: &str) -> String {
    format!("{MARKER}{:.8}", blake3::hash(name.as_bytes()).to_hex())
}

impl Placeholders {
    /// `prefixes` has the text before each value. A variable that the build gets from the group is left out.
    pub(super) fn new(
        prefixes: &BTreeMap<String, String>,
        real: &BTreeMap<String, String>,
    ) -> Result<Self, CommandError> {
        let random = blake3::Hash::from_bytes(random_seed().map_err(CommandError::error)?).to_hex();
        let missing = prefixes.iter().filter(|(name, _)| !real.contains_key(*name));
        let values = missing.map(|(name, prefix)| {
            (name.clone(), format!("{prefix}{}{random:.24}", marker_of(name)))
        });
        Ok(Self { values: values.collect(), created_at: unix_time().as_secs().saturating_sub(1) })
    }

    /// Returns the first variable whose value is in a file of the release, with that file. Does blocking I/O.
    pub(super) fn find_in(&self, release: &Path) -> io::Result<Option<(String, String)>> {
        if self.values.is_empty() {
            return Ok(None);
        }
        let (exclusions, root) =
            (Exclusions::load(release).map_err(io::Error::other)?, release.to_owned());
        let mut walk = WalkBuilder::new(release);
        walk.standard_filters(false).sort_by_file_name(Ord::cmp).filter_entry(move |entry| {
            let path = entry.path().strip_prefix(&root).unwrap_or(entry.path());
            // Compilers record their environment in these.
            entry.file_name() != ".cache"
                && !exclusions.excludes(path, entry.file_type().is_some_and(|it| it.is_dir()))
        });
        for entry in walk.build() {
            let path = entry.map_err(io::Error::other)?.into_path();
            let metadata = path.symlink_metadata()?;
            if metadata.is_file()
                && u64::try_from(metadata.ctime()).is_ok_and(|it| it >= self.created_at)
                && let Some(name) = self.find_in_file(&path)?
            {
                return Ok(Some((
                    name,
                    path.strip_prefix(release).unwrap_or(&path).display().to_string(),
                )));
            }
        }
        Ok(None)
    }

    fn find_in_file(&self, path: &Path) -> io::Result<Option<String>> {
        let (mut file, mut block) = (File::open(path)?, Vec::new());
        while file.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
            let text = String::from_utf8_lossy(&block);
            if text.contains(MARKER)
                && let Some(name) = self.values.keys().find(|name| text.contains(&marker_of(name)))
            {
                return Ok(Some(name.clone()));
            }
            // A value may begin in this block, and end in the next.
            block.drain(..block.len().saturating_sub(2 * MARKER.len()));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn value_is_found_in_released_files_only() {
        let prefixes = [("API_URL", "https://"), ("KEY", ""), ("REAL", "")]
            .map(|(a, b)| (a.to_owned(), b.to_owned()));
        let placeholders =
            Placeholders::new(&prefixes.into(), &[("REAL".to_owned(), String::new())].into())
                .unwrap();
        assert_eq!(Vec::from_iter(placeholders.values.keys()), ["API_URL", "KEY"]);
        assert!(placeholders.values["API_URL"].starts_with("https://batonplaceholder"));

        let release = tempfile::tempdir().unwrap();
        fs::write(release.path().join("baton.toml"), "exclude = ['*.log']").unwrap();
        fs::write(release.path().join("build.log"), &placeholders.values["KEY"]).unwrap();
        assert_eq!(placeholders.find_in(release.path()).unwrap(), None);

        let across_blocks = " ".repeat(BLOCK_BYTES as usize - 20) + &placeholders.values["API_URL"];
        fs::write(release.path().join("app.js"), across_blocks).unwrap();
        assert_eq!(
            placeholders.find_in(release.path()).unwrap(),
            Some(("API_URL".into(), "app.js".into()))
        );
    }
}
