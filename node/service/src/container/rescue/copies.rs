//! Stores the rescued data of removed containers, within limits on size and count.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use baton_base::id::GroupName;
use baton_files::disk::free_bytes;
use jiff::Timestamp;

use crate::container::inspection::ContainerInfo;
use crate::container::layer::relative;
use baton_files::access::FileAccess;

/// Outside the data directory, because admins delete that to reset a server.
const RESCUE_DIR: &str = "/var/lib/baton-rescued";

/// Size limit for the copy of one container.
const COPY_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// Each group keeps this many of its newest copies, plus this many from its longest-lived
/// containers. A crash-looping service creates an empty database every second, which must not evict
/// a year's data.
const COPIES_KEPT: usize = 5;

/// Returns the directory with the copies of a group.
pub fn directory(group: &GroupName) -> PathBuf {
    Path::new(RESCUE_DIR).join(group.as_str())
}

/// Reason why a file is left out of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SkipReason {
    #[error("the files have over {} MiB", COPY_BYTES_MAX >> 20)]
    Size,
    #[error("a file would take over half of the free space")]
    DiskSpace,
}

pub(super) struct CopyOutcome {
    /// Directory of the copy; `None` if it has no files.
    pub(super) directory: Option<PathBuf>,
    /// Set if a file was left out.
    pub(super) skip_reason: Option<SkipReason>,
}

/// Copy in progress. It is published atomically, with every file that fits the limits.
pub(super) struct PendingCopy {
    staging: PathBuf,
    /// For example `20300102T030405Z_0123456789ab_86400s`: the time, the container's id and its
    /// age.
    name: String,
    bytes: u64,
    skip_reason: Option<SkipReason>,
}

impl PendingCopy {
    /// Writes nothing until a file is added.
    pub(super) fn new(directory: &Path, name: &str, container: &ContainerInfo) -> Self {
        let staging = directory.join(format!(".{name}"));
        let _ = baton_files::remove::tree(&staging); // of a copy that was killed
        let now = Timestamp::now();
        let age = container
            .created
            .parse()
            .map_or(0, |created| now.duration_since(created).as_secs().max(0));
        let name = format!("{}_{:.12}_{age}s", now.strftime("%Y%m%dT%H%M%SZ"), container.id);
        Self { staging, name, bytes: 0, skip_reason: None }
    }

    pub(super) fn staging(&self) -> &Path {
        &self.staging
    }

    /// Adds the container's file at `path`. A file that exceeds a limit is skipped, so that one
    /// large cache does not prevent saving the others.
    pub(super) fn add(&mut self, path: &Path, size: u64, contents: impl Read) -> io::Result<()> {
        if self.bytes.saturating_add(size) > COPY_BYTES_MAX {
            self.skip_reason = Some(SkipReason::Size);
            return Ok(());
        }
        let destination = self.staging.join(relative(path));
        let missing_parents =
            Vec::from_iter(destination.ancestors().skip(1).take_while(|parent| !parent.exists()));
        missing_parents
            .iter()
            .rev()
            .try_for_each(|parent| FileAccess::Private.ensure_directory(parent))?;
        if size > free_bytes(&self.staging)? / 2 {
            self.skip_reason = Some(SkipReason::DiskSpace);
            return Ok(());
        }
        self.bytes += size;
        let mut file = FileAccess::Private.create_new_file(&destination)?;
        io::copy(&mut contents.take(size), &mut file).map(drop)
    }

    /// Publishes the copy under its final name.
    pub(super) fn finish(self) -> io::Result<CopyOutcome> {
        Ok(CopyOutcome { directory: self.publish()?, skip_reason: self.skip_reason })
    }

    fn publish(&self) -> io::Result<Option<PathBuf>> {
        if self.bytes == 0 {
            let _ = baton_files::remove::tree(&self.staging);
            return Ok(None);
        }
        let (directory, copy) =
            (self.staging.with_file_name(""), self.staging.with_file_name(&self.name));
        let names = || {
            Ok::<_, io::Error>(Vec::from_iter(
                fs::read_dir(&directory)?
                    .flatten()
                    .filter_map(|entry| entry.file_name().into_string().ok()),
            ))
        };
        // If its removal failed, the same container is rescued again.
        let earlier_copy = names()?.into_iter().find(|name| {
            age_of(name).is_some() && name.split('_').nth(1) == self.name.split('_').nth(1)
        });
        // Keep the earlier copy if this one is incomplete, or has the same name.
        if let Some(earlier_copy) = earlier_copy
            .as_ref()
            .filter(|earlier_name| self.skip_reason.is_some() || **earlier_name == self.name)
        {
            return baton_files::remove::tree(&self.staging)
                .map(|()| Some(directory.join(earlier_copy)));
        }
        // One call for all files, because the service is down meanwhile, and uploads can be many.
        baton_host::kernel::sync_file_system(&File::open(&self.staging)?)?;
        fs::rename(&self.staging, &copy)?;
        File::open(&directory)?.sync_all()?;
        if let Some(earlier_copy) = earlier_copy {
            let _ = baton_files::remove::tree(directory.join(earlier_copy)); // it may lack a file
        }
        for old_copy in expired_copies(names()?) {
            let _ = baton_files::remove::tree(directory.join(old_copy)); // a worker's unit may be doing the same
        }
        Ok(Some(copy))
    }
}

/// Parses the container's age in seconds from the name of a copy. Returns `None` for a directory
/// that an admin renamed, which then does not count as a copy.
fn age_of(name: &str) -> Option<u64> {
    match Vec::from_iter(name.split('_'))[..] {
        [time, _, age] if time.len() == "20300102T030405Z".len() => {
            age.strip_suffix('s')?.parse().ok()
        }
        _ => None,
    }
}

/// Returns the copies to delete: see [`COPIES_KEPT`].
fn expired_copies(names: Vec<String>) -> Vec<String> {
    let mut copies =
        Vec::from_iter(names.into_iter().filter_map(|name| Some((age_of(&name)?, name))));
    copies.sort_by(|(_, one), (_, other)| one.cmp(other));
    copies.truncate(copies.len().saturating_sub(COPIES_KEPT));
    copies.sort_by_key(|(age, _)| Reverse(*age));
    copies.into_iter().skip(COPIES_KEPT).map(|(_, name)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_loop_does_not_evict_copy_of_long_lived_container() {
        let name = |second: u32, age: u32| format!("20300102T0304{second:02}Z_{second:012}_{age}s");
        let mut names = vec![name(0, 1), name(1, 86_400), "mine".to_owned()];
        names.extend((2..50).map(|second| name(second, 1)));
        let expired = expired_copies(names.clone());
        names.retain(|name| !expired.contains(name));
        assert_eq!(names.len(), 2 * COPIES_KEPT + 1);
        assert!(
            [name(1, 86_400), name(49, 1), "mine".to_owned()]
                .iter()
                .all(|kept| names.contains(kept))
        );
    }
}
