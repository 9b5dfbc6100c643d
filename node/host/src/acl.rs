//! POSIX access control lists (ACLs), which let users other than the owner read a restricted file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use baton_base::collect::CollectTree as _;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr, getxattr, lgetxattr, lsetxattr};
use rustix::io::Errno;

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

/// The right to read a file, or to list and enter a directory.
pub fn read_rights(is_directory: bool) -> u32 {
    if is_directory { 0o5 } else { 0o4 }
}

/// The rights of each entry, by its tag and ID.
type Entries = BTreeMap<(u8, u32), u32>;

/// What becomes of the rights that all other users have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OtherUsers {
    Keep,
    Close,
}

/// Gives each of the `users` at least its rights, which are the three bits of a mode. Keeps the
/// entries that an admin has added, and writes nothing if nothing changes.
pub fn grant(file: &File, users: &[(u32, u32)], others: OtherUsers) -> io::Result<()> {
    let (metadata, mut acl) = (file.metadata()?, [0_u8; ACL_BYTES_MAX]);
    let before = match fgetxattr(file, ATTRIBUTE, acl.as_mut_slice()) {
        Ok(length) => decode(acl.get(..length).unwrap_or_default()),
        Err(_) => from_mode(metadata.mode()),
    };
    let mut entries = before.clone();
    let mask =
        before.get(&(MASK, NO_ID)).or(before.get(&(GROUP, NO_ID))).copied().unwrap_or_default();
    let users = users.iter().filter(|(user, _)| *user != metadata.uid());
    // A wider mask must not bring back the rights that an admin has taken with `chmod`.
    if users.clone().any(|(_, rights)| rights & !mask != 0) {
        let masked = entries.iter_mut().filter(|((tag, _), _)| ![OWNER, OTHERS].contains(tag));
        masked.for_each(|(_, rights)| *rights &= mask);
    }
    for (user, rights) in users {
        *entries.entry((NAMED_USER, *user)).or_default() |= rights;
        *entries.entry((MASK, NO_ID)).or_insert(mask) |= rights;
    }
    if others == OtherUsers::Close {
        entries.insert((OTHERS, NO_ID), 0);
    }
    match entries.contains_key(&(MASK, NO_ID)) {
        _ if entries == before => Ok(()),
        true => Ok(fsetxattr(file, ATTRIBUTE, &encode(&entries), XattrFlags::empty())?),
        false => file.set_permissions(Permissions::from_mode(metadata.mode() & 0o7770)),
    }
}

/// Returns whether the file system of a path has ACLs.
pub fn is_supported(path: &Path) -> bool {
    getxattr(path, ATTRIBUTE, [0_u8; ACL_BYTES_MAX].as_mut_slice()) != Err(Errno::OPNOTSUPP)
}

/// Adds `user` to the readers of a file or directory. `mode` is the file's mode without an ACL.
pub(crate) fn add_reader(path: &Path, mode: u32, user: u32) -> io::Result<()> {
    let (users, mut entries) = (readers(path).into_iter().chain([user]), from_mode(mode));
    entries.extend(users.map(|user| ((NAMED_USER, user), (mode & 0o500) >> 6)));
    entries.insert((MASK, NO_ID), (mode_with_acl(mode) >> 3) & 0o7);
    Ok(lsetxattr(path, ATTRIBUTE, &encode(&entries), XattrFlags::empty())?)
}

/// Copies the ACL of `from` to `to`, if there is one.
pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let mut acl = [0_u8; ACL_BYTES_MAX];
    let length = lgetxattr(from, ATTRIBUTE, acl.as_mut_slice()).ok();
    let Some(acl) = length.and_then(|length| acl.get(..length)) else { return Ok(()) };
    Ok(lsetxattr(to, ATTRIBUTE, acl, XattrFlags::empty())?)
}

/// Returns the mode that `stat` reports once a file has an ACL. The group bits then show the ACL
/// mask.
pub(crate) fn mode_with_acl(mode: u32) -> u32 {
    mode | ((mode & 0o500) >> 3)
}

/// Returns the users named in a file's ACL. The set is empty if there is no ACL.
pub fn readers(path: &Path) -> BTreeSet<u32> {
    let mut acl = [0_u8; ACL_BYTES_MAX];
    let length = lgetxattr(path, ATTRIBUTE, acl.as_mut_slice()).unwrap_or(0);
    let entries = decode(acl.get(..length).unwrap_or_default()).into_keys();
    entries.filter(|(tag, _)| *tag == NAMED_USER).map(|(_, user)| user).collect_set()
}

fn from_mode(mode: u32) -> Entries {
    let shifts = [(OWNER, 6), (GROUP, 3), (OTHERS, 0)];
    shifts.map(|(tag, shift)| ((tag, NO_ID), (mode >> shift) & 0o7)).into()
}

/// After the version, each entry has 8 bytes: the tag, the rights and the ID.
fn decode(acl: &[u8]) -> Entries {
    let (entries, _) = acl.get(size_of_val(&VERSION)..).unwrap_or_default().as_chunks();
    let entry =
        |&[tag, _, rights, _, id @ ..]: &[u8; 8]| ((tag, u32::from_le_bytes(id)), rights.into());
    entries.iter().map(entry).collect_map()
}

fn encode(entries: &Entries) -> Vec<u8> {
    let mut acl = VERSION.to_le_bytes().to_vec();
    for ((tag, id), rights) in entries {
        let [rights, ..] = rights.to_le_bytes();
        acl.extend([*tag, 0, rights, 0]);
        acl.extend(id.to_le_bytes());
    }
    acl
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_directory_keeps_earlier_users_and_its_group() {
        let directory = tempfile::tempdir().unwrap();
        let file = File::open(&directory).unwrap();
        file.set_permissions(Permissions::from_mode(0o2755)).unwrap();
        for user in [40_001, 40_002] {
            grant(&file, &[(user, 0o5)], OtherUsers::Close).unwrap();
        }
        assert_eq!(readers(directory.path()), BTreeSet::from([40_001, 40_002]));
        assert_eq!(file.metadata().unwrap().mode() & 0o7777, 0o2750);
    }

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
