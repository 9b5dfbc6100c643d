//! Checks that no symbolic link leads out of a release. Links are resolved through the other links
//! of the tree, as the kernel would, because two links that look harmless can lead out of the tree
//! together.

use crate::manifest::{EntryKind, ManifestEntry, ManifestError, find};
use baton_base::limits::PATH_BYTES_MAX;

/// Links followed from one path before the check gives up, as in the kernel (`MAXSYMLINKS`).
const SYMLINKS_MAX: usize = 40;

/// Path components processed for one link, far above what a real tree needs. Otherwise a few
/// hundred links that name each other could keep a node busy.
const STEPS_MAX: usize = 4096;

enum LinkError {
    InvalidTarget,
    Outside,
    Loop,
}

/// Refuses links that lead, or could lead, out of the tree. `entries` must be sorted.
pub(super) fn check(entries: &[ManifestEntry]) -> Result<(), ManifestError> {
    for ManifestEntry { path, kind } in entries {
        let EntryKind::Symlink { target } = kind else { continue };
        let (path, target) = (path.clone(), target.clone());
        return match resolve_link(entries, path.parent(), &target) {
            Ok(()) => continue,
            Err(LinkError::InvalidTarget) => Err(ManifestError::LinkTarget { path, target }),
            Err(LinkError::Outside) => Err(ManifestError::LinkOutside { path, target }),
            Err(LinkError::Loop) => Err(ManifestError::LinkLoop { path, target }),
        };
    }
    Ok(())
}

fn resolve_link(
    entries: &[ManifestEntry],
    link_directory: Option<&str>,
    target: &str,
) -> Result<(), LinkError> {
    let mut resolved_components: Vec<&str> =
        link_directory.into_iter().flat_map(|dir| dir.split('/')).collect();
    let mut remaining_components: Vec<&str> = reversed_components(target)?;
    let mut links_followed = 1;
    for _ in 0..STEPS_MAX {
        let Some(component) = remaining_components.pop() else { return Ok(()) };
        match component {
            "" | "." => continue,
            ".." => {
                resolved_components.pop().ok_or(LinkError::Outside)?;
                continue;
            }
            name => resolved_components.push(name),
        }
        // A path without an entry is not a link, so a `..` after it leads to its plain parent.
        let entry_kind = find(entries, &resolved_components.join("/")).map(|entry| &entry.kind);
        if let Some(EntryKind::Symlink { target }) = entry_kind {
            links_followed += 1;
            if links_followed > SYMLINKS_MAX {
                return Err(LinkError::Loop);
            }
            resolved_components.pop();
            remaining_components.extend(reversed_components(target)?);
        }
    }
    Err(LinkError::Loop)
}

fn reversed_components(target: &str) -> Result<Vec<&str>, LinkError> {
    let usable = !target.is_empty()
        && !target.starts_with('/')
        && !target.contains('\0')
        && target.len() <= PATH_BYTES_MAX;
    usable.then(|| target.split('/').rev().collect()).ok_or(LinkError::InvalidTarget)
}
