//! All kinds of questions between nodes, in the forms in which every released daemon sends them.

use baton_base::id::GroupName;
use baton_rollout::monitor::claims::NotificationClaim;
use serde::{Deserialize, Serialize};
use serde_json::{from_slice, to_vec};

use super::health::Dials;
use super::{builder, databases, needs, output, storage};
use baton_api::Question;
use baton_balancer::invitation::Invitation;

const BUILD: &[u8] = b"build ";
const DATA: &[u8] = b"data of users";
const FITNESS: &[u8] = b"fitness ";
const HEALTH: &[u8] = b"health";
const KEY: &[u8] = b"key for releases";
const SITE: &[u8] = b"site ";

/// Question of one node to another. A node that does not know it gives an empty answer.
pub(crate) enum Query {
    /// Frame of a call about a build job.
    Build(Vec<u8>),
    BuildInputs(builder::Question),
    Claim(NotificationClaim),
    /// Places of the users' data.
    Data,
    Databases(databases::Question),
    Fit(Box<super::fit::Question>),
    Fitness(GroupName),
    /// Self-check for a person, with an attempt to connect to each member.
    Health,
    Invitation(Invitation),
    /// Key that signs releases.
    Key,
    Leader(Question),
    Needs(needs::Question),
    Output(output::Question),
    Site(GroupName),
    Storage(storage::Question),
    Survey(SurveyQuery),
}

/// Question for the list of problems.
#[derive(Serialize, Deserialize)]
pub(crate) enum SurveyQuery {
    /// Regular self-check.
    SelfCheck(Dials),
    /// Result of the leader's last survey.
    LastSurvey,
}

impl Query {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let json = match self {
            Self::Build(frame) => return [BUILD, frame].concat(),
            Self::Data => return DATA.to_vec(),
            Self::Fitness(group) => return [FITNESS, group.as_str().as_bytes()].concat(),
            Self::Health => return HEALTH.to_vec(),
            Self::Key => return KEY.to_vec(),
            Self::Site(group) => return [SITE, group.as_str().as_bytes()].concat(),
            Self::BuildInputs(question) => to_vec(question),
            Self::Claim(claim) => to_vec(claim),
            Self::Databases(question) => to_vec(question),
            Self::Fit(question) => to_vec(question),
            Self::Invitation(invitation) => to_vec(invitation),
            Self::Leader(question) => to_vec(question),
            Self::Needs(question) => to_vec(question),
            Self::Output(question) => to_vec(question),
            Self::Storage(question) => to_vec(question),
            Self::Survey(question) => to_vec(question),
        };
        json.inspect_err(|error| tracing::warn!(%error, "cannot encode a question"))
            .unwrap_or_default()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let group = |prefix: &[u8]| str::from_utf8(bytes.strip_prefix(prefix)?).ok()?.parse().ok();
        match bytes {
            DATA => Some(Self::Data),
            HEALTH => Some(Self::Health),
            KEY => Some(Self::Key),
            [b'{' | b'"', ..] => from_slice(bytes)
                .map(Self::Leader)
                .or_else(|_| from_slice(bytes).map(Self::Fit))
                .or_else(|_| from_slice(bytes).map(Self::Survey))
                .or_else(|_| from_slice(bytes).map(Self::Claim))
                .or_else(|_| from_slice(bytes).map(Self::Storage))
                .or_else(|_| from_slice(bytes).map(Self::Output))
                .or_else(|_| from_slice(bytes).map(Self::BuildInputs))
                .or_else(|_| from_slice(bytes).map(Self::Needs))
                .or_else(|_| from_slice(bytes).map(Self::Databases))
                .or_else(|_| from_slice(bytes).map(Self::Invitation))
                .ok(),
            _ => bytes
                .strip_prefix(BUILD)
                .map(|frame| Self::Build(frame.to_vec()))
                .or_else(|| group(FITNESS).map(Self::Fitness))
                .or_else(|| group(SITE).map(Self::Site)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_questions_keep_their_bytes() {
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
            assert_eq!(Query::decode(text.as_bytes()).unwrap().encode(), text.as_bytes());
        }
        assert!(Query::decode(b"weather").is_none());
    }
}
