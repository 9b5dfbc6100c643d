//! Attackers that flood the mesh port. `cargo run --release --bin flood` does so for a minute.

use std::time::Duration;

#[test]
fn a_flood_of_connections_disturbs_no_member() {
    println!("{}", baton_tests::flood::assert_withstands_flood(Duration::from_secs(10)));
}
