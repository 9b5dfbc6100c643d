//! Program `baton`: the daemon and the command line. It is also a library, so that the tests can build the same
//! program with failpoints.

mod archive;
mod checksum;
mod cli;
mod client;
mod commands;
mod contents;
mod context;
mod demo;
mod exit;
mod file;
mod git;
mod github;
mod haproxy;
mod image;
mod key_flags;
mod logging;
mod login;
mod output;
mod progress;
mod remote;
mod signals;
mod ssh;
mod transfer;
mod value;

use std::process::ExitCode;

/// Runs the program.
pub fn main() -> ExitCode {
    // The shim is this program, too. It must stay small, so it runs before anything else is set up.
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_some_and(|first| first == "shim") {
        return baton_node::service::shim::main(arguments);
    }
    cli::run()
}
