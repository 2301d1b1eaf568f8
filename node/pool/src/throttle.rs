//! Limits how many workers of a pool start at the same time. While starts fail, only one child tries, with a
//! pause that doubles, so that a broken pool uses few resources.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{MutexGuard, OwnedSemaphorePermit, Semaphore, watch};

use crate::child::{Child, IdleState};
use crate::problem::Problem;
use crate::settings::PoolSettings;

/// The random part of a pause.
const JITTER: f64 = 0.25;
/// A failed start is followed by a pause as long as the start, up to this limit, so that it uses at most half a core.
const START_TIME_PAUSE_MAX: Duration = Duration::from_secs(60);
/// After this number of failures in a row, any problem counts as persistent.
const PERSISTENT_FAILURES: u32 = 3;

pub(crate) struct Throttle {
    batch: Mutex<Arc<Semaphore>>,
    /// Held by the child that tries while starts fail.
    trial: tokio::sync::Mutex<()>,
    /// None if the last start succeeded.
    failure: watch::Sender<Option<StartFailure>>,
}

#[derive(Clone, Debug)]
struct StartFailure {
    problem: Arc<Problem>,
    failures: u32,
    retry_at: Instant,
}

/// Permission to start a worker, returned when it is dropped.
pub(crate) struct StartPermit<'a> {
    _batch: OwnedSemaphorePermit,
    _trial: Option<MutexGuard<'a, ()>>,
}

impl Throttle {
    /// `batch` is the maximum number of simultaneous starts.
    pub(crate) fn new(batch: usize) -> Self {
        Self {
            batch: Mutex::new(Arc::new(Semaphore::new(batch))),
            trial: tokio::sync::Mutex::default(),
            failure: watch::Sender::default(),
        }
    }

    /// Change the maximum number of simultaneous starts. Current starts are not counted.
    pub(crate) fn set_batch(&self, batch: usize) {
        *self.batch.lock() = Arc::new(Semaphore::new(batch));
    }

    pub(crate) async fn wait_for_permit(&self, child: &Child) -> StartPermit<'_> {
        let mut failure = self.failure.subscribe();
        loop {
            child.status().idle_state = IdleState::Waiting;
            let mut trial = None;
            if failure.borrow_and_update().is_some() {
                tokio::select! {
                    permit = self.trial.lock() => trial = Some(permit),
                    _ = failure.changed() => continue,
                }
                let Some(StartFailure { retry_at, .. }) = failure.borrow_and_update().clone()
                else {
                    continue;
                };
                child.status().idle_state = IdleState::BackingOff;
                tokio::select! {
                    () = tokio::time::sleep_until(retry_at.into()) => {}
                    _ = failure.changed() => continue,
                }
            }
            let batch = self.batch.lock().clone();
            let batch = batch.acquire_owned().await;
            // Meanwhile, starts may have begun to fail.
            if trial.is_some() || self.failure.borrow().is_none() {
                return StartPermit {
                    _batch: batch.expect("the semaphore is never closed"),
                    _trial: trial,
                };
            }
        }
    }

    /// Record a failed start. Returns the number of failures in a row and the pause before the next start.
    pub(crate) fn record_failure(
        &self,
        mut problem: Problem,
        started_at: Instant,
        settings: &PoolSettings,
    ) -> (u32, Duration) {
        let failures = match &*self.failure.borrow() {
            // Starts that were in progress at the same time count as one failure.
            Some(previous) if previous.problem.occurred_at >= started_at => previous.failures,
            Some(previous) => previous.failures.saturating_add(1),
            None => 1,
        };
        problem.persistent |= failures >= PERSISTENT_FAILURES;
        let duration = problem.occurred_at.saturating_duration_since(started_at);
        let pause = pause_after(failures, settings).max(duration.min(START_TIME_PAUSE_MAX));
        self.failure.send_replace(Some(StartFailure {
            retry_at: problem.occurred_at + pause,
            problem: Arc::new(problem),
            failures,
        }));
        (failures, pause)
    }

    /// Reset the failures, after a successful start or when the problem may be solved.
    pub(crate) fn clear(&self) {
        self.failure
            .send_if_modified(|failure| failure.take().is_some());
    }

    /// Why the last start failed. None if it succeeded.
    pub(crate) fn problem(&self) -> Option<Arc<Problem>> {
        let failure = self.failure.borrow();
        Some(failure.as_ref()?.problem.clone())
    }

    /// Why the last start failed, if the next one is likely to fail too.
    pub(crate) fn persistent_problem(&self) -> Option<Arc<Problem>> {
        self.problem().filter(|problem| problem.persistent)
    }
}

