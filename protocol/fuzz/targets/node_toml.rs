//! `node.toml`, as the daemon reads it and as commands change it.

#![no_main]
#![allow(dead_code, unused_imports)]

#[path = "../../../node/api/src/balancer_kind.rs"]
mod balancer_kind;
#[path = "../../../node/host/src/config/mod.rs"]
mod config;
#[path = "../../../node/files/src/engine.rs"]
mod engine;
#[path = "../../../node/files/src/file.rs"]
mod file;
#[path = "../../../node/files/src/saved.rs"]
mod saved;

mod host {
    pub(crate) use crate::{engine, file, saved};
}

mod store {
    pub fn current_link(
        data_dir: &std::path::Path,
        group: &baton_protocol::id::GroupName,
    ) -> std::path::PathBuf {
        data_dir.join(group.as_str())
    }
}

use std::io::Write as _;
use std::os::fd::AsRawFd as _;

use libfuzzer_sys::fuzz_target;
use rustix::fs::{MemfdFlags, memfd_create};

fuzz_target!(|data: &[u8]| {
    let mut file = std::fs::File::from(memfd_create("node.toml", MemfdFlags::empty()).unwrap());
    file.write_all(data).unwrap();
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    // No input chooses a file to read.
    let flag = |key: &str| (key == "token_file").then(|| "/dev/null".to_owned());
    match config::Config::load(Some(path.as_ref()), |_| None, flag) {
        Ok(_) => {
            let (text, group) = (saved::decode(data), "web".parse().unwrap());
            let _ = config::edit::with_balancer(&text, &group, "shop", None);
            let _ = config::edit::without_group(&text, &group);
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
});
