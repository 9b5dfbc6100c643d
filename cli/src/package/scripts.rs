//! Shell scripts that unpack or install a package on a server. They read the package from standard
//! input.

use baton_provision::provisioning::{LOCK_TIMEOUT, PROGRESS_PREFIX};

use super::PackageKind;
use crate::ssh::ScriptOutput;

/// Number of final lines of a package manager's output that are shown for a failure.
const LINES_SHOWN: usize = 8;

impl PackageKind {
    /// Returns a script that stores the package as `$file`, in a `$directory` below `parent` that
    /// is removed when the shell exits.
    fn receive_script(self, parent: &str) -> String {
        let (name, read_command) = match self {
            Self::Deb => ("baton.deb", "cat"),
            Self::Rpm => ("baton.rpm", "cat"),
            Self::Binary => ("baton", "gzip -d"),
        };
        format!(
            r#"set -e
directory=$(mktemp -d {parent}/baton-package.XXXXXX)
trap 'rm -rf "$directory"' EXIT
file=$directory/{name}
{read_command} >"$file"
chmod 755 "$directory" "$file"
exec </dev/null
"#
        )
    }

    /// Returns a script that unpacks the package below `parent` and then runs `commands`, in which
    /// `$program` is the new binary.
    pub fn unpack_script(self, parent: &str, commands: &str) -> String {
        let unpack = match self {
            Self::Deb => r#"dpkg-deb --extract "$file" "$directory/files""#,
            // Not every system has cpio.
            Self::Rpm => {
                r#"rpm --root "$directory/files" --install --nodeps --noscripts --nosignature "$file" >&2"#
            }
            Self::Binary => {
                r#"mkdir -p "$directory/files/usr/bin" && ln "$file" "$directory/files/usr/bin""#
            }
        };
        format!(
            "{}{unpack}\nprogram=$directory/files/usr/bin/baton\n{commands}",
            self.receive_script(parent)
        )
    }

    /// Returns a script that installs the package over any installed version. An existing
    /// configuration file is kept.
    pub fn install_script(self) -> String {
        let (parent, install) = match self {
            // apt leaves out nftables, which closes the groups' ports, if it has no lists or skips
            // recommended packages. A server that cannot get it stops a deployment that needs it.
            Self::Deb => (
                "/tmp",
                r#"[ -x /usr/sbin/nft ] || { timeout 60 apt-get update --quiet && DEBIAN_FRONTEND=noninteractive apt-get install --quiet --yes \
  -o DPkg::Lock::Timeout=60 nftables; } >&2 || true
DEBIAN_FRONTEND=noninteractive apt-get install --quiet --yes --reinstall --allow-downgrades \
  -o DPkg::Lock::Timeout=60 -o Dpkg::Options::=--force-confold "$file""#,
            ),
            // The package depends only on what every server has, so dnf and its repositories are
            // not needed.
            Self::Rpm => ("/tmp", r#"rpm --upgrade --force --nosignature "$file""#),
            // `/tmp` may be mounted with `noexec`.
            Self::Binary => ("/var/lib", r#""$file" install"#),
        };
        let wait = if matches!(self, Self::Deb) { wait_for_dpkg_script() } else { String::new() };
        format!("{}{wait}{install} >&2", self.receive_script(parent))
    }
}

/// Returns a script that waits while another process holds dpkg's lock, as the updates after a
/// server's first boot do.
fn wait_for_dpkg_script() -> String {
    format!(
        r#"deadline=$(($(date +%s) + {seconds})) reported=
while [ "$(date +%s)" -lt "$deadline" ]; do
  held=$(LC_ALL=C apt-get check 2>&1 | grep 'Could not get lock') || break
  [ "$held" = "$reported" ] || printf '{PROGRESS_PREFIX}waits for apt: %s\n' "${{held#E: }}" >&2
  reported=$held
  sleep 2
done
"#,
        seconds = LOCK_TIMEOUT.as_secs()
    )
}

/// Checks the result of [`PackageKind::install_script`].
pub fn check_installed(output: &ScriptOutput) -> Result<(), String> {
    let lines: Vec<_> = output.stderr.trim().lines().collect();
    let reason =
        lines.get(lines.len().saturating_sub(LINES_SHOWN)..).unwrap_or_default().join("\n");
    match (output.succeeded, reason.strip_prefix("baton: ")) {
        (true, _) => Ok(()),
        (false, Some(message)) => Err(message.to_owned()),
        (false, None) => Err(format!("baton cannot be installed:\n{reason}")),
    }
}
