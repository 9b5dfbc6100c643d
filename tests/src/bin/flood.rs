//! `cargo run --release --bin flood`: floods the mesh ports of three nodes on this machine, and
//! restarts one of them. Fails if a member is disconnected, comes back late, or needs too much
//! memory.

use std::time::Duration;

use clap::Parser;

/// Flood the members of a mesh with connections.
#[derive(Debug, Parser)]
struct Arguments {
    /// Duration in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
}

fn main() {
    let seconds = Arguments::parse().seconds;
    println!("{}", baton_tests::flood::assert_withstands_flood(Duration::from_secs(seconds)));
}
