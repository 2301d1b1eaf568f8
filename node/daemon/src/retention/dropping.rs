//! Keeps this node's history below `archive.local_bytes_max` by dropping old events, and keeps verifying that the
//! archive still has them. This runs in the background and never blocks requests.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_proto::cluster::LostEvents;
use snakepit_storage::StateStore;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::locks::Locked as _;
use crate::replica::Replica;
use crate::replica::disk_space::reclaim_space;
use crate::tasks;

/// How often to measure the local history. This sends no requests to the archive.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After a round that dropped nothing, wait for `archive.interval_s`, capped at this.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum backoff after finding damaged files, which every round has to read again.
const BACKOFF_MAX: Duration = Duration::from_secs(900);
/// While there is nothing to drop, list the archive once per this many upload intervals. One dropped segment is reread
/// at the same rate, because the archive holds its only copy.
const CHECK_INTERVALS: u32 = 60;
/// Maximum number of lost event ranges in a status response.
const LOSSES_MAX: usize = 100;

/// Drops old local events once the archive has them, and reports any problem that prevents it.
#[derive(Debug)]
pub(crate) struct HistoryPruner {
    replica: Arc<Replica>,
    /// The last round's error. Empty if it succeeded, and `None` before the first round.
    problem: Mutex<Option<String>>,
}

impl HistoryPruner {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        let problem = Mutex::default();
        Self { replica, problem }
    }

    /// Explains why dropping has stopped, or why the archive isn't known to hold all dropped events. Empty if there is
    /// no problem.
    pub(crate) fn problem(&self) -> String {
        let (state, problem) = (&self.replica.state, self.problem.locked().clone());
        match (problem, state.earlier_archive().ok().flatten()) {
            (Some(problem), _) if !problem.is_empty() => problem,
            (_, Some(old)) => format!(
                "it has not yet read all dropped events from archive.url; hint: keep {old} until this warning is gone"
            ),
            (None, _) if state.dropped() > 0 => {
                "it has not yet checked the archive; hint: look again in a moment".into()
            }
            _ => String::new(),
        }
    }

    /// Returns the ranges of dropped events that are missing from the archive or damaged there, up to [`LOSSES_MAX`].
    /// Losses that no operator has accepted come first.
    pub(crate) fn lost_events(&self) -> Vec<LostEvents> {
        let mut losses = self.replica.state.lost_events();
        losses.sort_by_key(|loss| loss.is_accepted);
        let losses = losses.into_iter().map(|loss| LostEvents {
            first: loss.first,
            last: loss.last,
            is_damaged: loss.is_damaged,
            is_accepted: loss.is_accepted,
        });
        losses.take(LOSSES_MAX).collect()
    }

    /// Drops events until `stop`. This runs even if dropping isn't configured, because the node may have received a
    /// snapshot that lacks events.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let state = &self.replica.state;
        let interval = Duration::from_secs(self.replica.settings.archive.interval_s);
        let retry_interval = interval.min(RETRY_INTERVAL);
        // How far events had been dropped at the last successful check, and the time of that check.
        let mut last_check: Option<(u64, Instant)> = None;
        let (mut pause, mut backoff) = (Duration::ZERO, retry_interval);
        // The end position of the last segment that was reread, and when.
        let (mut reread_position, mut reread_at) = (None, Instant::now());
        while stop.run_until_cancelled(sleep(pause)).await.is_some() {
            pause = POLL_INTERVAL;
            let dropped = state.dropped();
            let is_check_current = last_check.is_some_and(|(through, checked_at)| {
                through == dropped
                    && (dropped == 0 || checked_at.elapsed() < interval * CHECK_INTERVALS)
            });
            if self.replica.check_in_service().is_err() {
                continue;
            }
            if dropped > 0 && reread_at.elapsed() >= interval * CHECK_INTERVALS {
                // Start at a random segment, so that different nodes and restarts cover different ones.
                let after = reread_position.unwrap_or_else(|| rand::random_range(0..dropped));
                let schedule_reread =
                    move |state: &StateStore| Ok(state.doubt_segment_after(after)?);
                reread_position = self.replica.read_blocking(schedule_reread).await.ok();
                reread_at = Instant::now();
            }
            // `doubts_archive` means that a read found an archive file missing or damaged.
            let is_due = !is_check_current || state.doubts_archive();
            let Some(result) = self.run_round(is_due, stop.clone()).await else {
                continue;
            };
            if stop.is_cancelled() {
                return;
            }
            last_check = result.is_ok().then(|| (state.dropped(), Instant::now()));
            let is_damage = |error: &io::Error| error.kind() == io::ErrorKind::InvalidData;
            backoff = match result.as_ref().is_err_and(is_damage) {
                true => (backoff * 2).min(BACKOFF_MAX),
                false => retry_interval,
            };
            self.report(result);
            if state.dropped() > dropped {
                let through = state.dropped();
                tracing::info!(through, "events that the archive has were dropped");
                reclaim_space(&self.replica).await;
            } else {
                pause = backoff;
            }
        }
    }

    /// Runs one round: verifies the archive and drops events. Returns `None` if neither is due.
    async fn run_round(&self, is_due: bool, stop: CancellationToken) -> Option<io::Result<()>> {
        let bytes_max = self.replica.settings.archive.local_bytes_max;
        if bytes_max == 0 && !is_due {
            return None;
        }
        let state = self.replica.state.clone();
        // The other nodes may have dropped a segment before this one could fetch it.
        let has_lost_segments = self.replica.completeness.missing().lost_segments > 0;
        let work = tasks::spawn_blocking(move || {
            let target = match bytes_max {
                0 => 0,
                _ if has_lost_segments => state.drop_target(bytes_max)?.max(state.last_missing()?),
                _ => state.drop_target(bytes_max)?,
            };
            let is_due = is_due || target > state.dropped();
            let drop_events = || state.drop_through(target, &|| stop.is_cancelled());
            is_due.then(drop_events).transpose()
        });
        let result = work.await.unwrap_or_else(|error| Err(error.into()));
        result.transpose()
    }

    fn report(&self, result: io::Result<()>) {
        let problem = result.err().map(|error| error.to_string());
        let is_failing = f64::from(u8::from(problem.is_some()));
        metrics::gauge!("snakepit_dropping_failing").set(is_failing);
        let mut previous_problem = self.problem.locked();
        let previous_problem = previous_problem.get_or_insert_default();
        match &problem {
            Some(problem) if *problem != *previous_problem => {
                tracing::error!(problem, "dropping events has stopped");
            }
            None if !previous_problem.is_empty() => tracing::info!("dropping events has resumed"),
            _ => {}
        }
        *previous_problem = problem.unwrap_or_default();
    }
}
