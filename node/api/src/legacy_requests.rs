//! Accepts the legacy request formats that clients written for commit 7cfe56c send. The API
//! description lists only the current formats.

use baton_rollout::cluster::command::RolloutDirection;
use baton_rollout::cluster::policy::PolicyChange;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::request::GroupRequest;

/// Reads a direction, or the boolean of the legacy field `back`.
pub(super) fn direction<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<RolloutDirection, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::Bool(true) => Ok(RolloutDirection::Back),
        Value::Bool(false) => Ok(RolloutDirection::Forward),
        name => RolloutDirection::deserialize(name).map_err(D::Error::custom),
    }
}

/// The settings are either nested in `change` or, in the legacy format, at the top level next to
/// `person`.
impl<'de> Deserialize<'de> for GroupRequest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct EitherFormat {
            change: Option<Map<String, Value>>,
            #[serde(default)]
            person: String,
            #[serde(flatten)]
            top_level_fields: Map<String, Value>,
        }
        let EitherFormat { change, person, top_level_fields: beside } =
            EitherFormat::deserialize(deserializer)?;
        let change = match (change, beside.keys().next()) {
            (Some(_), Some(key)) => {
                return Err(D::Error::unknown_field(key, &["change", "person"]));
            }
            (Some(change), None) => change,
            (None, _) => beside,
        };
        let change = PolicyChange::deserialize(Value::Object(normalize_spelling(change)))
            .map_err(D::Error::custom)?;
        Ok(Self { change, person })
    }
}

/// Accepts the same spellings as the options of `baton group set`: choices in upper or lower case,
/// and `max_unavailable` as a number.
fn normalize_spelling(mut change: Map<String, Value>) -> Map<String, Value> {
    for (key, value) in &mut change {
        match (key.as_str(), &*value) {
            ("strategy" | "on_failure", Value::String(text)) => {
                *value = text.trim().to_ascii_lowercase().replace('_', "-").into()
            }
            ("max_unavailable", Value::Number(count)) => *value = count.to_string().into(),
            _ => {}
        }
    }
    change
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::request::{DeployRequest, SeedRequest};

    #[test]
    fn settings_accept_the_spellings_of_the_command_line() {
        let read = |change| from_value::<GroupRequest>(json!({"change": change})).unwrap().change;
        assert_eq!(
            read(json!({"strategy": "Blue_Green", "max_unavailable": 2})),
            read(json!({"strategy": "blue-green", "max_unavailable": "2"}))
        );
    }

    #[test]
    fn legacy_requests_keep_their_meaning() {
        let settings = json!({"max_unavailable": "2,10%", "allow_half": true, "allow_downtime": null, "min_healthy_ms": 5,
            "allow_unproven": false, "stages": [50, 100], "soak_ms": 7, "on_failure": "pause"});
        let change = |body| from_value::<GroupRequest>(body).map(|it| it.change);
        assert_eq!(change(settings.clone()).unwrap(), change(json!({"change": settings})).unwrap());
        assert!(change(json!({"change": {}, "stages": [100]})).is_err());
        assert!(change(json!({"stage": [100]})).is_err());
        for (back, direction) in
            [(true, RolloutDirection::Back), (false, RolloutDirection::Forward)]
        {
            let body = json!({"group": "web", "release": "v1", "back": back});
            assert_eq!(from_value::<DeployRequest>(body).unwrap().direction, direction);
        }
        assert_eq!(
            from_value::<SeedRequest>(json!({"directory": "/a"})).unwrap().source.to_str(),
            Some("/a")
        );
    }
}
