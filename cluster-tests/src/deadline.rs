//! Waiting for a condition. Time limits are long, so that only a hang exceeds them, not a slow machine.

use std::time::{Duration, Instant};

/// Bounds of the pause between two checks. Slow checks get longer pauses, so that they leave the CPU to the nodes.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Default time limit. A healthy cluster needs less, even on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Repeat a check until it succeeds, and return its value. Panics with the last error after [`TIMEOUT`].
pub async fn eventually<T, E, F>(condition: &str, check: impl FnMut() -> F) -> T
where
    E: std::fmt::Debug,
    F: Future<Output = Result<T, E>>,
{
    within(TIMEOUT, condition, check).await
}

/// Like [`eventually`], with a different time limit.
pub async fn within<T, E, F>(limit: Duration, condition: &str, mut check: impl FnMut() -> F) -> T
where
    E: std::fmt::Debug,
    F: Future<Output = Result<T, E>>,
{
    let began = Instant::now();
    loop {
        let checked = Instant::now();
        match check().await {
            Ok(value) => return value,
            Err(error) => assert!(
                began.elapsed() < limit,
                "{condition}: not within {limit:?}; last error: {error:?}"
            ),
        }
        tokio::time::sleep((checked.elapsed() * 8).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}
