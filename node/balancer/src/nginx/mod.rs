//! nginx on this machine. Its free version can neither check servers nor change them while it runs. So the node asks the agents,
//! writes the servers into a file, and reloads nginx.
//!
//! * `syntax`: what a configuration says; `blocks`: what its blocks inherit; `layout`: what it does with one group;
//!   `entrance`: where its users come in
//! * `site_logs`: where requests are counted; `review`: lines that work against baton; `takeover`: upstreams of other people
//! * `files`, `site`: texts that baton writes; `program`: nginx's test and reload; `workers`: its processes; `log`: its counts;
//!   `paths`: the requests that fail most
//! * `probe`: questions to the servers; `steering`: the node's loop; `group`: its state for one group; `apply`: the command

mod apply;
mod behind;
mod blocks;
mod entrance;
mod files;
mod group;
mod layout;
mod log;
mod paths;
mod probe;
mod program;
mod review;
mod site;
mod site_logs;
mod steering;
mod syntax;
mod takeover;
#[cfg(test)]
mod tests;
mod workers;

pub use apply::{Request, apply, difference};
pub use behind::Health;
pub(crate) use entrance::find as find_entrance;
pub(crate) use files::Shares;
pub use site::{Survey, files as site_files, has_http2_directive};
pub use steering::Steering;
