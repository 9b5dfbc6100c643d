//! Lists the files of a directory that is to become a release.

use std::fs::{self, DirEntry, FileType, Metadata};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use baton_base::limits::RELEASE_BYTES_MAX;
use baton_base::path::SafePath;
use baton_mesh::chunker::ChunkParams;
use baton_release::manifest::{EntryKind, Manifest, ManifestEntry};

use super::error::IoContext;
use super::stamp::FileStamp;
use super::{parallel, paths};
use crate::error::{SourceError, StoreError};
use crate::exclusions::{Exclusions, FINDER_FILE, GIT_DIR};

/// Files and directories of a release. A directory with more is most likely a mistake.
pub const ENTRIES_MAX: usize = 1_000_000;

/// Mode bits that the files and directories of a release may have on this host. Services run from
/// them, often as root, so only the owner may write.
pub const RELEASE_MODE_BITS: u32 = 0o755;

/// Listing of a source directory. File entries have their sizes, but no chunks yet.
#[derive(Debug, Default)]
pub struct SourceListing {
    /// Files, directories and links, in the order of their paths.
    pub entries: Vec<ManifestEntry>,
    /// Stamp (metadata that reveals a change) of each entry, in the order of `entries`.
    pub stamps: Vec<FileStamp>,
    pub files: u64,
    /// Total size of the files.
    pub size_bytes: u64,
}

/// Lists `source`, leaving out the paths in `except` and those that its `baton.toml` excludes.
/// Rejects content that cannot be a release before anything is copied.
pub fn walk(source: &Path, except: &[PathBuf]) -> Result<SourceListing, StoreError> {
    if !fs::metadata(source).at("look at", source)?.is_dir() {
        return Err(StoreError::source(source, SourceError::NotADirectory));
    }
    let listing = list(source, except, &Exclusions::load(source)?)?;
    // Checks names, parents and links. The content of the files is not known yet.
    let entries_without_content = listing.entries.iter().map(without_content).collect();
    Manifest::new(ChunkParams::SMALL, None, entries_without_content)
        .map_err(|error| StoreError::source(source, error))?;
    Ok(listing)
}

/// Lists a directory, sorted by path, without git's data, and without baton's cache of uploads. That cache has the files
/// of other services, and lies in the source if a CI job has its home there.
pub fn list(
    source: &Path,
    except: &[PathBuf],
    exclusions: &Exclusions,
) -> Result<SourceListing, StoreError> {
    let cache = paths::upload_cache_dir().and_then(|cache| paths::path_below(source, &cache));
    list_at_most(ENTRIES_MAX, source, &[except, cache.as_slice()].concat(), exclusions)
}

fn list_at_most(
    limit: usize,
    source: &Path,
    except: &[PathBuf],
    exclusions: &Exclusions,
) -> Result<SourceListing, StoreError> {
    // Counted while the directories are read, so that the limit also bounds the memory.
    let count = AtomicUsize::new(0);
    let entries_by_dir = parallel::walk_breadth_first(PathBuf::new(), |parent| {
        let (dir, mut subdirectories, mut entries) = (source.join(parent), Vec::new(), Vec::new());
        for entry in fs::read_dir(&dir).at("list", &dir)? {
            let entry = entry.at("list", &dir)?;
            let (name, is_dir) = (entry.file_name(), entry.file_type().is_ok_and(|it| it.is_dir()));
            let path = parent.join(&name);
            if name == GIT_DIR
                || name == FINDER_FILE
                || except.contains(&path)
                || exclusions.excludes(&path, is_dir)
            {
                continue;
            } else if count.fetch_add(1, Ordering::Relaxed) >= limit {
                return Err(StoreError::source(source, SourceError::TooManyEntries(limit)));
            }
            subdirectories.extend(is_dir.then(|| path.clone()));
            entries.push(describe_entry(source, path, &entry)?);
        }
        entries.sort_unstable_by(|(a, _), (b, _)| a.path.cmp(&b.path));
        Ok((subdirectories, entries))
    })?;
    let mut all_entries = Vec::from_iter(entries_by_dir.into_iter().flatten());
    // This sort merges the runs that are sorted already.
    all_entries.sort_by(|(a, _), (b, _)| a.path.cmp(&b.path));
    let (entries, stamps): (Vec<ManifestEntry>, _) = all_entries.into_iter().unzip();
    let sizes = entries.iter().filter_map(|entry| match entry.kind {
        EntryKind::File { size, .. } => Some(size),
        EntryKind::Dir { .. } | EntryKind::Symlink { .. } => None,
    });
    match (sizes.clone().count() as u64, sizes.fold(0, u64::saturating_add)) {
        (0, _) => Err(StoreError::source(source, SourceError::Empty)),
        (_, size_bytes) if size_bytes > RELEASE_BYTES_MAX => {
            Err(StoreError::source(source, SourceError::TooLarge))
        }
        (files, size_bytes) => Ok(SourceListing { entries, stamps, files, size_bytes }),
    }
}

pub fn sorted_entries(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let entries = fs::read_dir(dir).at("list", dir)?;
    let mut paths = Vec::new();
    for entry in entries {
        paths.push(entry.at("list", dir)?.path());
    }
    paths.sort();
    Ok(paths)
}

