//! Tests that count failed requests run beside no test that computes: on a busy machine, a request could fail by chance.

/// Asserts that cargo-nextest runs the calling test alone, or only beside others that mostly wait. Other runners do not say what they run.
#[track_caller]
pub fn assert_alone() {
    let group = std::env::var("NEXTEST_TEST_GROUP");
    assert!(
        cfg!(test) || group.is_err() || group.is_ok_and(|it| it == "alone" || it == "quiet"),
        "this test counts failed requests: add it to the group `alone` in .config/nextest.toml"
    );
}
