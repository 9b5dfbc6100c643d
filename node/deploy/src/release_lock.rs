//! A first-come, first-served lock for making the releases of a group.
//!
//! On one server, releases are made in the order of their commands, so that older code never
//! replaces newer code.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use baton_api::view::ReleaseView;
use baton_base::collect::CollectTree as _;
use baton_base::id::{ChunkHash, GroupName};

use crate::{DeployOptions, build};
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_files::access::FileAccess;
use baton_files::file::replace_private;
use baton_upload::cache::UploadCache;

/// Longest wait for the build of an earlier command.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3600);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Right to build for a group, or to make a release of an upload. Only one process on a server
/// holds it at a time.
pub(super) struct ReleaseLock {
    _lock: File,
    /// File with the `fingerprint` of the group's last upload, followed by the id of its release.
    last_upload_path: PathBuf,
    /// Equal for commands that ask for the same release, as long as the build variables are
    /// unchanged. `None` without an upload.
    fingerprint: Option<String>,
    /// Versions that the mesh had when the lock was acquired.
    known_versions: BTreeSet<String>,
}

impl ReleaseLock {
    pub(super) async fn acquire(
        context: &ClientContext,
        options: &DeployOptions,
        upload: Option<ChunkHash>,
    ) -> Result<Self, CommandError> {
        let DeployOptions { group, service, version, .. } = options;
        let (directory, started_at) = (UploadCache::open_default()?.directory, Instant::now());
        let (lock, earlier_tickets) =
            enqueue(&directory.join(format!("{group}.queue"))).map_err(CommandError::error)?;
        let mut is_reported = false;
        while earlier_tickets.iter().any(is_locked) || build::is_in_progress(group) {
            if started_at.elapsed() >= LOCK_TIMEOUT {
                return Err(CommandError {
                    message: format!(
                        "another release for {group} is still being made on this server"
                    ),
                    exit: Exit::Conflict,
                });
            }
            if !std::mem::replace(&mut is_reported, true) {
                let server_name = context.client.status().await?.node.unwrap_or_default();
                context.print_progress(|| {
format!("waits for an earlier command, which is making a release for {group}. To stop its build, on {server_name}: systemctl stop baton-build@{group}")
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let builds = context.client.builds(&group).await?;
        let (variables, past_rollouts) =
            (builds.variables, context.client.past_rollouts(group).await?);
        let built_versions = builds.releases.iter().map(|release| release.version.to_string());
        let known_versions = built_versions
            .chain(past_rollouts.into_iter().map(|rollout| rollout.version))
            .collect_set();
        let fingerprint = upload.map(|upload| {
            serde_json::to_string(&(upload.to_string(), service, version, variables))
        });
        let fingerprint = fingerprint.transpose().map_err(CommandError::error)?;
        Ok(Self {
            _lock: lock,
            last_upload_path: directory.join(format!("{group}.last")),
            fingerprint,
            known_versions,
        })
    }

    /// Returns the release that an earlier command has made of the same files, unless its service
    /// has a newer one.
    pub(super) async fn earlier_release(
        &self,
        context: &ClientContext,
    ) -> Result<Option<ReleaseView>, CommandError> {
        let Some(fingerprint) = &self.fingerprint else { return Ok(None) };
        let (last_upload, releases) = (
            fs::read_to_string(&self.last_upload_path).unwrap_or_default(),
            context.client.releases().await?,
        );
        let matching_release = releases.iter().find(|release| {
            release.registered
                && release.staged_here
                && last_upload.strip_prefix(fingerprint) == Some(&release.id)
        });
        let Some(release) = matching_release.filter(|candidate| {
            releases.iter().all(|other| {
                other.service != candidate.service || other.sequence <= candidate.sequence
            })
        }) else {
            return Ok(None);
        };
        context.print_progress(|| format!("release {} {} was made of these files before; to make another one, choose a new --version", release.service, release.version));
        Ok(Some(release.clone()))
    }

    /// Rejects a finished build if a release that was made meanwhile, for example on another
    /// server, has been deployed to the group. That release may have newer code.
    pub(super) async fn check_overtaken(
        &self,
        context: &ClientContext,
        group: &GroupName,
    ) -> Result<(), CommandError> {
        let past_rollouts = context.client.past_rollouts(group).await?;
        let Some(newer_rollout) = past_rollouts
            .first()
            .filter(|last_rollout| !self.known_versions.contains(&last_rollout.version))
        else {
            return Ok(());
        };
        let message = format!(
            "{} was deployed to {group} during this build, and may be newer, so these files are not deployed. To replace it, run the same command again",
            newer_rollout.version
        );
        Err(CommandError { message, exit: Exit::Conflict })
    }

    /// Records the release of the upload, for a command that repeats this one.
    pub(super) fn record(&self, release: &str) -> Result<(), CommandError> {
        let Some(fingerprint) = &self.fingerprint else { return Ok(()) };
        replace_private(&self.last_upload_path, &format!("{fingerprint}{release}")).map_err(
            |error| CommandError::error(format!("{}: {error}", self.last_upload_path.display())),
        )
    }
}

/// Joins the end of a queue, which is a directory with one locked file (a ticket) for each process.
/// Returns this process's ticket, and the tickets ahead of it.
fn enqueue(queue: &Path) -> io::Result<(File, Vec<File>)> {
    let directory = FileAccess::Private.ensure_directory(queue).and_then(|()| File::open(queue))?;
    directory.lock()?;
    let mut earlier_tickets = Vec::new();
    for entry in fs::read_dir(queue)? {
        let path = entry?.path();
        match File::open(&path)? {
            ticket if is_locked(&ticket) => earlier_tickets.push(ticket),
            _ => fs::remove_file(path)?,
        }
    }
    let own_ticket = FileAccess::Private.create_file(queue.join(std::process::id().to_string()))?;
    own_ticket.lock().map(|()| (own_ticket, earlier_tickets))
}

fn is_locked(ticket: &File) -> bool {
    ticket.try_lock_shared().is_err()
}
