//! The table `[groups.NAME.hooks]` of the config file: commands that a node runs at certain points
//! of a service's lifecycle.

use std::collections::BTreeMap;
use std::time::Duration;

use baton_agent::controller::TrafficHook;
use baton_base::collect::CollectTree as _;
use serde::Deserialize;

use super::values;

/// Shorter than the drain timeout, so that a failed drain can report the hook's error.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);

/// A program may need minutes to load a large file.
const DEFAULT_ACTIVATION_TIMEOUT: Duration = Duration::from_secs(300);

/// The point at which a hook runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Hook {
    /// The service is about to stop receiving requests.
    #[display("before_drain")]
    BeforeDrain,
    /// baton is about to start a release.
    #[display("before_start")]
    BeforeStart,
    /// The service is ready, and about to receive requests.
    #[display("after_ready")]
    AfterReady,
}

impl From<TrafficHook> for Hook {
    fn from(hook: TrafficHook) -> Self {
        match hook {
            TrafficHook::BeforeDrain => Self::BeforeDrain,
            TrafficHook::AfterReady => Self::AfterReady,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "RawHooks")]
pub struct HooksConfig {
    /// The command line of each hook.
    pub commands: BTreeMap<Hook, Vec<String>>,
    /// Timeout of each hook.
    pub timeout: Duration,
    /// Timeout of the activation command. The key `timeout` sets both.
    pub activation_timeout: Duration,
    /// The `timeout` that `node.toml` names, if it does.
    pub explicit_timeout: Option<Duration>,
}

/// The keys of `[groups.NAME.hooks]` as written.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table such as [groups.web.hooks]")]
struct RawHooks {
    #[serde(deserialize_with = "values::command")]
    before_drain: Option<Vec<String>>,
    #[serde(deserialize_with = "values::command")]
    before_start: Option<Vec<String>>,
    #[serde(deserialize_with = "values::command")]
    after_ready: Option<Vec<String>>,
    #[serde(deserialize_with = "values::duration")]
    timeout: Option<Duration>,
}

impl From<RawHooks> for HooksConfig {
    fn from(raw: RawHooks) -> Self {
        let commands = [
            (Hook::BeforeDrain, raw.before_drain),
            (Hook::BeforeStart, raw.before_start),
            (Hook::AfterReady, raw.after_ready),
        ];
        Self {
            commands: commands
                .into_iter()
                .filter_map(|(hook, args)| Some((hook, args?)))
                .collect_map(),
            timeout: raw.timeout.unwrap_or(DEFAULT_TIMEOUT),
            activation_timeout: raw.timeout.unwrap_or(DEFAULT_ACTIVATION_TIMEOUT),
            explicit_timeout: raw.timeout,
        }
    }
}

impl Default for HooksConfig {
    fn default() -> Self {
        RawHooks::default().into()
    }
}