/// Returns the entry at the `relative` path, without chunks, and its stamp.
fn describe_entry(
    source: &Path,
    relative: PathBuf,
    entry: &DirEntry,
) -> Result<(ManifestEntry, FileStamp), StoreError> {
    let path = entry.path();
    let metadata = entry.metadata().at("look at", &path)?;
    let safe_path = SafePath::try_from(to_utf8(&path, relative)?);
    let safe_path = safe_path.map_err(|error| StoreError::source(&path, error))?;
    let kind = entry_kind(source, &path, &metadata)?;
    if metadata.is_file() {
        check_file(&path, &metadata)?;
    }
    Ok((ManifestEntry { path: safe_path, kind }, FileStamp::from_metadata(&metadata)))
}

/// Rejects a file that a release cannot carry as it is.
pub fn check_file(path: &Path, metadata: &Metadata) -> Result<(), StoreError> {
    let mode = metadata.permissions().mode();
    let has_capability = || rustix::fs::getxattr(path, "security.capability", &mut [0; 64]).is_ok();
    let error = match mode & 0o111 {
        _ if metadata.len() > RELEASE_BYTES_MAX => SourceError::TooLarge,
        // Only an executable makes use of such rights.
        0 => return Ok(()),
        _ if mode & 0o4000 != 0 => SourceError::SetUserId,
        _ if has_capability() => SourceError::Capability,
        _ => return Ok(()),
    };
    Err(StoreError::source(path, error))
}

fn entry_kind(source: &Path, path: &Path, metadata: &Metadata) -> Result<EntryKind, StoreError> {
    let (kind, mode) = (metadata.file_type(), metadata.permissions().mode() & RELEASE_MODE_BITS);
    if kind.is_dir() {
        return Ok(EntryKind::Dir { mode });
    }
    if kind.is_file() {
        return Ok(EntryKind::File { mode, size: metadata.len(), chunks: Vec::new() });
    }
    if !kind.is_symlink() {
        return Err(StoreError::source(path, SourceError::SpecialFile(special_file_name(kind))));
    }
    let target = fs::read_link(path).at("read the link", path)?;
    let target = relative_link_target(source, path, &target).unwrap_or(target);
    Ok(EntryKind::Symlink { target: to_utf8(path, target)? })
}

/// Makes a symlink's absolute `target` relative, if it is inside `source`. Laravel's `storage:link`
/// creates such a link.
fn relative_link_target(source: &Path, link: &Path, target: &Path) -> Option<PathBuf> {
    let roots = [source.canonicalize().ok()?, std::path::absolute(source).ok()?];
    let relative = roots.iter().find_map(|root| target.strip_prefix(root).ok())?;
    let parents = link.strip_prefix(source).ok()?.parent()?.iter();
    let relative_target: PathBuf = parents.map(|_| "..".as_ref()).chain(relative).collect();
    Some(if relative_target.as_os_str().is_empty() { ".".into() } else { relative_target })
}

fn special_file_name(kind: FileType) -> &'static str {
    match kind {
        kind if kind.is_socket() => "socket",
        kind if kind.is_fifo() => "pipe",
        _ => "device",
    }
}

fn to_utf8(path: &Path, part: PathBuf) -> Result<String, StoreError> {
    let text = part.into_os_string().into_string();
    text.map_err(|_| StoreError::source(path, SourceError::NotUtf8))
}

fn without_content(entry: &ManifestEntry) -> ManifestEntry {
    let kind = match &entry.kind {
        EntryKind::File { mode, .. } => {
            EntryKind::File { mode: *mode, size: 0, chunks: Vec::new() }
        }
        other => other.clone(),
    };
    ManifestEntry { path: entry.path.clone(), kind }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_user_id_and_oversized_files_are_refused_unread() {
        let source = tempfile::tempdir().unwrap();
        let file = fs::File::create(source.path().join("su")).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o4755)).unwrap();
        let error = || walk(source.path(), &[]).unwrap_err().to_string();
        assert!(error().contains("su") && error().contains("chmod u-s"));
        file.set_permissions(fs::Permissions::from_mode(0o2755)).unwrap();
        walk(source.path(), &[]).unwrap();
        file.set_len(RELEASE_BYTES_MAX + 1).unwrap();
        assert!(error().contains("more than 8 TiB"));
    }

    #[test]
    fn entry_limit_spans_all_directories_and_ignores_excluded_entries() {
        let source = tempfile::tempdir().unwrap();
        for dir in ["a", "b", GIT_DIR] {
            fs::create_dir(source.path().join(dir)).unwrap();
            for file in ["1", "2"] {
                fs::write(source.path().join(dir).join(file), "x").unwrap();
            }
        }
        let exclusions = Exclusions::load(source.path()).unwrap();
        let list = |limit| list_at_most(limit, source.path(), &[], &exclusions);
        assert_eq!(list(6).unwrap().entries.len(), 6);
        let error = StoreError::source(source.path(), SourceError::TooManyEntries(5));
        assert_eq!(list(5).unwrap_err().to_string(), error.to_string());
    }
}
