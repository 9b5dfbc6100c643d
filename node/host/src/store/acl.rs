//! POSIX access control lists (ACLs), which let users other than the owner read a restricted file.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use rustix::fs::{XattrFlags, lgetxattr, lsetxattr};

/// The extended attribute that holds the ACL, and the version of its format.
const ATTRIBUTE: &str = "system.posix_acl_access";
const VERSION: u32 = 2;

/// Limit on the size of an ACL. It has room for about 500 users, and ext4 cannot store a larger
/// one.
const ACL_BYTES_MAX: usize = 4096;

/// Tags of ACL entries, in the order that the kernel requires.
const OWNER: u8 = 0x01;
const NAMED_USER: u8 = 0x02;
const GROUP: u8 = 0x04;
const MASK: u8 = 0x10;
const OTHERS: u8 = 0x20;

/// The ID in entries that do not refer to a specific user.
const NO_ID: u32 = u32::MAX;

/// Adds `user` to the readers of a file or directory. `mode` is the file's mode without an ACL.
pub(super) fn add_reader(path: &Path, mode: u32, user: u32) -> io::Result<()> {
    let mut users = readers(path);
    users.insert(user);
    Ok(lsetxattr(path, ATTRIBUTE, &encode(mode, &users), XattrFlags::empty())?)
}

/// Copies the ACL of `from` to `to`, if there is one.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let mut acl = [0_u8; ACL_BYTES_MAX];
    let length = lgetxattr(from, ATTRIBUTE, acl.as_mut_slice()).ok();
    let Some(acl) = length.and_then(|length| acl.get(..length)) else { return Ok(()) };
    Ok(lsetxattr(to, ATTRIBUTE, acl, XattrFlags::empty())?)
}

/// Returns the mode that `stat` reports once a file has an ACL. The group bits then show the ACL
/// mask.
pub(super) fn mode_with_acl(mode: u32) -> u32 {
    mode | ((mode & 0o500) >> 3)
}

/// Returns the users named in a file's ACL. The set is empty if there is no ACL.
pub(super) fn readers(path: &Path) -> BTreeSet<u32> {
    let mut acl = [0_u8; ACL_BYTES_MAX];
    let length = lgetxattr(path, ATTRIBUTE, acl.as_mut_slice()).unwrap_or(0);
    decode(acl.get(..length).unwrap_or_default())
}

fn decode(acl: &[u8]) -> BTreeSet<u32> {
    let named_user = |entry: &[u8]| match *entry {
        [NAMED_USER, 0, _, _, a, b, c, d] => Some(u32::from_le_bytes([a, b, c, d])),
        _ => None,
    };
    // After the version, each entry has 8 bytes: the tag, the permissions and the ID.
    acl.get(size_of_val(&VERSION)..)
        .unwrap_or_default()
        .chunks(8)
        .filter_map(named_user)
        .collect_set()
}

fn encode(mode: u32, users: &BTreeSet<u32>) -> Vec<u8> {
    let user_entries = users.iter().map(|user| (NAMED_USER, (mode & 0o500) >> 6, *user));
    let other_entries =
        [(GROUP, mode >> 3, NO_ID), (MASK, mode_with_acl(mode) >> 3, NO_ID), (OTHERS, mode, NO_ID)];
    let mut acl = VERSION.to_le_bytes().to_vec();
    for (kind, bits, id) in
        std::iter::once((OWNER, mode >> 6, NO_ID)).chain(user_entries).chain(other_entries)
    {
        let [rights, ..] = (bits & 0o7).to_le_bytes();
        acl.extend([kind, 0, rights, 0]);
        acl.extend(id.to_le_bytes());
    }
    acl
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn readers_accumulate_and_others_get_no_access() {
        for (mode, shown) in [(0o640, 0o640), (0o600, 0o640), (0o750, 0o750)] {
            let file = tempfile::NamedTempFile::new().unwrap();
            match add_reader(file.path(), mode, 1002) {
                Err(error) if error.kind() == io::ErrorKind::Unsupported => return,
                added => added.unwrap(),
            }
            add_reader(file.path(), mode, 1001).unwrap();
            assert_eq!(readers(file.path()), BTreeSet::from([1001, 1002]));
            assert_eq!(file.path().metadata().unwrap().mode() & 0o777, shown);
            assert_eq!(mode_with_acl(mode), shown);
        }
    }
}
