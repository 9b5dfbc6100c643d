//! The address that NAT gives this machine. No interface has it, so `baton init` and
//! `baton server add` learn it from their ssh connection, and store it for the daemon.
//!
//! It is no key of `node.toml`, because an older daemon would refuse that file after a downgrade.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use baton_files::access::FileAccess;

use crate::store::write_atomically;

const FILE: &str = "external-address";

pub fn load(data_dir: &Path) -> Option<IpAddr> {
    std::fs::read_to_string(data_dir.join(FILE)).ok()?.trim().parse().ok()
}

pub fn store(data_dir: &Path, ip: IpAddr) -> io::Result<()> {
    FileAccess::Traversable.ensure_directory(data_dir)?;
    write_atomically(&data_dir.join(FILE), format!("{ip}\n").as_bytes()).map_err(io::Error::other)
}
