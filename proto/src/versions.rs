//! Compares the versions of Snakepit that nodes and Python workers report.

/// The oldest release whose nodes and Python workers work with this one.
pub const OLDEST_SUPPORTED: &str = "0.10.0";

/// Whether `version` is older than `other`. Suffixes such as `rc1` don't count. False if either cannot be parsed.
pub fn is_before(version: &str, other: &str) -> bool {
    let numbers = |text: &str| -> Option<Vec<u64>> {
        let numbers = text.split(|it: char| !it.is_ascii_digit()).take(3);
        numbers.map(|it| it.parse().ok()).collect()
    };
    (numbers(version).zip(numbers(other))).is_some_and(|(one, other)| one < other)
}
