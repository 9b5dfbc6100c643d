//! nginx on this machine. Its free version can neither check servers nor change them while it runs. So the node asks the agents,
//! writes the servers into a file, and reloads nginx.
//!
//! * `syntax`: what a configuration says; `layout`: what it does with one group; `takeover`: upstreams of other people
//! * `files`: texts that baton writes; `program`: nginx's test and reload; `workers`: its processes; `log`: its counts
//! * `probe`: questions to the servers; `steering`: the node's loop; `apply`: the command

mod apply;
mod files;
mod layout;
mod log;
mod probe;
mod program;
mod steering;
mod syntax;
mod takeover;
#[cfg(test)]
mod tests;
mod workers;

pub use apply::{Request, apply, difference};
pub(crate) use steering::Steering;
