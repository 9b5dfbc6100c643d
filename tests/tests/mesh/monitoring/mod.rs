//! Monitoring a mesh: the web page, `baton top`, the API with its events, and notifications.

mod api;
mod notifications;
mod top;
mod web_page;

use std::process::Command;

/// Runs a script in `tests/browser`, with the environment variables of `shell`.
fn run_browser_script(shell: Option<Command>, arguments: &[&str]) {
    let variables = shell.iter().flat_map(Command::get_envs).filter(|(name, _)| *name != "HOME");
    baton_tests::browser::run_script(
        variables.map(|(name, value)| (name, value.unwrap())),
        arguments,
    );
}
