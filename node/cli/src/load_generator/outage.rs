//! Measures how long writes fail after the leader is killed.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// Time limit of an attempt. The next one goes to the next endpoint.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);
/// Pause after an attempt that failed before its time limit. The next one goes to the next endpoint.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// Time that the writer runs before the leader is killed.
const TIME_BEFORE_KILL: Duration = Duration::from_millis(700);
/// Minimum number of writes in this time.
const WRITES_BEFORE_KILL_MIN: u64 = 5;
/// Time limit for the first successful write after the kill.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The time in which no write succeeded.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    /// From the kill to the first acknowledgement of an attempt that began after it.
    pub duration: Duration,
    /// Number of failed attempts in this time.
    pub failed_attempts: u64,
}

/// Run `kill` while one client writes, and measure the outage. `write` gets the number of a write, which is the same for
/// a retry, and the number of the endpoint to use. An error says why there is no result.
pub async fn measure_outage(
    endpoints: usize,
    mut write: impl AsyncFnMut(u64, usize) -> Result<(), String>,
    kill: impl Future<Output = Result<(), String>>,
) -> Result<Outage, String> {
    let killed_at = Cell::new(None);
    let killing = async {
        sleep(TIME_BEFORE_KILL).await;
        killed_at.set(Some(Instant::now()));
        kill.await
    };
    let writing = async {
        let (mut endpoint, mut number, mut failed_attempts) = (0, 0, 0);
        loop {
            let began = Instant::now();
            let outcome = timeout(ATTEMPT_TIMEOUT, write(number, endpoint)).await;
            match (outcome, killed_at.get()) {
                (Ok(Ok(())), Some(_)) if number < WRITES_BEFORE_KILL_MIN => {
                    return Err("too few writes were acknowledged before the kill".to_owned());
                }
                (Ok(Ok(())), Some(killed)) if began >= killed => {
                    return Ok(Outage {
                        duration: killed.elapsed(),
                        failed_attempts,
                    });
                }
                (Ok(Ok(())), _) => number += 1,
                (failed, killed) => {
                    failed_attempts += u64::from(killed.is_some());
                    endpoint = (endpoint + 1) % endpoints;
                    if failed.is_ok() {
                        sleep(RETRY_PAUSE).await;
                    }
                }
            }
        }
    };
    let limited_writing = async {
        let outage = timeout(TIME_BEFORE_KILL + RECOVERY_TIMEOUT, writing).await;
        let s = RECOVERY_TIMEOUT.as_secs();
        outage.unwrap_or_else(|_| Err(format!("no write was acknowledged within {s} s")))
    };
    let ((), outage) = tokio::try_join!(killing, limited_writing)?;
    Ok(outage)
}

/// The median. For an even number of values, it is the lower of the two in the middle.
pub fn median<T: Copy + Ord>(values: &[T]) -> Option<T> {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len().saturating_sub(1) / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first four attempts after the kill fail: endpoint 0 hangs, and endpoint 1 returns an error.
    #[tokio::test]
    async fn the_outage_is_measured() {
        let (is_killed, mut failures_left) = (Cell::new(false), 4);
        let write = async |number, endpoint| {
            if number < WRITES_BEFORE_KILL_MIN || failures_left == 0 {
                return Ok(());
            }
            if !is_killed.get() {
                return Err("not counted".to_owned());
            }
            failures_left -= 1;
            match endpoint {
                0 => std::future::pending().await,
                _ => Err("down".to_owned()),
            }
        };
        let kill = async {
            is_killed.set(true);
            Ok(())
        };
        let outage = measure_outage(2, write, kill).await.unwrap();
        assert!(outage.duration >= 2 * ATTEMPT_TIMEOUT, "{outage:?}");
        assert_eq!(outage.failed_attempts, 4);
    }

    #[test]
    fn medians() {
        assert_eq!(median(&[3, 1, 2]), Some(2));
        assert_eq!(median(&[4, 1, 2, 3]), Some(2));
        assert_eq!(median::<u8>(&[]), None);
    }
}
