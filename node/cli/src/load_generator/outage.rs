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

    /// Writes take 10 ms. For 900 ms after the kill, they fail, and endpoint 0 takes 1 s.
    #[tokio::test]
    async fn the_outage_is_measured() {
        let killed_at = Cell::new(None);
        let write = async |_, endpoint| {
            let killed_at: Option<Instant> = killed_at.get();
            let is_down = killed_at.is_some_and(|at| at.elapsed() < Duration::from_millis(900));
            let ms = if is_down && endpoint == 0 { 1_000 } else { 10 };
            sleep(Duration::from_millis(ms)).await;
            if is_down {
                Err("down".to_owned())
            } else {
                Ok(())
            }
        };
        let kill = async {
            killed_at.set(Some(Instant::now()));
            Ok(())
        };
        let outage = measure_outage(2, write, kill).await.unwrap();
        assert!(outage.duration >= Duration::from_millis(900), "{outage:?}");
        assert!(outage.failed_attempts >= 2);
    }

    #[test]
    fn medians() {
        assert_eq!(median(&[3, 1, 2]), Some(2));
        assert_eq!(median(&[4, 1, 2, 3]), Some(2));
        assert_eq!(median::<u8>(&[]), None);
    }
}
