//! Images and workers on booted servers, with Docker and podman from Debian's packages.

mod adoption;
pub(crate) mod dockerfile;
mod gitlab;
mod images;
pub(crate) mod volumes;
mod workers;

use baton_tests::lab::{Lab, LabServer};

const CONTAINERS: &str = include_str!("../../../steps/containers.txt");
const WORKERS: &str = include_str!("../../../steps/workers.txt");

/// Forms a mesh whose web servers have this configuration.
fn start(names: &[&str], config: &str) -> Option<Lab> {
    let lab = Lab::start(names.iter().copied())?;
    lab.install_baton();
    web_servers(&lab).for_each(|server| server.put_file("/etc/baton/node.toml", config));
    lab.form_mesh();
    lab["web1"].output("baton group set web --min-healthy 1s");
    Some(lab)
}

fn web_servers(lab: &Lab) -> impl Iterator<Item = &LabServer> {
    lab.servers().iter().filter(|server| server.name.starts_with("web"))
}

#[track_caller]
fn assert_version(lab: &Lab, version: &str) {
    for server in web_servers(lab) {
        assert_eq!(
            server.output(&format!("curl -sf -m 30 {}:8000", server.address)),
            version,
            "{}",
            server.name
        );
    }
}
