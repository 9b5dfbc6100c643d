//! Chromium as a user of an application in a lab. `tests/browser/journey.js` drives it.

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use serde::Serialize;
use serde_json::json;

use crate::binaries::{find_installed, run};
use crate::lab::LabServer;

/// Runs a script in `tests/browser` to its end, with these environment variables.
#[track_caller]
pub fn run_script<'a>(
    variables: impl IntoIterator<Item = (&'a OsStr, &'a OsStr)>,
    arguments: &[&str],
) {
    let Some((chromium, _)) = find_installed("chromium").zip(find_installed("npm")) else { return };
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/browser/run"));
    command.envs(variables).args(arguments).env("CHROMIUM", chromium);
    eprint!("{}", run(&mut command).assert_code(0).stdout);
}

/// Action of a user. Elements are named by CSS selectors.
#[derive(Clone, Copy, Debug, Serialize)]
pub enum BrowserAction {
    /// Opens a path.
    Open(&'static str),
    /// Types a text into a field.
    Fill(&'static str, &'static str),
    /// Chooses the file `cat.txt`, of 1.8 MB, in a field.
    Attach(&'static str),
    /// Clicks an element, and waits for the next page.
    Click(&'static str),
    /// Asserts that the page shows a text.
    See(&'static str),
    /// Asserts that a link downloads the contents of the attached file.
    Download(&'static str),
}

/// Browser that repeats a list of actions. Its process exits by itself once this value is dropped.
pub struct Browser(Child);

impl Browser {
    /// Visits `domain` at `balancer`, from `machine`. Returns after the actions in `first` and one
    /// `round` have run. `None` means that the test is skipped.
    #[track_caller]
    pub fn start(
        machine: &LabServer,
        (domain, balancer): (&str, &LabServer),
        first: &[BrowserAction],
        round: &[BrowserAction],
    ) -> Option<Self> {
        let (chromium, _) = find_installed("chromium").zip(find_installed("npm"))?;
        crate::priority::raise();
        let plan =
            json!({"domain": domain, "address": balancer.address, "first": first, "round": round});
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/browser/run"));
        command
            .args(["journey", &plan.to_string()])
            .env("CHROMIUM", chromium)
            .env("BATON_NETNS", machine.network_namespace());
        let mut browser =
            Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let first_round = BufReader::new(browser.0.stdout.as_mut().unwrap()).lines().next();
        assert!(first_round.is_some(), "the application does not work in a browser");
        Some(browser)
    }

    /// Ends after one more round. Asserts that each action has worked, without a failed request or
    /// an error in the console.
    #[track_caller]
    pub fn finish(mut self) {
        assert!(self.0.wait().unwrap().success(), "the browser has met a failure");
    }
}
