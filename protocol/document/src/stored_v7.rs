//! The bytes of a document in formats 2 to 7, and the requests that changed parts of it.
//!
//! The previous release must read what a mesh at its level writes, and compute the same state. So
//! both conversions lose nothing, not even the difference between "never set" and "empty".

use core::time::Duration;
use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::activation::Activation;
use crate::domains::GroupDomains;
use crate::kind::GroupKind;
use crate::policy::absence::AbsentAfter;
use crate::policy::cap::Cap;
use crate::policy::freeze::FreezeWindow;
use crate::policy::{OnFailure, Policy, RolloutStrategy, ZonePolicy};
use crate::site::SiteSettings;
use crate::stored::StoredDocument;
use crate::{GroupDocument, serde_readable};
use baton_base::codec::Field;
use baton_base::id::{GateName, NodeId, ServiceName};
use baton_spec::time_zone::TimeZone;
use baton_traffic::balancer::external::ExternalBalancer;

/// The keys of a document outside of `[policy]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupDefinition {
    pub layout: ServiceLayout,
    pub servers: BTreeSet<NodeId>,
    pub balancers: BTreeSet<NodeId>,
    #[serde(default, with = "Field::<5>")]
    pub builder: Option<BuildLocation<NodeId>>,
    #[serde(default, with = "Field::<5>")]
    pub domains: Option<GroupDomains>,
    #[serde(default, with = "Field::<5>")]
    pub behind: Option<ExternalBalancer>,
    #[serde(default, with = "Field::<6>")]
    pub disposable: Option<BTreeSet<String>>,
    #[serde(default, with = "Field::<6>")]
    pub site: SiteSettings,
    #[serde(default, with = "Field::<7>")]
    pub activation: Activation,
    #[serde(default, with = "Field::<8>")]
    pub intended: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceLayout {
    pub port: Option<u16>,
    pub second_port: Option<u16>,
    pub persist: BTreeSet<String>,
    #[serde(default, with = "Field::<5>")]
    pub kind: Option<GroupKind>,
    #[serde(default, with = "Field::<5>")]
    pub separate_files: Option<bool>,
    #[serde(default, with = "Field::<6>")]
    pub keeps_directory: bool,
}

/// Place at which the releases of a group are built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schemas", schemars(rename = "Builder"))]
pub enum BuildLocation<T> {
    /// The server of the group that runs the deployment.
    Any,
    /// This server, which need not be in the group.
    Server(T),
}

/// The keys that have had a value, and so are stored as empty instead of as missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EverSet {
    builder: bool,
    pub(crate) domains: bool,
    separate_files: bool,
}

impl From<GroupDefinition> for StoredDocument {
    fn from(definition: GroupDefinition) -> Self {
        let GroupDefinition { layout, builder, domains, behind, activation, .. } = definition;
        let ever_set = EverSet {
            builder: builder.is_some(),
            domains: domains.is_some(),
            separate_files: layout.separate_files.is_some(),
        };
        let GroupDomains { names, has_own_certificate } = domains.unwrap_or_default();
        let keys = GroupDocument {
            name: (),
            generation: None,
            servers: definition.servers,
            balancers: definition.balancers,
            builder: builder.and_then(BuildLocation::server),
            kind: layout.kind,
            port: layout.port,
            second_port: layout.second_port,
            directory: activation.directory,
            activate: activation.command,
            check: activation.check,
            owner: activation.owner,
            persist: layout.persist,
            separate_files: layout.separate_files == Some(true),
            disposable: definition.disposable.unwrap_or_default(),
            intended: definition.intended,
            domains: names,
            own_certificate: has_own_certificate,
            front_port: behind.as_ref().map(|behind| behind.port),
            behind: behind.map(|behind| behind.networks).unwrap_or_default(),
            site: definition.site,
            policy: Policy::default(),
        };
        Self { keys, keeps_directory: layout.keeps_directory, ever_set }
    }
}

impl From<&StoredDocument> for GroupDefinition {
    fn from(document: &StoredDocument) -> Self {
        let StoredDocument { keys, keeps_directory, ever_set } = document.clone();
        Self {
            behind: keys.external_balancer(),
            activation: keys.activation(),
            layout: ServiceLayout {
                port: keys.port,
                second_port: keys.second_port,
                persist: keys.persist,
                kind: keys.kind,
                separate_files: Some(keys.separate_files)
                    .filter(|it| *it || ever_set.separate_files),
                keeps_directory,
            },
            servers: keys.servers,
            balancers: keys.balancers,
            builder: (keys.builder.map(BuildLocation::Server))
                .or(ever_set.builder.then_some(BuildLocation::Any)),
            domains: document.has_had_domains().then_some(GroupDomains {
                names: keys.domains,
                has_own_certificate: keys.own_certificate,
            }),
            disposable: Some(keys.disposable).filter(|paths| !paths.is_empty()),
            site: keys.site,
            intended: keys.intended,
        }
    }
}

impl<T> BuildLocation<T> {
    pub fn server(self) -> Option<T> {
        let Self::Server(server) = self else { return None };
        Some(server)
    }
}

