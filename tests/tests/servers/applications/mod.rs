//! Ordinary applications on booted servers, with baton's default settings. Each test has servers of
//! its own.

mod adopted;
mod directory;
mod haproxy;
mod local_files;
mod secrets;
mod stopping;
mod streams;
mod users_files;
mod variables;

use baton_tests::lab::{Lab, LabServer};

/// Starts servers and forms their mesh. All but `lb1` are in the group `web`, whose table in
/// `node.toml` also gets `settings`.
fn start_mesh(names: &[&str], settings: &str) -> Option<Lab> {
    let lab = Lab::start(names.iter().copied())?;
    lab.install_baton();
    for server in lab.servers().iter().filter(|server| server.name != "lb1") {
        let config = format!("[groups.web]\nvars = {{ port = \"8000\" }}\n{settings}");
        server.put_file("/etc/baton/node.toml", config);
    }
    lab.form_mesh();
    Some(lab)
}

/// Allows the only server of a group to restart, and shortens `--min-healthy`.
fn allow_quick_restarts(server: &LabServer) {
    server.wait_for("baton group set web --allow-downtime --min-healthy 1s");
}

/// Deploys `/root/build`, with the version in a file, and returns all output. The command must end
/// with this exit code.
#[track_caller]
fn deploy(server: &LabServer, version: &str, code: i32) -> String {
    server.put_file("/root/build/VERSION", version);
    let command = format!("baton deploy ./build -g web --version {version} --timeout 4m 2>&1");
    server.shell(&command).assert_code(code).stdout
}
