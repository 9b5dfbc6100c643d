//! Records the inputs of a build, and decides whether an earlier build can be reused.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::origin::Origin;
use baton_base::collect::CollectTree as _;
use baton_base::id::{ChunkHash, GroupName, KeyId, ReleaseId, Sequence, ServiceName, Version};

/// Separates a version from its build number, as in `v1-build2`. The first build has no suffix.
const BUILD_SUFFIX: &str = "-build";

/// Inputs of a build. The header of its release has them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct BuildRecord {
    /// Hash of the files before the build. `baton.toml` is one of them, and has the command.
    pub sources: ChunkHash,
    /// Group whose variables the build got.
    pub group: GroupName,
    /// Each of these variables, with the public key of the change that has set it. That key is random, so unlike a hash it allows
    /// no guess of the value.
    pub variables: BTreeMap<String, KeyId>,
    /// Exact version of each tool of `[runtime]`.
    #[serde(default)]
    pub runtimes: BTreeMap<String, String>,
}

/// Release, as a build for one group sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EarlierBuild {
    /// Id of the release.
    pub id: ReleaseId,
    /// Service of the release.
    pub service: ServiceName,
    /// Version of the release.
    pub version: Version,
    /// Place of the release among those of its service.
    pub sequence: Sequence,
    /// Commit of the release, if known.
    pub origin: Option<Origin>,
    /// Hash of its sources; `None` if it was not built on a server, or below the fifth level.
    pub sources: Option<ChunkHash>,
    /// Variables that a build for the group would not get as this one did, or for which nobody here can tell.
    pub other_values: BTreeSet<String>,
    /// Whether the key that has signed it was revoked. Its files are then of no use, and its version stays taken.
    #[serde(default)]
    pub is_revoked: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct BuildRequest<'a> {
    pub service: &'a ServiceName,
    /// Version, if a user or a commit has specified one.
    pub version: Option<&'a Version>,
    pub origin: Option<&'a Origin>,
    /// Hash of the source files.
    pub sources: ChunkHash,
    /// Whether to build even if an earlier build could be reused.
    pub forces_rebuild: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BuildDecision<'a> {
    /// This release was built from the same inputs.
    Reuse(&'a EarlierBuild),
    /// Build under the requested version.
    Build,
    /// Build under this suffixed version, because the earlier release has the requested version but
    /// different inputs.
    Rebuild(Version, &'a EarlierBuild),
    /// The version belongs to this release, which has different sources, or the version is too long
    /// for a suffix.
    VersionTaken(&'a EarlierBuild),
}

/// Returns the build number of `version` relative to a base version: 1 for `v1` and 2 for
/// `v1-build2`. `None` if it is not a build of that base version.
pub fn build_number(version: &str, base_version: &str) -> Option<u32> {
    match version.strip_prefix(base_version)? {
        "" => Some(1),
        rest => rest.strip_prefix(BUILD_SUFFIX)?.parse().ok(),
    }
}

impl BuildRequest<'_> {
    /// Decides whether to reuse one of the earlier builds: the releases that the mesh and this
    /// server have.
    pub fn choose<'a>(&self, earlier_builds: &'a [EarlierBuild]) -> BuildDecision<'a> {
        let same_service = earlier_builds.iter().filter(|it| it.service == *self.service);
        let Some(version) = self.version else {
            // Only the newest release can be reused, because a group that has moved on would reject
            // an older one.
            let newest = same_service.max_by_key(|it| it.sequence);
            return newest
                .filter(|build| build.sources.is_some() && self.can_reuse(build))
                .map_or(BuildDecision::Build, BuildDecision::Reuse);
        };
        let numbered_builds = same_service.filter_map(|build| {
            Some((build_number(build.version.as_str(), version.as_str())?, build))
        });
        let builds_by_number = numbered_builds.collect_map();
        if let Some(reusable_build) = builds_by_number.values().rev().find(|it| self.can_reuse(it))
        {
            return BuildDecision::Reuse(reusable_build);
        }
        let Some((number, last_build)) = builds_by_number.last_key_value() else {
            return BuildDecision::Build;
        };
        let has_same_sources = |build: &&EarlierBuild| {
            build.sources == Some(self.sources) || self.has_same_commit(build)
        };
        match format!("{version}{BUILD_SUFFIX}{}", number.saturating_add(1)).parse() {
            Ok(next_version) if builds_by_number.values().any(has_same_sources) => {
                BuildDecision::Rebuild(next_version, last_build)
            }
            _ => builds_by_number.get(&1).map_or(BuildDecision::Build, |first_build| {
                BuildDecision::VersionTaken(first_build)
            }),
        }
    }

    fn can_reuse(&self, earlier: &EarlierBuild) -> bool {
        !self.forces_rebuild
            && !earlier.is_revoked
            && earlier.other_values.is_empty()
            && earlier
                .sources
                .map_or_else(|| self.has_same_commit(earlier), |it| it == self.sources)
    }

    fn has_same_commit(&self, earlier: &EarlierBuild) -> bool {
        let origins = self.origin.zip(earlier.origin.as_ref());
        origins.is_some_and(|(ours, theirs)| {
            !ours.is_modified && !theirs.is_modified && ours.commit == theirs.commit
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(commit: &str) -> Origin {
        Origin {
            repository: None,
            commit: commit.to_owned(),
            author: String::new(),
            ..Origin::default()
        }
    }

    fn earlier(version: &str, sources: Option<u8>, other_values: &[&str]) -> EarlierBuild {
        EarlierBuild {
            id: ReleaseId([0; 32]),
            service: "shop".parse().unwrap(),
            version: version.parse().unwrap(),
            is_revoked: false,
            sequence: Sequence(version.len() as u64),
            origin: Some(origin("a")),
            sources: sources.map(|it| ChunkHash([it; 32])),
            other_values: other_values.iter().map(|it| (*it).to_owned()).collect(),
        }
    }

    fn decide(version: Option<&str>, commit: &str, all: &[EarlierBuild]) -> String {
        let (service, version) = ("shop".parse().unwrap(), version.map(|it| it.parse().unwrap()));
        let request = BuildRequest {
            service: &service,
            version: version.as_ref(),
            origin: Some(&origin(commit)),
            sources: ChunkHash([1; 32]),
            forces_rebuild: false,
        };
        match request.choose(all) {
            BuildDecision::Reuse(it) => format!("reuse {}", it.version),
            BuildDecision::Build => "first".to_owned(),
            BuildDecision::Rebuild(version, _) => format!("build {version}"),
            BuildDecision::VersionTaken(_) => "taken".to_owned(),
        }
    }

    #[test]
    fn further_builds_of_a_version_get_suffixes_and_each_can_be_reused() {
        let mut all = vec![earlier("v1", Some(1), &["API"])];
        assert_eq!(decide(Some("v1"), "a", &all), "build v1-build2");
        all.push(earlier("v1-build2", Some(2), &[]));
        assert_eq!(decide(Some("v1"), "a", &all), "build v1-build3");
        all.push(earlier("v1-build3", Some(1), &[]));
        assert_eq!(decide(Some("v1"), "b", &all), "reuse v1-build3", "the commit does not count");
        assert_eq!(decide(Some("v2"), "a", &all), "first");
    }

    #[test]
    fn a_version_of_other_files_is_refused() {
        assert_eq!(decide(Some("v1"), "b", &[earlier("v1", Some(2), &[])]), "taken");
        let longest = "v".repeat(baton_base::limits::NAME_BYTES_MAX);
        assert_eq!(decide(Some(&longest), "a", &[earlier(&longest, Some(1), &["API"])]), "taken");
    }

    #[test]
    fn a_release_without_a_record_is_reused_only_by_its_commit_and_without_variables() {
        assert_eq!(decide(Some("v1"), "a", &[earlier("v1", None, &[])]), "reuse v1");
        assert_eq!(decide(Some("v1"), "a", &[earlier("v1", None, &["API"])]), "build v1-build2");
        assert_eq!(decide(Some("v1"), "b", &[earlier("v1", None, &[])]), "taken");
    }

    #[test]
    fn without_a_version_only_the_newest_release_is_reused() {
        let (same, other) = (earlier("t1", Some(1), &[]), earlier("t22", Some(2), &[]));
        assert_eq!(decide(None, "a", core::slice::from_ref(&same)), "reuse t1");
        assert_eq!(decide(None, "a", &[same, other]), "first");
    }
}
