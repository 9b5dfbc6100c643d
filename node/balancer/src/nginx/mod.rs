//! Integration with nginx on this machine.
//!
//! Open-source nginx can neither health-check its servers nor change them at runtime. So the node
//! queries each server's agent, writes the server list into a file, and reloads nginx. It counts
//! requests from an access log that nginx writes for baton.
//!
//! [`apply`] implements `baton lb nginx --apply`, and [`NginxController`] is the node's loop
//! afterwards.

mod access_log;
mod apply;
mod blocks;
mod controller;
mod cookie;
mod error_log;
mod external_balancer;
mod files;
mod frontend;
mod group;
mod includes;
mod journal;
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
pub use journal::JournalWriter;
pub use site::{NginxSurvey, has_http2_directive, preview, render_group};
pub use visit_log::VisitLog;
