//! Random numbers that can be repeated with a seed, and the length of random tests.

use rand::SeedableRng as _;
use rand::rngs::StdRng;

/// The environment variable that sets the seed.
pub const VARIABLE: &str = "SNAKEPIT_SEED";

/// Choose and print the seed of this run: the value of [`VARIABLE`], or a random one.
pub fn choose() -> u64 {
    let seed = match std::env::var(VARIABLE) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{VARIABLE} is {text:?}; give a number")),
        Err(_) => rand::random(),
    };
    println!("seed: {seed}; run again with {VARIABLE}={seed}");
    seed
}

/// A random number generator. Each `stream` of a seed gives different numbers.
pub fn random(seed: u64, stream: u64) -> StdRng {
    StdRng::seed_from_u64(seed ^ stream.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Number of rounds of a long test: `SNAKEPIT_ROUNDS`, or the number for its short form.
pub fn rounds(short: usize) -> usize {
    std::env::var("SNAKEPIT_ROUNDS").map_or(short, |rounds| {
        rounds.parse().expect("SNAKEPIT_ROUNDS is a number")
    })
}
