//! Tests that cannot run on this machine.

const ALLOWED: &str = include_str!("../../scripts/lib/allowed_skips.txt");

/// Report that the calling test does not run. `scripts/test` lists these reports.
///
/// # Panics
///
/// In CI, unless `scripts/lib/allowed_skips.txt` has the reason.
pub fn skip(reason: &str) {
    println!("\nskipped: {reason}");
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(
        !is_ci || is_allowed(reason),
        "this test must run in CI: {reason}"
    );
}

fn is_allowed(reason: &str) -> bool {
    let lines = ALLOWED.lines().map(str::trim);
    let mut beginnings = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    beginnings.any(|beginning| reason.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_reasons_are_allowed() {
        assert!(is_allowed("SNAKEPIT_PREVIOUS_BIN is not set"));
        assert!(!is_allowed("only root can run programs as another user"));
    }
}
