//! Bound on the caches of a group's builds. Few tools ever delete anything from theirs.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use baton_api::caller::Caller;
use baton_api::view::bytes;
use baton_base::id::GroupName;
use baton_files::remove;
use baton_host::{build_caches, user};
use ignore::WalkBuilder;

use super::layers::Layers;
use super::{compiler_caches, installed, runtime};

/// Size of all caches of a group on a large disk. A big project of Cargo or Gradle needs half of it.
const BYTES_MAX: u64 = 8 * 1024 * 1024 * 1024;

/// Size up to which they stay on any disk, so that a tool's settings are not deleted for room.
const BYTES_MIN: u64 = 64 * 1024 * 1024;

/// Deletes the largest caches of a group, until the others fit. No process of its build may be left.
pub(super) fn enforce(caller: &Caller, group: &GroupName) -> io::Result<()> {
    let (home, scratch) = (build_caches::home(group), Layers::scratch_of(group));
    // What an admin has put into the home, or mounted there, neither counts nor goes.
    let made = match user::id(&user::of_builds(group.as_str())) {
        Ok(user) => remove::partition(&home, user)?.made,
        Err(_) => Vec::new(),
    };
    // The runtimes are bounded by their number.
    let of_home =
        made.iter().filter(|path| !path.starts_with(runtime::KEPT)).map(|path| home.join(path));
    let kept = installed::directory_of(group)?;
    let caches = of_home
        .chain(Layers::scratch_entries(group))
        .chain([kept.join(compiler_caches::DIRECTORY)]);
    let Some(disk) = [&home, &scratch].into_iter().find_map(|top| rustix::fs::statvfs(top).ok())
    else {
        return Ok(());
    };
    let sizes = caches.map(|cache| (size_of(&cache), cache)).collect();
    for (size, cache) in surplus(sizes, disk.f_bavail.saturating_mul(disk.f_frsize)) {
        caller.tell(|| {
            let (cache, size) = (cache.display(), bytes(size));
            format!(
                "the build caches of {group} take too much of the disk; deleting {cache} ({size})"
            )
        });
        if cache.starts_with(&home) {
            // An installation may need files in the home, such as the Python of uv.
            installed::Installed(kept.clone()).invalidate()?;
        }
        installed::discard(&kept, &cache)?;
    }
    Ok(())
}

fn size_of(cache: &Path) -> u64 {
    if !installed::is_directory(cache) {
        return cache.symlink_metadata().map_or(0, |found| found.len());
    }
    let entries = WalkBuilder::new(cache).standard_filters(false).build().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|found| found.blocks() * 512).sum()
}

/// Returns the caches that must go, so that the others take no more than the disk has `free` then.
fn surplus(mut sizes: Vec<(u64, PathBuf)>, free: u64) -> Vec<(u64, PathBuf)> {
    let total: u64 = sizes.iter().map(|(size, _)| size).sum();
    let limit = (free.saturating_add(total) / 2).clamp(BYTES_MIN, BYTES_MAX);
    let mut sum = 0;
    sizes.sort();
    sizes.retain(|(size, _)| {
        sum += size;
        sum > limit
    });
    sizes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_caches_go_above_the_limit_or_on_a_small_disk() {
        let going = |gradle: u64, free: u64| {
            let sizes = [(gradle << 30, ".gradle"), (100, ".npmrc"), (1 << 30, ".npm")];
            let surplus = surplus(sizes.map(|(size, name)| (size, name.into())).into(), free << 30);
            Vec::from_iter(surplus.iter().map(|(_, name)| name.display().to_string())).join(" ")
        };
        assert_eq!([going(6, 100), going(8, 100), going(6, 2)], ["", ".gradle", ".gradle"]);
    }
}
