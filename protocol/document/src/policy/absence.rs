//! How long a server may be unreachable before its group goes on without it.

use core::time::Duration;

use serde::{Deserialize, Serialize};

/// Minimum for `absent_after`. A daemon restart takes less time than this.
pub const ABSENT_AFTER_MIN: Duration = Duration::from_secs(10);

/// How long a server without traffic may be unreachable before it is marked absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AbsentAfter {
    /// The server is marked absent after being unreachable for this long.
    Silence(Duration),
    /// Only an admin can take a server out of the count.
    Never,
}

impl Default for AbsentAfter {
    fn default() -> Self {
        Self::Silence(Duration::from_secs(600))
    }
}

impl AbsentAfter {
    /// Converts a number of milliseconds, where 0 means never.
    pub fn from_millis(millis: u64) -> Self {
        if millis == 0 { Self::Never } else { Self::Silence(Duration::from_millis(millis)) }
    }

    pub fn duration(self) -> Option<Duration> {
        let Self::Silence(time) = self else { return None };
        Some(time)
    }
}
