//! nginx on this machine. Its free version can neither check servers nor change them while it runs. So the node asks the agents,
//! writes the servers into a file, and reloads nginx.
//!
//! * `blocks`: what the blocks of a configuration inherit; `layout`: what it does with one group; `entrance`: where its users come in
//! * `log_placement`: where requests are counted; `review`: lines that work against baton; `takeover`: upstreams of other people
//! * `files`, `site`, `contract`, `behind`: texts that baton writes; `log`: nginx's counts; `errors`: its error logs; `visit_log`: who has answered a visit
//! * `probe`: questions to the servers; `steering`: the node's loop; `group`: its state for one group; `apply`: the command

mod access_log;
mod apply;
mod blocks;
mod controller;
mod error_log;
mod external_balancer;
mod files;
mod frontend;
mod group;
mod includes;
mod layout;
mod lint;
mod log_placement;
mod probe;
mod site;
mod site_template;
mod takeover;
#[cfg(test)]
mod tests;
mod visit_log;

use baton_host::nginx::{binary, syntax, workers};

pub use apply::{NginxRequest, apply, diff};
pub use controller::NginxController;
pub use error_log::{ErrorLine, ErrorLogReader};
use external_balancer::HealthSource;
pub(crate) use files::HashWeights;
pub use files::group_files;
pub(crate) use frontend::find as find_frontend;
pub use site::{NginxSurvey, has_http2_directive, preview};
pub use visit_log::VisitLog;
