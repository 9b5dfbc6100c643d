//! The subcommands of `baton`, each in its own file or directory.
//!
//! A command parses its arguments, calls the library crates, and prints the result. It never
//! imports another command. When it runs on a laptop (a user's machine that is not a server of the
//! mesh), it is relayed to a server over ssh.

pub mod adopt;
pub mod api_stdio;
pub mod audit;
pub mod config;
pub mod connect;
pub mod daemon;
pub mod deploy;
pub mod doctor;
pub mod drain;
pub mod env;
pub mod events;
pub mod export;
pub mod follow;
pub mod gate;
pub mod group;
pub mod guard;
pub mod import;
pub mod init;
pub mod install;
pub mod job;
pub mod join;
pub mod key;
pub mod lb;
pub mod leave;
pub mod level;
pub mod logs;
pub mod migrate;
pub mod new;
pub mod notify;
pub mod permit;
pub mod recover;
pub mod release;
pub mod restart;
pub mod rollout;
pub mod run;
pub mod server;
pub mod status;
pub mod task;
pub mod token;
pub mod top;
pub mod upgrade;
pub mod web;
