//! The `baton` binary: the daemon and the command line. It is a library too, so that the tests can
//! build the same binary with failpoints.

mod cli;
mod commands;
mod demo;
mod laptop;
mod maintenance;
mod options;
mod package;
mod provision;
mod scrub;
mod ssh;
mod terminal;
mod transfer;
mod views;
mod workflow;

use std::process::ExitCode;

use baton_service::container::rescue;

/// Entry point of the `baton` binary.
pub fn main() -> ExitCode {
    // The shim (the small process that runs a service without systemd) starts from this binary too.
    // It must use little memory, so it starts before anything else is set up.
    let mut arguments = std::env::args_os().skip(1).peekable();
    if baton_host::kernel::CAN_SERVE && arguments.next().is_some_and(|first| first == "shim") {
        return match arguments.next_if(|arg| arg == rescue::COMMAND) {
            Some(_) => rescue::main(arguments),
            None => baton_service::shim::main(arguments),
        };
    }
    cli::run()
}
