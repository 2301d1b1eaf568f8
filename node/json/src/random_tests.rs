//! The configuration of property tests, here and in the daemon.

/// The settings of a property test. `SNAKEPIT_SEED` repeats a run, and `SNAKEPIT_ROUNDS` multiplies its cases.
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
