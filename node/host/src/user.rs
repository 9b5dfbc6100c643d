//! The system users that services and builds run as.

use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Stdio};

use nix::unistd::{Group, Uid, User};

const NAME_BYTES_MAX: usize = 31;

/// Ids that baton asks for. They are far above those of people, and exist in containers, too.
const PREFERRED_IDS: std::ops::Range<u32> = 40_000..60_000;

/// Returns the name of the user for the service of a group. No two groups share one.
pub fn service_user(group: &str) -> String {
    user_name("baton-", group)
}

/// Returns the name of the user for builds of a group's releases. No service runs as this user,
/// whatever its group is called.
pub fn build_user(group: &str) -> String {
    user_name("baton_build-", group)
}

/// Joins the prefix and the group's name. A hash replaces a name that is too long or contains a
/// dot.
fn user_name(prefix: &str, group: &str) -> String {
    let name = format!("{prefix}{group}");
    if name.len() <= NAME_BYTES_MAX && !name.contains('.') {
        return name;
    }
    let mut hash = blake3::hash(group.as_bytes()).to_hex().to_string();
    hash.truncate(16);
    format!("{prefix}{hash}")
}

/// Returns the id that a new user gets if it is free. It depends only on the name, because storage
/// that servers share knows owners by their ids.
pub fn preferred_id(user: &str) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(user.as_bytes()).as_bytes();
    PREFERRED_IDS.start
        + u32::from_le_bytes([a, b, c, d]) % (PREFERRED_IDS.end - PREFERRED_IDS.start)
}

/// Returns the UID of a user, from any user database that the system is configured for. Fails if
/// there is no such user.
pub fn id(user: &str) -> io::Result<u32> {
    Ok(find(user)?.uid.as_raw())
}

/// Like [`id`], but a number needs no entry in the user database. A container's user has none.
pub fn id_or_number(user: &str) -> io::Result<u32> {
    user.parse().or_else(|_| id(user))
}

/// Returns the GID for a group's name or number, or `None` if no group has that name.
pub fn group_id(group: &str) -> Option<u32> {
    group.parse().ok().or_else(|| Some(Group::from_name(group).ok()??.gid.as_raw()))
}

/// Looks up a user by name or by number.
fn find(user: &str) -> io::Result<User> {
    let entry = match user.parse() {
        Ok(id) => User::from_uid(Uid::from_raw(id)),
        Err(_) => User::from_name(user),
    };
    entry?.ok_or_else(|| io::Error::other(format!("'{user}': no such user")))
}

/// Returns whether a user exists and owns their home directory.
pub fn owns_home(user: &str) -> bool {
    owned_home(user).is_some()
}

/// Returns the home directory of a user, if it belongs to that user.
pub fn owned_home(user: &str) -> Option<std::path::PathBuf> {
    let User { uid, dir, .. } = find(user).ok()?;
    std::fs::metadata(&dir).is_ok_and(|home| home.uid() == uid.as_raw()).then_some(dir)
}

/// Owner of a file, by ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    pub user: u32,
    /// The user's primary group.
    pub group: u32,
}

impl Owner {
    /// Looks up the UID and primary GID of a user. Fails if there is no such user.
    pub fn from_name(user: &str) -> io::Result<Self> {
        find(user).map(|it| Self { user: it.uid.as_raw(), group: it.gid.as_raw() })
    }
}

/// User and groups of a process, by their ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessUser {
    user: u32,
    group: u32,
    supplementary_groups: Vec<u32>,
    /// The process that the IDs were read from, if any.
    process: Option<u32>,
}

impl ProcessUser {
    /// Returns the effective user and groups of a process. Fails if there is no such process.
    pub fn for_process(process: u32) -> io::Result<Self> {
        let status = crate::processes::status(process)?;
        let supplementary_groups = status.groups;
        Ok(Self {
            user: status.euid,
            group: status.egid,
            supplementary_groups,
            process: Some(process),
        })
    }

    /// Returns the user and groups that a new process of the user `name` would get. Fails if there
    /// is no such user.
    pub fn from_name(name: &str) -> io::Result<Self> {
        let User { name, uid, gid, .. } = find(name)?;
        let supplementary_groups =
            crate::kernel::groups_of(&std::ffi::CString::new(name)?, gid.as_raw())?;
        Ok(Self { user: uid.as_raw(), group: gid.as_raw(), supplementary_groups, process: None })
    }

    /// Returns the process that the IDs were read from, or `None` if they were looked up by name.
    pub fn process(&self) -> Option<u32> {
        self.process
    }

    pub fn id(&self) -> u32 {
        self.user
    }

    pub fn is_in(&self, group: u32) -> bool {
        self.group == group || self.supplementary_groups.contains(&group)
    }

    /// Returns the `setpriv` arguments to put before a command so that it runs as this user. The
    /// standard library cannot set supplementary groups.
    pub fn command_prefix(&self) -> Vec<String> {
        let Self { user, group, supplementary_groups: extra_groups, .. } = self;
        let groups_flag =
            match Vec::from_iter(extra_groups.iter().map(u32::to_string)).join(",").as_str() {
                "" => "--clear-groups".to_owned(),
                group_ids => format!("--groups={group_ids}"),
            };
        let ids = [format!("--reuid={user}"), format!("--regid={group}")];
        ["setpriv".to_owned()]
            .into_iter()
            .chain(ids)
            .chain([groups_flag, "--no-new-privs".to_owned(), "--".to_owned()])
            .collect()
    }
}

/// Creates a user without a password, unless the user exists. Does not create its `home`. An error
/// holds the message of `systemd-sysusers`.
pub fn ensure(user: &str, home: Option<&std::path::Path>) -> io::Result<()> {
    let mut command = Command::new("systemd-sysusers");
    command.arg("-").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut input) = child.stdin.take() {
        let (id, home) = (preferred_id(user), home.unwrap_or("-".as_ref()).display());
        input
            .write_all(format!("u {user} {id} \"Runs what baton deploys\" {home}\n").as_bytes())?;
    }
    let output = child.wait_with_output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_gets_all_groups_of_a_process() {
        let own = ProcessUser::for_process(std::process::id()).unwrap();
        let id = |option| Command::new("id").arg(option).output().unwrap().stdout;
        assert_eq!(own.user.to_string(), String::from_utf8_lossy(&id("-u")).trim());
        let user =
            ProcessUser { user: 5, group: 6, supplementary_groups: vec![7, 8], process: None };
        let args = ["setpriv", "--reuid=5", "--regid=6", "--groups=7,8", "--no-new-privs", "--"];
        assert_eq!(user.command_prefix(), args);
        let alone = ProcessUser { supplementary_groups: Vec::new(), ..user };
        assert_eq!(alone.command_prefix()[3], "--clear-groups");
    }

    #[test]
    fn each_group_has_a_user_of_its_own_with_a_valid_name() {
        assert_eq!(service_user("web"), "baton-web");
        assert_ne!(service_user("shop.eu"), service_user("shop-eu"));
        assert!(service_user(&"a".repeat(64)).len() <= NAME_BYTES_MAX);
        assert!(build_user(&"a".repeat(64)).len() <= NAME_BYTES_MAX);
    }
}
