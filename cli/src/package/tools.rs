//! Runs the system's packaging tools, such as `dpkg-deb`.

use std::process::Command;

/// Runs a command, and returns its standard output. If it fails, the error is its standard error.
pub fn run_for_stdout(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|error| format!("{program}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}
