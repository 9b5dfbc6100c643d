//! Test of a mesh without faults, as `netsim scale` measures larger ones.

use baton_netsim::{ScaleOptions, scale};

/// More nodes than each has neighbors; a debug build is about ten times slower.
const NODES: usize = if cfg!(debug_assertions) { 12 } else { 80 };

#[test]
fn rollout_has_little_overhead_and_respects_the_cap() {
    let run = |threads| {
        let mesh = ScaleOptions {
            nodes: NODES,
            seed: 1,
            has_full_fidelity: false,
            threads,
            rollout_limit: None,
        };
        scale(mesh, &|line| println!("{line}"))
    };
    let results = run(1).unwrap();
    assert_eq!((results.nodes, results.cap), (NODES, 1));
    assert!(results.over_restarts <= 1.05, "{results:?}");
    assert_eq!(results.most_down, 1, "{results:?}");
    // The release cannot spread faster than the links allow, and must not travel through the nodes
    // one at a time.
    assert!((1.0..1.6).contains(&results.over_bound), "{results:?}");
    assert!(results.copies_between_zones <= 1.5, "{results:?}");
    assert_eq!(run(4), Ok(results), "which thread is faster shows");
}
