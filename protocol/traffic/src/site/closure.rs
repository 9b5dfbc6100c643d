//! How far a balancer has closed the sites of a group that is in maintenance.

use serde::{Deserialize, Serialize};

use baton_base::id::LogIndex;

/// How far one balancer has closed the sites of a group in maintenance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteClosure {
    /// Some `location` block lacks baton's configuration, so its visitors still reach the service.
    Incomplete,
    /// New requests get the maintenance page, but earlier connections are still open.
    Draining,
    /// No user reaches the service.
    Closed,
}

/// The id of a maintenance suspension, and how far a balancer has closed the sites for it.
pub type ClosureReport = (LogIndex, SiteClosure);
