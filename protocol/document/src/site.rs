//! The `[site]` table of a group's document: settings for nginx. Apart from `affinity`, they reach
//! a server only through a command that root runs, never through its daemon.

use core::time::Duration;
use std::collections::BTreeSet;

use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::values::{ByteSize, ConfigDuration, list, one, optional};
use baton_base::codec::Field;
use baton_traffic::balancer::external::IpNetwork;

/// Maximum number of CDN networks. CloudFront has about 200.
pub const CDN_NETWORKS_MAX: usize = 512;

const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Settings for each nginx that baton sets up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct SiteSettings {
    /// Time for which the service may be silent during a request; 1h by default.
    #[serde(deserialize_with = "optional")]
    pub request_timeout: Option<ConfigDuration>,
    /// Size of the largest body of a request; 100MB by default.
    #[serde(deserialize_with = "optional")]
    pub max_upload: Option<ByteSize>,
    /// Networks of a CDN, whose `X-Forwarded-For` names the client.
    #[serde(deserialize_with = "list")]
    pub cdn: BTreeSet<IpNetwork>,
    /// Whether nginx on the balancers serves the group without a domain: by HTTP, for each name that no other site has.
    #[serde(deserialize_with = "one")]
    pub default_server: bool,
    /// Whether a cookie keeps each user on one server, until that server drains or fails.
    #[serde(deserialize_with = "affinity")]
    pub affinity: bool,
}

fn affinity<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    if input.is_human_readable() { one(input) } else { Field::<7>::deserialize(input) }
}

/// A text has `affinity` only if it is on: the audit log of level 7 quotes it that way.
/// `skip_serializing_if` would also leave the field out of a binary frame, which has no keys.
impl Serialize for SiteSettings {
    fn serialize<S: Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct FromLevel7(#[serde(with = "Field::<7>")] bool);

        let Self { request_timeout, max_upload, cdn, default_server, affinity } = self;
        let has_affinity_key = *affinity || !output.is_human_readable();
        let mut table =
            output.serialize_struct("SiteSettings", 4 + usize::from(has_affinity_key))?;
        table.serialize_field("request_timeout", request_timeout)?;
        table.serialize_field("max_upload", max_upload)?;
        table.serialize_field("cdn", cdn)?;
        table.serialize_field("default_server", default_server)?;
        if has_affinity_key {
            table.serialize_field("affinity", &FromLevel7(*affinity))?;
        }
        table.end()
    }
}

impl SiteSettings {
    /// Returns the settings that only a site which baton writes can have.
    pub fn provisioned(&self) -> Self {
        Self { affinity: false, ..self.clone() }
    }

    pub fn check(&self) -> Result<(), String> {
        let is_valid = |ConfigDuration(time)| {
            !time.is_zero() && time.subsec_nanos() == 0 && time <= REQUEST_TIMEOUT_MAX
        };
        if !self.request_timeout.is_none_or(is_valid) {
            return Err("request_timeout is a whole number of seconds, from 1s to 7d".to_owned());
        }
        (self.cdn.len() <= CDN_NETWORKS_MAX)
            .then_some(())
            .ok_or_else(|| format!("cdn has up to {CDN_NETWORKS_MAX} networks"))
    }
}
