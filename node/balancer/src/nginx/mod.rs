//! nginx on this machine. Its free version can neither check servers nor change them while it runs. So the node asks the agents,
//! writes the servers into a file, and reloads nginx.
//!
//! * `blocks`: what the blocks of a configuration inherit; `layout`: what it does with one group; `entrance`: where its users come in
//! * `site_logs`: where requests are counted; `review`: lines that work against baton; `takeover`: upstreams of other people
//! * `files`, `site`, `contract`, `behind`: texts that baton writes; `log`: nginx's counts; `errors`: its error logs; `visit_log`: who has answered a visit
//! * `probe`: questions to the servers; `steering`: the node's loop; `group`: its state for one group; `apply`: the command

mod apply;
mod behind;
mod blocks;
mod contract;
mod entrance;
mod errors;
mod files;
mod group;
mod includes;
mod layout;
mod log;
mod probe;
mod review;
mod site;
mod site_logs;
mod steering;
mod takeover;
#[cfg(test)]
mod tests;
mod visit_log;

use baton_host::nginx::{program, syntax, workers};

pub use apply::{Request, apply, difference};
use behind::Health;
pub(crate) use entrance::find as find_entrance;
pub use errors::{ErrorLine, ErrorLogs};
pub(crate) use files::Shares;
pub use files::files_of;
pub use site::{Survey, has_http2_directive, preview};
pub use steering::Steering;
pub use visit_log::VisitLog;