impl GroupDefinition {
    /// Returns this definition with the parts that `added` has. Its lists add to those here, except
    /// the domains. An empty `disposable` clears that list.
    #[must_use]
    pub fn merge(mut self, added: Self) -> Self {
        self.layout.port = added.layout.port.or(self.layout.port);
        self.layout.second_port = added.layout.second_port.or(self.layout.second_port);
        self.layout.persist.extend(added.layout.persist);
        self.layout.kind = added.layout.kind.or(self.layout.kind);
        self.layout.separate_files = added.layout.separate_files.or(self.layout.separate_files);
        self.builder = added.builder.or(self.builder);
        self.domains = added.domains.or(self.domains);
        self.behind = added.behind.or(self.behind);
        match added.disposable {
            Some(paths) if paths.is_empty() => self.disposable = None,
            Some(paths) => self.disposable.get_or_insert_default().extend(paths),
            None => {}
        }
        self.servers.extend(added.servers);
        self.balancers.extend(added.balancers);
        self
    }
}

/// A switch that is on by default is stored as its opposite, because an entry from before the field
/// existed reads as `false`.
#[derive(Serialize, Deserialize)]
struct PolicyV7 {
    max_unavailable: Cap,
    min_healthy: Duration,
    allow_unproven: bool,
    strategy: RolloutStrategy,
    stages: Vec<u8>,
    soak: Duration,
    keep: Duration,
    gates: Vec<GateName>,
    on_failure: OnFailure,
    freeze: Vec<FreezeWindow>,
    time_zone: TimeZone,
    #[serde(with = "Field::<4>")]
    jobs_off: bool,
    #[serde(with = "Field::<4>")]
    error_guard_off: bool,
    #[serde(with = "Field::<4>")]
    watch: Duration,
    #[serde(with = "Field::<4>")]
    absent_after: AbsentAfter,
    #[serde(with = "Field::<5>")]
    zones: ZonePolicy,
    #[serde(default, with = "Field::<8>")]
    keep_releases: Option<u8>,
}

/// Lists the keys that both forms of a policy have alike, for both conversions.
macro_rules! convert_policy {
    ($from:ident => $to:ident { $($other:tt)* }) => {
        convert_policy!($from, $to, [min_healthy allow_unproven strategy stages soak keep gates
            on_failure freeze time_zone watch absent_after zones keep_releases], $($other)*)
    };
    ($from:ident, $to:ident, [$($key:ident)+], $($other:tt)*) => {
        $to { $($other)*, $($key: $from.$key),+ }
    };
}

impl From<&Policy> for PolicyV7 {
    fn from(policy: &Policy) -> Self {
        let (max_unavailable, policy) = (policy.cap(), policy.clone());
        convert_policy!(policy => Self {
            max_unavailable, jobs_off: !policy.jobs, error_guard_off: !policy.error_guard
        })
    }
}

impl From<PolicyV7> for Policy {
    fn from(stored: PolicyV7) -> Self {
        let cap @ Cap { allow_half, allow_downtime, .. } = stored.max_unavailable;
        convert_policy!(stored => Self {
            max_unavailable: cap.without_flags(), allow_half, allow_downtime,
            jobs: !stored.jobs_off, error_guard: !stored.error_guard_off
        })
    }
}

/// Defines a module for `#[serde(with)]` that writes a value in its stored form.
macro_rules! stored_form {
    ($(#[$doc:meta] $name:ident: $value:ty => $form:ty, $write:expr, $read:expr;)+) => {$(
        #[$doc]
        pub mod $name {
            use super::*;

            pub fn serialize<S: Serializer>(value: &$value, output: S) -> Result<S::Ok, S::Error> {
                let write: fn(&$value) -> $form = $write;
                write(value).serialize(output)
            }

            pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<$value, D::Error> {
                <$form>::deserialize(input).map($read)
            }
        }
    )+};
}

stored_form! {
    /// A whole document.
    document: StoredDocument => (GroupDefinition, PolicyV7),
        |it| (it.into(), (&it.policy).into()),
        |(definition, policy)| StoredDocument::from(definition).with_policy(policy.into());
    /// A document without its policy.
    definition: StoredDocument => GroupDefinition, |it| it.into(), Into::into;
    /// Only the [layout](StoredDocument::layout) of a document.
    layout: StoredDocument => ServiceLayout,
        |it| GroupDefinition::from(it).layout,
        |layout| GroupDefinition { layout, ..Default::default() }.into();
    /// Only the policy of a document.
    policy: StoredDocument => PolicyV7,
        |it| (&it.policy).into(),
        |policy| StoredDocument::default().with_policy(policy.into());
}

