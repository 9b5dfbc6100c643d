//! Follows the links that lead out of a plain directory to files, as all do in a snapshot of Hugging Face.
//!
//! Only the command that names a local directory does so, with the rights of its user. No server follows
//! a link of an upload or a repository, so a key for CI cannot read a server's files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_api::{problem, text};
use baton_files::access::FileAccess;
use baton_files::exclusions::GIT_DIR;
use baton_files::walk::ENTRIES_MAX;
use baton_release::header::SourceKind;
use rustix::process::geteuid;

use crate::{ReleaseSource, artifact, temporary_directory};

impl ReleaseSource {
    /// If such links are in this local directory, and the group `takes_plain_release`, returns a plain source
    /// that has their files instead. Does blocking I/O.
    pub async fn with_linked_files(
        self,
        context: &ClientContext,
        takes_plain_release: impl Future<Output = Result<bool, CommandError>>,
    ) -> Result<Self, CommandError> {
        if self._checkout.is_some() || !self.is_directory_without_definition() {
            return Ok(self);
        }
        let is_followed =
            |link: &&PathBuf| leads_out(&self.path, link) && !self.path.join(link).is_dir();
        let links = Vec::from_iter(self.scan().links.iter().filter(is_followed).cloned());
        if links.is_empty() || !takes_plain_release.await? {
            return Ok(self);
        }
        problem::stop(&artifact::check_writers(&self.path))?;
        context.print_progress(|| {
            format!(
                "these links lead out of the directory, and the release gets their files: {}",
                text::list_paths(&links)
            )
        });
        let checkout = temporary_directory()?;
        let path = checkout.path().join("files");
        list(&self.path)
            .and_then(|entries| mirror(&self.path, &entries, &path))
            .map_err(|error| CommandError::refused(format!("{}: {error}", self.path.display())))?;
        Ok(Self { path, source_kind: SourceKind::Plain, _checkout: Some(checkout), ..self })
    }
}

/// Returns the entries below `root`, each directory before its content. Stops once there are too many for
/// a release, which packing then refuses.
fn list(root: &Path) -> io::Result<Vec<(PathBuf, fs::FileType)>> {
    let (mut entries, mut directories) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(directory) = directories.pop().filter(|_| entries.len() <= ENTRIES_MAX) {
        for entry in fs::read_dir(root.join(&directory))? {
            let entry = entry?;
            let (path, kind) = (directory.join(entry.file_name()), entry.file_type()?);
            if !path.ends_with(GIT_DIR) {
                directories.extend(kind.is_dir().then(|| path.clone()));
                entries.push((path, kind));
            }
        }
    }
    Ok(entries)
}

/// Returns whether the first step of a link leaves `root`. A link to such a link stays a link.
fn leads_out(root: &Path, link: &Path) -> bool {
    let link = root.join(link);
    let target = fs::read_link(&link).map(|target| link.with_file_name(".").join(target));
    let directory = target.ok().and_then(|target| target.parent()?.canonicalize().ok());
    directory.is_some_and(|directory| !directory.starts_with(root))
}

fn mirror(root: &Path, entries: &[(PathBuf, fs::FileType)], copy: &Path) -> io::Result<()> {
    FileAccess::Public.create_new_directory(copy)?;
    for (path, kind) in entries {
        let (from, to) = (root.join(path), copy.join(path));
        let in_path = |error: io::Error| io::Error::other(format!("{}: {error}", path.display()));
        let metadata = from.symlink_metadata().map_err(in_path)?;
        let result = if kind.is_dir() {
            let mode = std::os::unix::fs::PermissionsExt::from_mode(metadata.mode() | 0o700);
            FileAccess::Private
                .create_new_directory(&to)
                .and_then(|()| fs::set_permissions(&to, mode))
        } else if !kind.is_symlink() {
            link_or_copy(&from, &to, None)
        } else if leads_out(root, path) && !from.is_dir() {
            // Another user could otherwise make root release a file that this user cannot read.
            let required_owner =
                Some(metadata.uid()).filter(|user| geteuid().is_root() && *user != 0);
            from.canonicalize()
                .map_err(|error| io::Error::other(format!("the target of this link: {error}")))
                .and_then(|target| link_or_copy(&target, &to, required_owner))
        } else {
            let target = fs::read_link(&from)?;
            symlink(target.strip_prefix(root).map_or(target.clone(), |inner| copy.join(inner)), &to)
        };
        result.map_err(in_path)?;
    }
    Ok(())
}

fn link_or_copy(from: &Path, to: &Path, required_owner: Option<u32>) -> io::Result<()> {
    // The check is of the file that was taken, because `from` may lead elsewhere at any moment.
    let check = |metadata: fs::Metadata| match required_owner {
        _ if !metadata.is_file() => {
            Err(io::Error::other("a release has only files, directories and links"))
        }
        Some(user) if user != metadata.uid() => Err(io::Error::other(
            "the link is of another user than root, and leads to a file that this user does not own. If that is intended, \
             give the link to root with chown --no-dereference",
        )),
        _ => Ok(metadata),
    };
    if fs::hard_link(from, to).is_ok() {
        return check(to.symlink_metadata()?).map(drop);
    }
    let flags =
        rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK | rustix::fs::OFlags::CLOEXEC;
    let mut original = File::from(rustix::fs::open(from, flags, rustix::fs::Mode::empty())?);
    let (metadata, mut copy) =
        (check(original.metadata()?)?, FileAccess::Private.create_new_file(to)?);
    io::copy(&mut original, &mut copy)?;
    copy.set_permissions(metadata.permissions())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_to_files_outside_are_followed_and_not_for_another_user() {
        let top = tempfile::tempdir().unwrap();
        let at = |path: &str| top.path().canonicalize().unwrap().join(path);
        fs::create_dir_all(at("snapshot/onnx")).unwrap();
        fs::write(at("blob"), "weights").unwrap();
        fs::write(at("snapshot/config"), "config").unwrap();
        for (target, link) in
            [("../../blob", "onnx/model"), ("onnx/model", "inside"), ("..", "directory")]
        {
            symlink(target, at("snapshot").join(link)).unwrap();
        }
        let mirror_to = |copy| mirror(&at("snapshot"), &list(&at("snapshot")).unwrap(), &at(copy));
        mirror_to("copy").unwrap();
        assert_eq!(fs::read_to_string(at("copy/onnx/model")).unwrap(), "weights");
        let is_link = ["onnx/model", "config", "inside", "directory"]
            .map(|it| at("copy").join(it).is_symlink());
        assert_eq!(is_link, [false, false, true, true]);

        fs::rename(at("blob"), at("moved")).unwrap();
        assert!(
            mirror_to("incomplete").unwrap_err().to_string().starts_with("onnx/model: the target")
        );
        fs::rename(at("moved"), at("blob")).unwrap();

        if geteuid().is_root() {
            std::os::unix::fs::lchown(at("snapshot/onnx/model"), Some(1234), None).unwrap();
            assert!(mirror_to("refused").unwrap_err().to_string().contains("another user"));
        }
    }
}
