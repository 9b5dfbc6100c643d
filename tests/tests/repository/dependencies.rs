//! Decisions do no I/O, and their randomness is given: `protocol` gets neither by way of a library.

use std::process::Command;

use baton_tests::programs::run;

use crate::ROOT;

/// Returns those of `crates` on which `protocol` depends, directly or not.
fn dependencies_among(crates: &[&str], options: &[&str]) -> Vec<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.current_dir(ROOT).args(["tree", "--locked", "--package", "baton-protocol"]);
    let tree = run(tree.args(["--edges", "normal", "--prefix", "none"]).args(options)).code(0);
    assert!(tree.stdout.contains("\nblake3 "), "{}", tree.stdout);
    let names = tree.stdout.lines().filter_map(|line| line.split(' ').next());
    names.filter(|name| crates.contains(name)).map(str::to_owned).collect()
}

#[test]
fn protocol_has_no_library_for_sockets() {
    let sockets = ["tokio", "mio", "socket2", "libp2p", "async-io", "async-std", "smol", "hyper"];
    assert_eq!(dependencies_among(&sockets, &[]), [""; 0]);
}

/// raft needs `rand` only for its election timeout, which `consensus/election.rs` replaces after every step.
#[test]
fn only_raft_brings_randomness_into_protocol() {
    let randomness = ["getrandom", "rand", "fastrand", "uuid"];
    assert_eq!(dependencies_among(&randomness, &["--prune", "raft"]), [""; 0]);
}
