//! Registers a release: verifies the new one, and evicts old ones.

use super::state::RegisteredRelease;
use crate::log::event::{ClusterEvent, CommandRejection};
use crate::permit::state::Permit;
use crate::rollout::state::Rollout;
use crate::state::ClusterState;
use baton_base::id::{LogIndex, ReleaseId, ServiceName, Version};
use baton_base::level::Level;
use baton_base::limits::RELEASES_PER_SERVICE;
use baton_base::time::UnixTime;
use baton_mesh::signed_header::SignedHeader;
use baton_release::header::Header;
use baton_release::trust::release::{self, ReleaseError, TrustedRelease};

impl ClusterState {
    /// Returns the release of `service` with this version.
    pub fn find_release(&self, service: &ServiceName, version: &Version) -> Option<ReleaseId> {
        let has_version = |release: &&RegisteredRelease| {
            release.header.service == *service && release.header.version == *version
        };
        self.releases.values().find(has_version).map(|release| release.signed.id())
    }

    pub(crate) fn registered(&self, id: ReleaseId) -> Result<&RegisteredRelease, CommandRejection> {
        self.releases.get(&id).ok_or_else(|| CommandRejection::Unknown(format!("release {id}")))
    }

    pub(crate) fn register(
        &mut self,
        signed: &SignedHeader,
        index: LogIndex,
        now: UnixTime,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let id = signed.id();
        // A second signature replaces the first only if the first key may not publish the release
        // anymore.
        if self.releases.get(&id).is_some_and(|registered| self.check_publisher(registered).is_ok())
        {
            return Ok(Vec::new());
        }
        let (mesh, _) = self.mesh.as_ref().ok_or(CommandRejection::NotMember)?;
        let trusted = release::verify(signed, *mesh, &self.credentials)
            .and_then(|trusted| trusted.check_time(now).map(|()| trusted));
        let TrustedRelease { header, publisher } =
            trusted.map_err(|error| CommandRejection::Untrusted(error.to_string()))?;
        let key = publisher.key;
        self.credentials.add(publisher);
        if let Some(registered) = self.releases.get_mut(&id) {
            (registered.signed, registered.publisher) = (signed.clone(), key);
            return Ok(Vec::new());
        }
        self.insert_release(RegisteredRelease {
            signed: signed.clone(),
            header,
            publisher: key,
            registered_at: index,
            is_inherited: false,
        })
    }

    pub(crate) fn insert_release(
        &mut self,
        release: RegisteredRelease,
    ) -> Result<Vec<ClusterEvent>, CommandRejection> {
        let (id, Header { service, version, .. }) = (release.signed.id(), &release.header);
        if self.find_release(service, version).is_some() {
            return Err(CommandRejection::VersionTaken(format!("{service} {version}")));
        }
        self.evict_oldest_if_full(service)?;
        self.abandoned_releases.retain(|abandoned_id| *abandoned_id != id);
        self.releases.insert(id, release);
        Ok(vec![ClusterEvent::ReleaseRegistered])
    }

    /// Checks that the key that signed a release may still do so.
    ///
    /// # Errors
    /// The key was revoked, or its rights were reduced.
    pub fn check_publisher(&self, release: &RegisteredRelease) -> Result<(), ReleaseError> {
        let credential = self.credentials.get(release.publisher);
        credential.map_or(Ok(()), |credential| {
            release::check_publisher(credential, &release.header.service)
        })
    }

    /// Deletes the oldest unused release of `service` if the limit is reached, to make room for one
    /// more.
    fn evict_oldest_if_full(&mut self, service: &ServiceName) -> Result<(), CommandRejection> {
        let service_releases =
            || self.releases.iter().filter(|(_, it)| it.header.service == *service);
        if service_releases().count() < RELEASES_PER_SERVICE {
            return Ok(());
        }
        let unused_releases = service_releases().filter(|(id, _)| !self.is_used(**id));
        // Staging may have many releases while production has one, and must not displace the
        // rollback targets of production.
        let is_kept = |id: ReleaseId| {
            self.level >= Level::EIGHTH
                && self.groups.values().any(|group| {
                    group.seeded_ahead.contains(&id)
                        || group.rollback_candidates().any(|it| it == id)
                })
        };
        let oldest = unused_releases
            .min_by_key(|(id, release)| (is_kept(**id), release.registered_at))
            .map(|(id, _)| *id);
        let oldest = oldest.ok_or_else(|| {
            CommandRejection::Limit(format!("{service} has {RELEASES_PER_SERVICE} releases in use"))
        })?;
        self.forget_release(oldest);
        Ok(())
    }

    pub(crate) fn forget_release(&mut self, id: ReleaseId) {
        self.releases.remove(&id);
        for group in self.groups.values_mut() {
            group.completed.retain(|release| *release != id);
            group.seeded_ahead.retain(|release| *release != id);
        }
    }

    pub(crate) fn is_used(&self, release: ReleaseId) -> bool {
        let is_used_by_group = self.groups.values().any(|group| {
            let is_needed =
                |rollout: &Rollout| rollout.release == release || rollout.previous == Some(release);
            group.stable == Some(release)
                || group.last_followed_release == Some(release)
                || group.active_rollout().is_some_and(is_needed)
                || group.members.values().any(|member| member.running == Some(release))
        });
        let release_of_permit = |permit: &Permit| {
            let step = permit.step().map(|step| step.release);
            step.or_else(|| permit.task().map(|task| task.release))
        };
        is_used_by_group
            || self.open_runs().any(|(_, run)| run.release == release)
            || self.permits.values().any(|permit| release_of_permit(permit) == Some(release))
    }
}
