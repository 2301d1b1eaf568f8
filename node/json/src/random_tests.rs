//! Shared configuration for the property tests in this crate and the daemon.

/// Returns a property test's configuration. `SNAKEPIT_SEED` reproduces a run, and `SNAKEPIT_ROUNDS` multiplies the
/// number of cases.
pub fn seeded(cases: u32) -> proptest::test_runner::Config {
    let number = |name| std::env::var(name).ok()?.parse::<u32>().ok();
    let seed = number("SNAKEPIT_SEED").unwrap_or_else(rand::random);
    println!("SNAKEPIT_SEED={seed}");
    proptest::test_runner::Config {
        cases: cases * number("SNAKEPIT_ROUNDS").unwrap_or(1),
        rng_seed: proptest::test_runner::RngSeed::Fixed(seed.into()),
        failure_persistence: None,
        ..Default::default()
    }
}
