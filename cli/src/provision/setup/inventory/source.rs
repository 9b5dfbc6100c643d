//! Reads an inventory through `ansible-inventory`, which understands all of Ansible's formats,
//! `group_vars`, plugins and variable precedence. Its output may also be piped in from another
//! machine, because few servers have Ansible.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::process::Command;

use baton_api::exit::CommandError;
use baton_files::text_file;

use super::Inventory;
use crate::ssh::{shell_quote, sudo_user};

/// Makes `ansible-inventory` fail if it cannot read a file. Otherwise it prints an empty inventory.
const FAIL_IF_UNREADABLE: &str = "ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED";

/// Enough for a few kilobytes of variables on each of thousands of hosts.
const INVENTORY_BYTES_MAX: u64 = 32 * 1024 * 1024;

impl Inventory {
    /// Reads an inventory, or the output of `ansible-inventory --list`. The path `-` stands for
    /// standard input.
    pub fn read(path: &Path) -> Result<Self, CommandError> {
        let read_error =
            |reason: &dyn Display| CommandError::refused(format!("{}: {reason}", path.display()));
        if path == Path::new("-") {
            let text = text_file::read_from(io::stdin(), INVENTORY_BYTES_MAX)
                .map_err(|error| read_error(&error))?;
            return parse(&text).map_err(|_| {
                let command = pipe_command("hosts.ini");
                let text = "standard input has no inventory. On your own machine, run";
                CommandError::refused(format!("{text}: {command}"))
            });
        }
        // A directory is left to Ansible.
        let text = (!path.is_dir()).then(|| text_file::read(path, INVENTORY_BYTES_MAX)).transpose();
        parse(&text.map_err(|error| read_error(&error))?.unwrap_or_default())
            .or_else(|_| run_ansible_inventory(path).map_err(|reason| read_error(&reason)))
    }
}

fn parse(text: &str) -> serde_json::Result<Inventory> {
    serde_json::from_str(&text_file::to_display_text(text))
}

fn run_ansible_inventory(path: &Path) -> Result<Inventory, String> {
    let mut command = Command::new("ansible-inventory");
    command.arg("--list").arg("-i").arg(path).env(FAIL_IF_UNREADABLE, "true");
    let output = command.output().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            format!(
                "only Ansible can read this, and it is not installed here. On your own machine, run: {}",
                pipe_command(&name)
            )
        }
        _ => format!("ansible-inventory: {error}"),
    })?;
    if !output.status.success() {
        // Ansible spreads the reason over many lines.
        let path = shell_quote(&path.to_string_lossy());
        return Err(format!(
            "Ansible cannot read this. To see why, run: ansible-inventory -i {path} --list"
        ));
    }
    let parse_error = |error| format!("ansible-inventory has printed something else: {error}");
    serde_json::from_slice(&output.stdout).map_err(parse_error)
}

/// Returns the command that pipes an inventory to this server from the machine that has Ansible.
/// `ssh -A` also lets this server log in to the others with that machine's keys.
fn pipe_command(inventory: &str) -> String {
    let system = rustix::system::uname();
    let local_name = system.nodename().to_string_lossy();
    let login = match sudo_user() {
        Some(user) => format!("{user}@{local_name} sudo --preserve-env=SSH_AUTH_SOCK"),
        None => format!("root@{local_name}"),
    };
    format!(
        "ansible-inventory -i {inventory} --list | ssh -A {login} baton init MESH --inventory -"
    )
}