/// The pause after this number of crashes or failed starts in a row.
pub(crate) fn pause_after(failures: u32, settings: &PoolSettings) -> Duration {
    if failures == 0 {
        return Duration::ZERO;
    }
    let doubled = settings
        .backoff_min_ms
        .saturating_mul(1 << (failures - 1).min(30));
    let pause_ms = doubled.min(settings.backoff_max_ms) as f64;
    Duration::from_secs_f64(pause_ms * (1.0 - JITTER * rand::random::<f64>()) / 1000.0)
}

#[cfg(test)]
mod tests {
    use std::future::Future;

    use super::*;

    fn settings() -> PoolSettings {
        PoolSettings {
            backoff_min_ms: 1_000,
            backoff_max_ms: 8_000,
            ..PoolSettings::default()
        }
    }

    fn problem(is_persistent: bool) -> Problem {
        Problem::new("broken", String::new(), is_persistent)
    }

    async fn is_ready<T>(future: std::pin::Pin<&mut impl Future<Output = T>>) -> bool {
        tokio::time::timeout(Duration::from_millis(20), future)
            .await
            .is_ok()
    }

    #[test]
    fn pauses_double_up_to_a_limit_and_are_as_long_as_the_start() {
        let (throttle, settings) = (Throttle::new(4), settings());
        let mut pauses = Vec::new();
        for _ in 0..5 {
            let started_at = Instant::now();
            pauses.push(
                throttle
                    .record_failure(problem(true), started_at, &settings)
                    .1,
            );
        }
        for (pause, longest) in pauses.iter().zip([1, 2, 4, 8, 8]) {
            let longest = Duration::from_secs(longest);
            assert!(
                *pause <= longest && *pause >= longest.mul_f64(0.75),
                "{pauses:?}"
            );
        }
        let long_ago = Instant::now().checked_sub(Duration::from_secs(30)).unwrap();
        let (_, pause) = throttle.record_failure(problem(true), long_ago, &settings);
        assert!(pause >= Duration::from_secs(30), "{pause:?}");
    }

    #[test]
    fn starts_that_fail_together_count_once() {
        let (throttle, settings) = (Throttle::new(4), settings());
        let started_at = Instant::now();
        for _ in 0..8 {
            let (failures, _) = throttle.record_failure(problem(false), started_at, &settings);
            assert_eq!(failures, 1);
        }
        assert!(throttle.problem().is_some());
        assert!(
            throttle.persistent_problem().is_none(),
            "the next start may succeed"
        );
        throttle.record_failure(problem(false), Instant::now(), &settings);
        throttle.record_failure(problem(false), Instant::now(), &settings);
        assert!(throttle.persistent_problem().is_some(), "three in a row");
        throttle.clear();
        assert!(throttle.problem().is_none());
    }

    #[tokio::test]
    async fn while_starts_fail_only_one_child_tries() {
        let (throttle, settings) = (Throttle::new(4), settings());
        let children = [Child::new(0, false), Child::new(1, false)];
        throttle.record_failure(problem(true), Instant::now(), &settings);
        let mut permits = children
            .each_ref()
            .map(|child| Box::pin(throttle.wait_for_permit(child)));
        for permit in &mut permits {
            assert!(!is_ready(permit.as_mut()).await);
        }
        let states = children.each_ref().map(|child| child.status().idle_state);
        assert_eq!(states, [IdleState::BackingOff, IdleState::Waiting]);
        throttle.clear();
        for permit in &mut permits {
            assert!(is_ready(permit.as_mut()).await, "the failures were reset");
        }
    }
}
