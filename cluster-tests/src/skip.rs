//! Tests that cannot run on this machine.

/// Report that the calling test cannot run. `scripts/test` counts it as skipped.
///
/// # Panics
///
/// Without `scripts/test`, because Cargo and nextest would count the test as passed.
pub fn skip(reason: &str) {
    println!("\nskipped: {reason}");
    assert!(
        std::env::var_os("SNAKEPIT_REPORT_SKIPS").is_some(),
        "this test cannot run here: {reason}"
    );
}