/// Changes to a policy, as `POST /v1/groups/{group}` takes them. `None` leaves a setting as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct PolicyChange {
    /// See [`Policy`].
    #[serde(with = "serde_readable::text")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub max_unavailable: Option<Cap>,
    /// See [`Cap`]. A new `max_unavailable` alone does not reset this flag.
    pub allow_half: Option<bool>,
    /// See [`Cap`]. A new `max_unavailable` alone does not reset this flag either.
    pub allow_downtime: Option<bool>,
    /// See [`Policy`].
    #[serde(with = "serde_readable::milliseconds", rename = "min_healthy_ms")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<u64>"))]
    pub min_healthy: Option<Duration>,
    /// See [`Policy`].
    pub allow_unproven: Option<bool>,
    /// See [`Policy`].
    pub strategy: Option<RolloutStrategy>,
    /// See [`Policy`].
    pub stages: Option<Vec<u8>>,
    /// See [`Policy`].
    #[serde(with = "serde_readable::milliseconds", rename = "soak_ms")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<u64>"))]
    pub soak: Option<Duration>,
    /// See [`Policy`].
    #[serde(with = "serde_readable::milliseconds", rename = "keep_ms")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<u64>"))]
    pub keep: Option<Duration>,
    /// See [`Policy`].
    pub gates: Option<Vec<GateName>>,
    /// See [`Policy`].
    pub on_failure: Option<OnFailure>,
    /// See [`Policy`].
    pub freeze: Option<Vec<FreezeWindow>>,
    /// See [`Policy`].
    pub time_zone: Option<TimeZone>,
    /// Whether the group runs the scheduled jobs of its releases.
    #[serde(with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<bool>"))]
    pub jobs: Option<bool>,
    /// Service whose releases the group takes from now on.
    #[serde(with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<ServiceName>"))]
    pub service: Option<ServiceName>,
    /// Whether failed requests stop a rollout and raise an alarm.
    #[serde(with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<bool>"))]
    pub error_guard: Option<bool>,
    /// Milliseconds for which a rollout is watched after its last server.
    #[serde(with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<u64>"))]
    pub watch_ms: Option<u64>,
    /// Milliseconds of silence after which a server that gets no users leaves the count; 0 for never.
    #[serde(with = "Field::<4>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<u64>"))]
    pub absent_after_ms: Option<u64>,
    /// Regard for the zones of the servers.
    #[serde(with = "Field::<5>")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<ZonePolicy>"))]
    pub zones: Option<ZonePolicy>,
}

impl PolicyChange {
    /// Returns the policy that results from these changes to `old`.
    pub fn applied_to(self, old: Policy) -> Policy {
        Policy {
            max_unavailable: self.max_unavailable.map_or(old.max_unavailable, Cap::without_flags),
            allow_half: self.allow_half.unwrap_or(old.allow_half),
            allow_downtime: self.allow_downtime.unwrap_or(old.allow_downtime),
            min_healthy: self.min_healthy.unwrap_or(old.min_healthy),
            allow_unproven: self.allow_unproven.unwrap_or(old.allow_unproven),
            strategy: self.strategy.unwrap_or(old.strategy),
            stages: self.stages.unwrap_or(old.stages),
            soak: self.soak.unwrap_or(old.soak),
            keep: self.keep.unwrap_or(old.keep),
            gates: self.gates.unwrap_or(old.gates),
            on_failure: self.on_failure.unwrap_or(old.on_failure),
            freeze: self.freeze.unwrap_or(old.freeze),
            time_zone: self.time_zone.unwrap_or(old.time_zone),
            jobs: self.jobs.unwrap_or(old.jobs),
            error_guard: self.error_guard.unwrap_or(old.error_guard),
            watch: self.watch_ms.map_or(old.watch, Duration::from_millis),
            absent_after: self.absent_after_ms.map_or(old.absent_after, AbsentAfter::from_millis),
            zones: self.zones.unwrap_or(old.zones),
            ..old
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A daemon of the previous release compares these forms, and counts a difference as a change.
    #[test]
    fn never_set_and_empty_stay_apart() {
        let emptied = GroupDefinition {
            layout: ServiceLayout { separate_files: Some(false), ..ServiceLayout::default() },
            builder: Some(BuildLocation::Any),
            domains: Some(GroupDomains { names: Vec::new(), has_own_certificate: true }),
            ..GroupDefinition::default()
        };
        for definition in [GroupDefinition::default(), emptied] {
            assert_eq!(
                GroupDefinition::from(&StoredDocument::from(definition.clone())),
                definition
            );
        }
    }

    /// API clients send these changes as JSON, and the log stores them in another format.
    #[test]
    fn policy_change_round_trips_through_json_and_the_log_format() {
        let change = PolicyChange {
            max_unavailable: Some("2,10%".parse().unwrap()),
            min_healthy: Some(Duration::from_millis(1_500)),
            on_failure: Some(OnFailure::Pause),
            ..PolicyChange::default()
        };
        let json = r#"{"max_unavailable":"2,10%","min_healthy_ms":1500,"on_failure":"pause"}"#;
        assert_eq!(serde_json::from_str::<PolicyChange>(json).unwrap(), change);
        let written = serde_json::to_string(&change).unwrap();
        assert_eq!(serde_json::from_str::<PolicyChange>(&written).unwrap(), change);
        assert_eq!(baton_base::codec::decode(&baton_base::codec::encode(&change)), Ok(change));
        assert!(serde_json::from_str::<PolicyChange>(r#"{"max_unavailable":"few"}"#).is_err());
        assert!(serde_json::from_str::<PolicyChange>(r#"{"max_unavailble":"2"}"#).is_err());
    }
}
