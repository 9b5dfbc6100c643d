//! Plain files: a single file, or a directory without a `baton.toml`.

use std::fs;
use std::path::Path;

use baton_api::exit::CommandError;
use baton_files::access::FileAccess;
use baton_files::runnable::SERVICE_FILE;
use baton_release::header::SourceKind;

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
            if self.path.join(".baton").symlink_metadata().is_ok() {
                return Err(CommandError::refused(
                    "the directory has an entry .baton, and baton needs that name. To deploy what a group's directory shows, name its .baton/current",
                ));
            }
            return Ok(Self { is_commit: false, source_kind: SourceKind::Plain, ..self });
        };
        if name == SERVICE_FILE {
            return Err(CommandError::refused(
                "name the directory of this baton.toml, and not the file",
            ));
        }
        // An upload or a download has such a directory already.
        let is_alone = |parent: &&Path| parent.read_dir().is_ok_and(|entries| entries.count() == 1);
        let is_temporary = self._checkout.is_some() && !self.path.is_symlink();
        if let Some(parent) = self.path.parent().filter(|it| is_temporary && is_alone(it)) {
            return Ok(Self { path: parent.to_owned(), source_kind: SourceKind::Plain, ..self });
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
        Ok(Self { source_kind: SourceKind::Plain, ..Self::in_checkout(checkout, directory) })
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
