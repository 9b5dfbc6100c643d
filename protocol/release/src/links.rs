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
        return match follow(entries, path.parent(), &target) {
            Ok(()) => continue,
            Err(LinkError::InvalidTarget) => Err(ManifestError::LinkTarget { path, target }),
            Err(LinkError::Outside) => Err(ManifestError::LinkOutside { path, target }),
            Err(LinkError::Loop) => Err(ManifestError::LinkLoop { path, target }),
        };
    }
    Ok(())
}

fn follow(entries: &[ManifestEntry], from: Option<&str>, target: &str) -> Result<(), LinkError> {
    let mut at: Vec<&str> = from.into_iter().flat_map(|dir| dir.split('/')).collect();
    let mut remaining: Vec<&str> = reversed_components(target)?;
    let mut followed = 1;
    for _ in 0..STEPS_MAX {
        let Some(step) = remaining.pop() else { return Ok(()) };
        match step {
            "" | "." => continue,
            ".." => {
                at.pop().ok_or(LinkError::Outside)?;
                continue;
            }
            name => at.push(name),
        }
        // A path without an entry is not a link, so a `..` after it leads to its plain parent.
        let here = find(entries, &at.join("/")).map(|entry| &entry.kind);
        if let Some(EntryKind::Symlink { target }) = here {
            followed += 1;
            if followed > SYMLINKS_MAX {
                return Err(LinkError::Loop);
            }
            at.pop();
            remaining.extend(reversed_components(target)?);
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
