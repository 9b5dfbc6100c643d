//! Fuzzes the code that loads `node.toml` in the daemon, and the code that edits it for commands.

#![no_main]
#![allow(dead_code, unused_imports)]

#[path = "../../../node/api/src/balancer_kind.rs"]
mod balancer_kind;
#[path = "../../../node/host/src/config/mod.rs"]
mod config;
#[path = "../../../node/api/src/shell.rs"]
mod shell;
#[path = "../../../node/host/src/site.rs"]
mod site;

/// No user exists, so that no input depends on the machine.
mod user {
    pub fn id(_: &str) -> Result<u32, ()> {
        Err(())
    }
}

// The included files import from `baton_api`. This crate stands in for it, because they need only
// two of its files.
extern crate self as baton_api;
use baton_problem::fix;

use std::io::Write as _;
use std::os::fd::AsRawFd as _;

use baton_files::text_file;
use libfuzzer_sys::fuzz_target;
use rustix::fs::{MemfdFlags, memfd_create};

fuzz_target!(|data: &[u8]| {
    let mut file = std::fs::File::from(memfd_create("node.toml", MemfdFlags::empty()).unwrap());
    file.write_all(data).unwrap();
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    // Override `token_file`, so that the input cannot choose a file to read.
    let flag = |key: &str| (key == "token_file").then(|| "/dev/null".to_owned());
    match config::Config::load(Some(path.as_ref()), |_| None, flag) {
        Ok(_) => {
            let (text, group) = (text_file::decode(data), "web".parse().unwrap());
            let _ = config::edit::with_balancer(&text, &group, "shop", None);
            let _ = config::edit::without_group(&text, &group);
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
});
