//! Plain files: a single file, or a directory without a `baton.toml`.

use std::fs;

use baton_api::exit::CommandError;
use baton_files::access::FileAccess;
use baton_files::runnable::SERVICE_FILE;

use crate::{ReleaseSource, definition, monorepo, temporary_directory};

impl ReleaseSource {
    /// Returns whether this is a directory for which no `baton.toml` can be found.
    pub fn is_directory_without_definition(&self) -> bool {
        self.path.is_dir()
            && self.path.join(SERVICE_FILE).symlink_metadata().is_err()
            && definition::inherited_definition_path(&self.path).is_none()
            && !(self.is_commit && monorepo::has_members(&self.path))
    }

    /// Marks the files as a plain release. A single file moves into a directory of its own, by a hard
    /// link where the file systems allow it. Does blocking I/O.
    pub fn into_plain(self) -> Result<Self, CommandError> {
        let Some(name) = self.path.file_name().filter(|_| !self.path.is_dir()) else {
            return Ok(Self { is_commit: false, is_plain: true, ..self });
        };
        if name == SERVICE_FILE {
            return Err(CommandError::refused(
                "name the directory of this baton.toml, and not the file",
            ));
        }
        let checkout = temporary_directory()?;
        let (directory, file) =
            (checkout.path().join("files"), crate::canonical_path(&self.path.to_string_lossy())?);
        let copy = directory.join(name);
        FileAccess::Public
            .create_new_directory(&directory)
            .and_then(|()| {
                fs::hard_link(&file, &copy).or_else(|_| fs::copy(&file, &copy).map(drop))
            })
            .map_err(|error| {
                CommandError::refused(format!(
                    "{} cannot be copied to {}: {error}",
                    file.display(),
                    crate::CHECKOUTS_DIR
                ))
            })?;
        Ok(Self { is_plain: true, ..Self::in_checkout(checkout, directory) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linked_file_keeps_the_typed_name() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("model.bin");
        fs::write(directory.path().join("3f2a91c"), "weights").unwrap();
        std::os::unix::fs::symlink("3f2a91c", &link).unwrap();
        let source =
            ReleaseSource::from_local_path(link.to_str().unwrap()).unwrap().into_plain().unwrap();
        assert_eq!(fs::read_to_string(source.path.join("model.bin")).unwrap(), "weights");
        assert_eq!(source.path.read_dir().unwrap().count(), 1);
    }
}
