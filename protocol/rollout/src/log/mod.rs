//! The consensus log: its commands, who may submit them, and how a node applies them.
//!
//! - [`command`]: the commands; [`signed_command`], [`authorization`] and [`ownership`]: who may
//!   submit them
//! - [`apply`]: hands each command to its subject; [`event`]: the results
//! - [`state`]: what the log remembers of past commands, for [`audit`] and against replays
//! - `level`, `migration` and `inherited_state`: the version of the rules, and the start of a new
//!   log

pub mod apply;
mod audit;
pub mod authorization;
pub mod command;
mod command_history;
pub mod event;
pub(crate) mod inherited_state;
mod level;
mod migration;
pub mod ownership;
pub mod signed_command;
pub mod state;
