//! Decides whether servers share the paths of `persist`. The evidence is a marker file, which one
//! server writes and the others look for.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use baton_rollout::settings::state::{Consistency, Inconsistency};

/// Status of one path in which a service stores its users' files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PersistPathStatus {
    /// Path as `persist` names it.
    pub path: PathBuf,
    /// Path at which an admin would mount shared storage; `None` for a volume of a container
    /// engine.
    #[serde(rename = "place")]
    pub mount_path: Option<PathBuf>,
    /// Whether the path is on another file system than `/`. If servers share the path, at least one
    /// of them has mounted it.
    pub is_mounted: bool,
    /// Whether the path is on a network file system.
    #[serde(default)]
    pub is_remote: bool,
    pub has_marker: bool,
    /// Whether the path holds anything that users would miss. Only a check of all paths sets this.
    #[serde(default)]
    pub has_data: bool,
}

/// Whether the servers of a group share one path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathSharing {
    Shared,
    /// These servers do not see the files of the others. An empty list means that no two servers
    /// share the path.
    Separate(Vec<String>),
}

impl PathSharing {
    /// `servers` has each server's name, and whether it sees the marker. Returns `None` if not even
    /// the writer does.
    pub fn from_marker(servers: Vec<(String, bool)>) -> Option<Self> {
        let (with_marker, without): (Vec<_>, Vec<_>) = servers.into_iter().partition(|it| it.1);
        match with_marker.len() {
            0 => None,
            _ if without.is_empty() => Some(Self::Shared),
            1 => Some(Self::Separate(Vec::new())),
            _ => Some(Self::Separate(without.into_iter().map(|(name, _)| name).collect())),
        }
    }
}

/// What the servers see after one in service has written a marker.
#[derive(Clone, Debug, Default)]
pub struct MarkerTrial {
    /// The path on the server that has written the marker.
    pub writer: PersistPathStatus,
    /// The path on the new server, if that has it.
    pub new_server: Option<PersistPathStatus>,
    /// For each server in service that has responded, whether it sees the marker.
    pub in_service: Vec<bool>,
}

impl MarkerTrial {
    fn is_seen_by_new_server(&self) -> bool {
        self.new_server.as_ref().is_some_and(|status| status.has_marker)
    }

    fn witnesses(&self) -> usize {
        self.in_service.iter().filter(|has_marker| **has_marker).count()
    }

    /// Returns where an admin would mount the storage on the new server.
    fn mount_point(&self) -> String {
        let mut statuses = self.new_server.iter().chain([&self.writer]);
        let mount_path = statuses.find_map(|status| status.mount_path.as_ref());
        mount_path.unwrap_or(&self.writer.path).display().to_string()
    }
}

/// Decides whether a new server has the storage that the servers in service share. There is a trial
/// for each path that one of them has mounted. Returns `None` if too few have responded.
pub fn compare_with_group(
    trials: &[MarkerTrial],
    asked_servers: usize,
    responding_servers: usize,
) -> Option<Consistency> {
    let required = asked_servers.min(2);
    let mut unseen = trials.iter().filter(|trial| !trial.is_seen_by_new_server());
    // If only one of two servers is left, it has nobody to share with, so its type of file system
    // decides.
    let is_shared = |trial: &&MarkerTrial| trial.witnesses() > usize::from(!trial.writer.is_remote);
    if let Some(trial) = unseen.clone().find(is_shared) {
        return Some(Consistency::Lacks(Inconsistency::Storage(trial.mount_point())));
    }
    let is_certain = (responding_servers >= required || !trials.is_empty())
        && unseen.all(|trial| trial.witnesses() > 0 && trial.in_service.len() >= required);
    is_certain.then_some(Consistency::Equal)
}

/// Decides whether a new server sees all data of a group's only server. There is a trial for each
/// path with data.
pub fn compare_with_only_server(trials: &[MarkerTrial]) -> Consistency {
    match trials.iter().find(|trial| !trial.is_seen_by_new_server()) {
        Some(trial) => Consistency::Lacks(Inconsistency::Files(trial.mount_point())),
        None => Consistency::Equal,
    }
}

/// Returns the result for a new server whose comparison was inconclusive; `None` if it waits on.
///
/// A known inconsistency does not end just because the other servers do not respond. For missing
/// files, the leader ends it once no other server is serving.
pub fn without_evidence(logged: &Consistency, in_grace_period: bool) -> Option<Consistency> {
    let lacks_data =
        matches!(logged, Consistency::Lacks(Inconsistency::Storage(_) | Inconsistency::Files(_)));
    (!in_grace_period && !lacks_data).then_some(Consistency::Equal)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trial(is_remote: bool, in_service: &[bool], new_server_sees: bool) -> MarkerTrial {
        let status = PersistPathStatus { path: "uploads".into(), is_remote, ..Default::default() };
        let mount_path = Some("/srv/uploads".into());
        let new_server =
            PersistPathStatus { has_marker: new_server_sees, mount_path, ..status.clone() };
        MarkerTrial {
            writer: status,
            new_server: Some(new_server),
            in_service: in_service.to_vec(),
        }
    }

    #[test]
    fn new_server_needs_only_storage_that_is_really_shared() {
        let (lacks, equal) = (
            Some(Consistency::Lacks(Inconsistency::Storage("/srv/uploads".to_owned()))),
            Some(Consistency::Equal),
        );
        let cases = [
            (trial(true, &[true, true], true), &equal),
            (trial(false, &[true, true], false), &lacks),
            // Each server has mounted a disk of its own.
            (trial(false, &[true, false], false), &equal),
            (trial(true, &[true], false), &lacks),
            (trial(false, &[true], false), &None),
            // The marker could not be written.
            (trial(true, &[false, false], false), &None),
        ];
        for (trial, expected) in cases {
            assert_eq!(
                &compare_with_group(std::slice::from_ref(&trial), 2, 2),
                expected,
                "{trial:?}"
            );
        }
        assert_eq!([1, 2].map(|responses| compare_with_group(&[], 3, responses)), [None, equal]);
    }

    #[test]
    fn new_server_needs_all_data_of_the_only_server() {
        let trials = [trial(false, &[], true), trial(false, &[], false)];
        assert_eq!(compare_with_only_server(&trials[..1]), Consistency::Equal);
        let lacks = Consistency::Lacks(Inconsistency::Files("/srv/uploads".to_owned()));
        assert_eq!(compare_with_only_server(&trials), lacks);
        assert_eq!(without_evidence(&lacks, false), None);
        let unknown = Consistency::Lacks(Inconsistency::Comparison);
        assert_eq!(
            [true, false].map(|it| without_evidence(&unknown, it)),
            [None, Some(Consistency::Equal)]
        );
    }

    #[test]
    fn servers_without_the_marker_are_named_only_if_others_share() {
        let sharing = |markers: &[bool]| {
            PathSharing::from_marker(
                ["a", "b", "c"].map(String::from).into_iter().zip(markers.to_vec()).collect(),
            )
        };
        assert_eq!(sharing(&[true, true]), Some(PathSharing::Shared));
        assert_eq!(sharing(&[true, false]), Some(PathSharing::Separate(Vec::new())));
        assert_eq!(
            sharing(&[true, true, false]),
            Some(PathSharing::Separate(vec!["c".to_owned()]))
        );
        assert_eq!(sharing(&[false, false]), None);
    }
}
