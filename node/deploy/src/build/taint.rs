//! Records which keys have run builds that wrote to a group's caches. Once such a key is revoked,
//! the caches are tainted, and no later build uses them.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use baton_api::context::ClientContext;
use baton_api::exit::CommandError;
use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_files::access::FileAccess;
use baton_files::file::replace_private;
use baton_host::build_caches;
use baton_mesh::trust::credential::Credential;

/// Holds one file for each group, with one line for each key.
pub(super) const DIRECTORY: &str = "/var/cache/baton/+keys";

/// State of the caches during a build.
pub(super) struct CacheTaint {
    file: PathBuf,
    unrevoked_keys: BTreeSet<String>,
    /// Whether a revoked key has built here. A container engine's cache is not deleted, so the
    /// build must not use it.
    pub(super) has_revoked_key: bool,
}

impl CacheTaint {
    /// Records the key of a starting build. Deletes the caches if the key of an earlier build was
    /// revoked.
    pub(super) async fn begin(
        context: &ClientContext,
        group: &GroupName,
        key: Option<&Credential>,
    ) -> Result<Self, CommandError> {
        let file = Path::new(DIRECTORY).join(group.as_str());
        let mut keys = match std::fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => BTreeSet::new(),
            text => text.map_err(cache_error)?.lines().map(str::to_owned).collect_set(),
        };
        if key.is_some_and(|key| keys.insert(key.key.to_string())) {
            store(&file, &keys)?;
        }
        let mut revoked_credentials = context.client.credentials().await?;
        // Keep the revoked credentials that have built here, and take their keys out of `keys`.
        revoked_credentials
            .retain(|credential| credential.is_revoked && keys.remove(&credential.key));
        if let Some(first_revoked) = revoked_credentials.first() {
            context.print_progress(|| {
                format!(
                    "the key {} has built here and was revoked, so this build uses no cache",
                    first_revoked.name
                )
            });
            let leftovers = build_caches::remove(group).map_err(cache_error)?;
            let mut mounts =
                leftovers.mounts.iter().map(|mount| build_caches::home(group).join(mount));
            if let Some(mount) =
                mounts.find(|it| it.read_dir().is_ok_and(|mut it| it.next().is_some()))
            {
                return Err(CommandError::refused(format!(
                    "{} is a mount point, and keeps whatever that key has written there. Empty it, and run the same command again",
                    mount.display()
                )));
            }
        }
        Ok(Self { file, unrevoked_keys: keys, has_revoked_key: !revoked_credentials.is_empty() })
    }

    /// Forgets the revoked keys, after a build that has succeeded.
    pub(super) fn end(self) -> Result<(), CommandError> {
        if self.has_revoked_key { store(&self.file, &self.unrevoked_keys) } else { Ok(()) }
    }
}

fn store(file: &Path, keys: &BTreeSet<String>) -> Result<(), CommandError> {
    let text = String::from_iter(keys.iter().map(|key| format!("{key}\n")));
    FileAccess::Private
        .ensure_directory(DIRECTORY)
        .and_then(|()| replace_private(file, &text))
        .map_err(cache_error)
}

fn cache_error(error: io::Error) -> CommandError {
    CommandError::error(format!("the caches of builds in /var/cache/baton: {error}"))
}
