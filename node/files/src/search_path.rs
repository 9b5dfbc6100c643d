//! Searches `PATH` for programs.

use std::path::PathBuf;

/// Returns the programs of this name in the directories `before`, in `PATH`, and in `after`.
pub fn find_all(
    name: &str,
    before: &[&str],
    after: &[&str],
) -> impl Iterator<Item = PathBuf> + use<> {
    let path = std::env::var("PATH").unwrap_or_default();
    let directories = [before, &[&path], after].concat().join(":");
    let found = which::which_in_global(name, Some(directories)).into_iter().flatten();
    Vec::from_iter(found.filter(|it| it.is_absolute())).into_iter()
}
