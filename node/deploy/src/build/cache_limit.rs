//! Limits the total size of a group's build caches, because few tools ever prune their own.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use baton_api::context::ClientContext;
use baton_api::view::format_bytes;
use baton_base::id::GroupName;
use baton_files::disk::free_bytes;
use baton_files::remove;
use baton_host::{build_caches, user};
use ignore::WalkBuilder;

use super::layers::ImageLayers;
use super::{compiler_caches, install_cache, runtime};

/// Limit for all caches of a group on a large disk. A big Cargo or Gradle project needs half of it.
const BYTES_MAX: u64 = 8 * 1024 * 1024 * 1024;

/// Caches up to this size are kept on any disk, so that a tool's settings are not deleted to free
/// space.
const BYTES_MIN: u64 = 64 * 1024 * 1024;

/// Deletes the largest caches of a group until the rest fit. No process of the group's build may
/// still be running.
pub(super) fn enforce(context: &ClientContext, group: &GroupName) -> io::Result<()> {
    let (home, scratch) = (build_caches::home(group), ImageLayers::scratch_dir(group));
    // Files that an admin has put into the home, or mounted there, are neither counted nor deleted.
    let owned_paths = match user::id(&user::build_user(group.as_str())) {
        Ok(user) => remove::list_by_owner(&home, user)?.owned,
        Err(_) => Vec::new(),
    };
    // The runtimes are left out, because their number is limited separately.
    let home_caches = owned_paths
        .iter()
        .filter(|path| !path.starts_with(runtime::CACHE_DIRECTORY))
        .map(|path| home.join(path));
    let install_dir = install_cache::ensure_directory(group)?;
    let caches = home_caches
        .chain(ImageLayers::scratch_entries(group))
        .chain([install_dir.join(compiler_caches::DIRECTORY)]);
    let Ok(free) = free_bytes(&home).or_else(|_| free_bytes(&scratch)) else {
        return Ok(());
    };
    let sizes = caches.map(|cache| (disk_usage(&cache), cache)).collect();
    for (size, cache) in caches_to_delete(sizes, free) {
        context.print_progress(|| {
            let (cache, size) = (cache.display(), format_bytes(size));
            format!(
                "the build caches of {group} take too much of the disk; deleting {cache} ({size})"
            )
        });
        if cache.starts_with(&home) {
            // An installation may need files in the home, such as the Python of uv.
            install_cache::InstallCache(install_dir.clone()).invalidate()?;
        }
        install_cache::discard(&install_dir, &cache)?;
    }
    Ok(())
}

fn disk_usage(cache: &Path) -> u64 {
    if !install_cache::is_directory(cache) {
        return cache.symlink_metadata().map_or(0, |metadata| metadata.len());
    }
    let entries = WalkBuilder::new(cache).standard_filters(false).build().flatten();
    // `blocks` counts units of 512 bytes.
    entries.filter_map(|entry| entry.metadata().ok()).map(|metadata| metadata.blocks() * 512).sum()
}

/// Returns the caches to delete, so that the remaining ones take no more space than is free
/// afterwards.
fn caches_to_delete(mut sizes: Vec<(u64, PathBuf)>, free_bytes: u64) -> Vec<(u64, PathBuf)> {
    let total: u64 = sizes.iter().map(|(size, _)| size).sum();
    let limit = (free_bytes.saturating_add(total) / 2).clamp(BYTES_MIN, BYTES_MAX);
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
    fn largest_caches_are_deleted_above_the_limit_or_on_a_small_disk() {
        let deleted = |gradle: u64, free: u64| {
            let sizes = [(gradle << 30, ".gradle"), (100, ".npmrc"), (1 << 30, ".npm")];
            let surplus =
                caches_to_delete(sizes.map(|(size, name)| (size, name.into())).into(), free << 30);
            Vec::from_iter(surplus.iter().map(|(_, name)| name.display().to_string())).join(" ")
        };
        assert_eq!([deleted(6, 100), deleted(8, 100), deleted(6, 2)], ["", ".gradle", ".gradle"]);
    }
}
