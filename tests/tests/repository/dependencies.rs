//! Checks that crates do not depend on forbidden libraries. The protocol crates do no I/O and get
//! their randomness from the caller. The client crates must not need Linux.

use std::process::Command;

use baton_tests::binaries::run;

use crate::ROOT;

/// Returns the members of `crates` that a package depends on, directly or indirectly.
fn dependencies_among(package: &str, crates: &[&str], options: &[&str]) -> Vec<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.current_dir(ROOT).args(["tree", "--locked", "--package", package]);
    let tree =
        run(tree.args(["--edges", "normal", "--prefix", "none"]).args(options)).assert_code(0);
    assert!(tree.stdout.contains("\nblake3 "), "{}", tree.stdout);
    let names = tree.stdout.lines().filter_map(|line| line.split(' ').next());
    names.filter(|name| crates.contains(name)).map(str::to_owned).collect()
}

#[test]
fn protocol_has_no_library_for_sockets() {
    let sockets = ["tokio", "mio", "socket2", "libp2p", "async-io", "async-std", "smol", "hyper"];
    assert_eq!(dependencies_among("baton-protocol", &sockets, &[]), [""; 0]);
    assert_eq!(dependencies_among("baton-operations", &sockets, &[]), [""; 0]);
}

/// raft needs `rand` only for its election timeout, which `consensus/election.rs` replaces after
/// every step.
#[test]
fn only_raft_brings_randomness_into_protocol() {
    let randomness = ["getrandom", "rand", "fastrand", "uuid"];
    assert_eq!(dependencies_among("baton-protocol", &randomness, &["--prune", "raft"]), [""; 0]);
}

/// Checking `baton-source` also covers its dependencies `baton-api` and `baton-files`.
#[test]
fn client_crates_do_not_depend_on_daemon_libraries() {
    let of_daemon = ["baton-host", "libp2p", "zbus", "redb", "netlink-sys"];
    assert_eq!(dependencies_among("baton-source", &of_daemon, &[]), [""; 0]);
}

#[test]
fn mesh_depends_neither_on_baton_toml_nor_on_rollouts() {
    let upper = ["baton-spec", "baton-release", "baton-rollout", "toml", "url", "http"];
    assert_eq!(dependencies_among("baton-mesh", &upper, &[]), [""; 0]);
}
