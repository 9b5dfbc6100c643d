//! `cargo run --bin lab -- up web1 web2 lb1` starts Debian containers for trying baton by hand. See
//! docs/testing.md.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::IsTerminal as _;
use std::os::unix::process::CommandExt as _;

use baton_tests::lab::{Lab, LabImage};
use clap::Parser;

/// Debian servers on this machine, to try baton on.
#[derive(Debug, Parser)]
enum Command {
    /// Start new servers, or turn on those that are off
    Up {
        /// Names of the servers
        #[arg(required = true)]
        names: Vec<String>,
        /// Give a new lab the web servers and frameworks of the guide, instead of container engines.
        #[arg(long)]
        applications: bool,
    },
    /// Build the Debian system from which servers start
    Prepare {
        /// Also build the system for the applications of the guide.
        #[arg(long)]
        applications: bool,
        /// Also build the systems for the journeys.
        #[arg(long)]
        journeys: bool,
    },
    /// Open a shell on a server, or run a command there
    Shell {
        /// Name of the server
        name: String,
        /// Command and its arguments
        #[arg(last = true)]
        command: Vec<String>,
    },
    /// List the servers
    List,
    /// Install the baton of this checkout on all servers, with a systemd unit
    Install,
    /// Cut the power of a server
    Cut {
        /// Name of the server
        name: String,
    },
    /// Remove all servers with their disks
    Down,
}

fn main() -> Result<(), String> {
    let existing = Lab::find_kept();
    let no_lab = "no server runs: cargo run --bin lab -- up web1 web2 lb1";
    match Command::parse() {
        Command::Up { names, applications: false } => up(existing, LabImage::Standard, &names),
        Command::Up { names, applications: true } => up(existing, LabImage::Applications, &names),
        Command::Shell { name, command } => shell(&existing.ok_or(no_lab)?, &name, &command),
        Command::Prepare { applications, journeys } => {
            let systems = [
                (LabImage::Standard, true),
                (LabImage::Applications, applications),
                (LabImage::Bare, journeys),
                (LabImage::SupportHost, journeys),
            ];
            systems
                .into_iter()
                .filter(|(_, is_needed)| *is_needed)
                .try_for_each(|(system, _)| Lab::prepare(system))
        }
        Command::List => {
            list(&existing.ok_or(no_lab)?);
            Ok(())
        }
        Command::Install => {
            existing.ok_or(no_lab)?.install_baton();
            Ok(())
        }
        Command::Cut { name } => {
            let lab = existing.ok_or(no_lab)?;
            lab.get(&name).ok_or(format!("no server is called {name}"))?.cut_power();
            Ok(())
        }
        Command::Down => existing.ok_or(no_lab)?.remove(),
    }
}

fn up(existing: Option<Lab>, system: LabImage, names: &[String]) -> Result<(), String> {
    let names = names.iter().map(String::as_str);
    let lab = match existing {
        None => Lab::try_start(system, names)?,
        Some(mut lab) => {
            let (old, new): (Vec<_>, Vec<_>) = names.partition(|name| lab.get(name).is_some());
            old.into_iter().for_each(|name| lab[name].power_on());
            lab.add(new)?;
            lab
        }
    };
    list(&lab);
    lab.keep();
    Ok(())
}

fn list(lab: &Lab) {
    for server in lab.servers() {
        let state = if server.is_on() { "on" } else { "off" };
        println!("{:<16}{:<16}{state}", server.name, server.address);
    }
}

fn shell(lab: &Lab, name: &str, command: &[String]) -> Result<(), String> {
    let server = lab.get(name).ok_or(format!("no server is called {name}"))?;
    let line = command.join(" ");
    let program = match line.as_str() {
        // The server does not know the terminal of this host, so `script` creates one there.
        "" if std::io::stdin().is_terminal() => {
            vec!["script", "--quiet", "--return", "--command", "bash --login", "/dev/null"]
        }
        "" => vec!["bash", "--login"],
        line => vec!["bash", "--login", "-c", line],
    };
    let off = format!("{name} is off: cargo run --bin lab -- up {name}");
    Err(server.command(&program).ok_or(off)?.exec().to_string())
}
