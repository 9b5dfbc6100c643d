//! The table `[groups.NAME.hooks]` of the config file: commands that a node runs at certain points
//! of a service's lifecycle.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use baton_rollout::agent::controller::TrafficHook;

/// Names of the keys, for suggestions.
pub(super) const KEYS: [&str; 4] = ["before_drain", "before_start", "after_ready", "timeout"];

/// Shorter than the drain timeout, so that a failed drain can report the hook's error.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);

/// A program may need minutes to load a large file.
const DEFAULT_ACTIVATION_TIMEOUT: Duration = Duration::from_secs(300);

/// The point at which a hook runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hook {
    /// The service is about to stop receiving requests.
    BeforeDrain,
    /// baton is about to start a release.
    BeforeStart,
    /// The service is ready, and about to receive requests.
    AfterReady,
}

impl Hook {
    pub(super) fn from_key(key: &str) -> Option<Self> {
        [Self::BeforeDrain, Self::BeforeStart, Self::AfterReady]
            .into_iter()
            .find(|hook| hook.to_string() == key)
    }
}

impl fmt::Display for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BeforeDrain => "before_drain",
            Self::BeforeStart => "before_start",
            Self::AfterReady => "after_ready",
        })
    }
}

impl From<TrafficHook> for Hook {
    fn from(hook: TrafficHook) -> Self {
        match hook {
            TrafficHook::BeforeDrain => Self::BeforeDrain,
            TrafficHook::AfterReady => Self::AfterReady,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HooksConfig {
    /// The command line of each hook.
    pub commands: BTreeMap<Hook, Vec<String>>,
    /// Timeout of each hook.
    pub timeout: Duration,
    /// Timeout of the activation command. The key `timeout` sets both.
    pub activation_timeout: Duration,
}

impl Default for HooksConfig {
    fn default() -> Self {
        Self {
            commands: BTreeMap::new(),
            timeout: DEFAULT_TIMEOUT,
            activation_timeout: DEFAULT_ACTIVATION_TIMEOUT,
        }
    }
}
