//! The queries that nodes send to each other, and their wire format. The format must stay
//! compatible with every released daemon.

use baton_base::id::{GroupName, ReleaseId};
use baton_rollout::monitor::claims::NotificationClaim;
use serde::{Deserialize, Serialize};
use serde_json::{from_slice, to_vec};

use super::health::DialTargets;
use super::{build_inputs, databases, requirements, service_logs, shared_storage};
use baton_api::LeaderQuery;
use baton_balancer::remote_setup::BalancerSetupRequest;

const BUILD_PREFIX: &[u8] = b"build ";
const DATA_PATHS_QUERY: &[u8] = b"data of users";
const FETCH_PREFIX: &[u8] = b"fetch ";
const RELEASE_PREFLIGHT_PREFIX: &[u8] = b"fitness ";
const HEALTH_QUERY: &[u8] = b"health";
const RELEASE_KEY_QUERY: &[u8] = b"key for releases";
const SITE_PREFIX: &[u8] = b"site ";

/// A node that does not know a query sends an empty response.
pub(crate) enum NodeQuery {
    /// An encoded call about a build job.
    Build(Vec<u8>),
    BuildInputs(build_inputs::BuildInputsQuery),
    Claim(NotificationClaim),
    /// Paths that hold user data.
    DataPaths,
    Databases(databases::DatabasesQuery),
    DefinitionPreflight(Box<super::definition_preflight::DefinitionPreflightQuery>),
    /// Progress of a release on the node.
    Fetch(ReleaseId),
    ReleasePreflight(GroupName),
    /// A self-check that an admin has requested. It tries to connect to every member.
    Health,
    BalancerSetup(BalancerSetupRequest),
    /// Id of the key with which the node signs releases.
    ReleaseKey,
    Leader(LeaderQuery),
    Requirements(requirements::RequirementsQuery),
    ServiceLog(service_logs::ServiceLogQuery),
    Site(GroupName),
    Storage(shared_storage::StorageQuery),
    Survey(SurveyQuery),
}

/// Queries from which the list of problems is built.
#[derive(Serialize, Deserialize)]
pub(crate) enum SurveyQuery {
    /// The periodic self-check.
    SelfCheck(DialTargets),
    /// Result of the leader's last survey, in which it collects the self-checks of all servers.
    LastSurvey,
}

impl NodeQuery {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let json = match self {
            Self::Build(frame) => return [BUILD_PREFIX, frame].concat(),
            Self::DataPaths => return DATA_PATHS_QUERY.to_vec(),
            Self::ReleasePreflight(group) => {
                return [RELEASE_PREFLIGHT_PREFIX, group.as_str().as_bytes()].concat();
            }
            Self::Fetch(release) => return [FETCH_PREFIX, release.to_string().as_bytes()].concat(),
            Self::Health => return HEALTH_QUERY.to_vec(),
            Self::ReleaseKey => return RELEASE_KEY_QUERY.to_vec(),
            Self::Site(group) => return [SITE_PREFIX, group.as_str().as_bytes()].concat(),
            Self::BuildInputs(query) => to_vec(query),
            Self::Claim(claim) => to_vec(claim),
            Self::Databases(query) => to_vec(query),
            Self::DefinitionPreflight(query) => to_vec(query),
            Self::BalancerSetup(request) => to_vec(request),
            Self::Leader(query) => to_vec(query),
            Self::Requirements(query) => to_vec(query),
            Self::ServiceLog(query) => to_vec(query),
            Self::Storage(query) => to_vec(query),
            Self::Survey(query) => to_vec(query),
        };
        json.inspect_err(|error| tracing::warn!(%error, "cannot encode a question"))
            .unwrap_or_default()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let group = |prefix: &[u8]| str::from_utf8(bytes.strip_prefix(prefix)?).ok()?.parse().ok();
        match bytes {
            DATA_PATHS_QUERY => Some(Self::DataPaths),
            HEALTH_QUERY => Some(Self::Health),
            RELEASE_KEY_QUERY => Some(Self::ReleaseKey),
            [b'{' | b'"', ..] => from_slice(bytes)
                .map(Self::Leader)
                .or_else(|_| from_slice(bytes).map(Self::DefinitionPreflight))
                .or_else(|_| from_slice(bytes).map(Self::Survey))
                .or_else(|_| from_slice(bytes).map(Self::Claim))
                .or_else(|_| from_slice(bytes).map(Self::Storage))
                .or_else(|_| from_slice(bytes).map(Self::ServiceLog))
                .or_else(|_| from_slice(bytes).map(Self::BuildInputs))
                .or_else(|_| from_slice(bytes).map(Self::Requirements))
                .or_else(|_| from_slice(bytes).map(Self::Databases))
                .or_else(|_| from_slice(bytes).map(Self::BalancerSetup))
                .ok(),
            _ => bytes
                .strip_prefix(BUILD_PREFIX)
                .map(|frame| Self::Build(frame.to_vec()))
                .or_else(|| group(RELEASE_PREFLIGHT_PREFIX).map(Self::ReleasePreflight))
                .or_else(|| {
                    str::from_utf8(bytes.strip_prefix(FETCH_PREFIX)?)
                        .ok()?
                        .parse()
                        .ok()
                        .map(Self::Fetch)
                })
                .or_else(|| group(SITE_PREFIX).map(Self::Site)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_queries_keep_their_wire_format() {
        for text in [
            "health",
            "data of users",
            "key for releases",
            "fitness web",
            "site web",
            r#""Status""#,
            r#"{"build_for":"web"}"#,
            r#"{"set_up_balancer":"web"}"#,
        ] {
            assert_eq!(NodeQuery::decode(text.as_bytes()).unwrap().encode(), text.as_bytes());
        }
        assert!(NodeQuery::decode(b"weather").is_none());
    }
}
