//! Commands that a node runs at the steps of a service: the table `[groups.NAME.hooks]` of the config file.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use baton_rollout::agent::controller::TrafficHook;

/// Names of the keys, for suggestions.
pub(super) const KEYS: [&str; 4] = ["before_drain", "before_start", "after_ready", "timeout"];

/// Default time limit. It is shorter than that of a drain, so that a drain that fails can name the hook's error.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);

/// Step at which a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hook {
    /// The service is to get no more requests.
    BeforeDrain,
    /// baton is about to start a release.
    BeforeStart,
    /// The service is ready, and is to get requests.
    AfterReady,
}

impl Hook {
    /// Returns the hook with this key.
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

/// Hooks of one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HooksConfig {
    /// Program and arguments of each hook.
    pub commands: BTreeMap<Hook, Vec<String>>,
    /// Timeout of each hook.
    pub timeout: Duration,
}

impl Default for HooksConfig {
    fn default() -> Self {
        Self { commands: BTreeMap::new(), timeout: DEFAULT_TIMEOUT }
    }
}
