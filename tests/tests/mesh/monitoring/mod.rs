//! Monitoring a mesh: the web page, `baton top`, the API with its events, and notifications.

mod api;
mod notifications;
mod top;
mod web_page;

use std::process::Command;

use baton_tests::binaries::{find_installed, run};

/// Runs a script in `tests/browser`, with the environment variables of `shell`.
fn run_browser_script(shell: Option<Command>, arguments: &[&str]) {
    let Some((chromium, _)) = find_installed("chromium").zip(find_installed("npm")) else { return };
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/browser/run"));
    command.envs(
        shell
            .iter()
            .flat_map(Command::get_envs)
            .filter(|(name, _)| *name != "HOME")
            .map(|(name, value)| (name, value.unwrap())),
    );
    eprint!("{}", run(command.args(arguments).env("CHROMIUM", chromium)).assert_code(0).stdout);
}
