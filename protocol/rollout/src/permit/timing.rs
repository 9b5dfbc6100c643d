//! Timeouts of the exchange between a holder and the log.

use core::time::Duration;

use baton_base::backoff::Backoff;

/// Pauses before a request that the leader rejected is repeated. The leader may be the last to
/// apply a grant: most voters must have it on disk, and the leader's own disk may be the slowest.
pub const REJECTION_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), REPEAT_INTERVAL);

/// Maximum age of a request to begin when its echo comes. A later echo starts nothing.
pub const ECHO_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a holder that has moved nothing tries to begin before it hands its permit back.
/// Otherwise holders could wait for each other forever, for example when the limit on unavailable
/// servers has fallen below the number of open permits.
pub const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval at which a proposal is sent again, until the log shows it.
pub const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
