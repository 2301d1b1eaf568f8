//! Builds *bases*: snapshots of the state that are stored in the archive, so that a restore needn't replay every event.
//! The leader builds them on a separate thread, so they never block writes or uploads.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::process::setpriority_process;
use snakepit_evidence::bases::NO_BASE;
use snakepit_storage::backup::{Folder, Uploader};
use snakepit_storage::base::BaseMaker;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::replica::Replica;

/// The thread's nice value, which gives requests priority on the CPU.
const NICE_VALUE: i32 = 10;
/// The minimum delay after a failed attempt. It grows to ten times the attempt's duration if that is longer.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Builds bases during one leader term. Dropping it cancels the one in progress.
#[derive(Default)]
pub(crate) struct BaseBuilder {
    maker: BaseMaker,
    running: Option<(JoinHandle<AttemptResult>, DropGuard)>,
    not_before: Option<Instant>,
    has_failed: bool,
    /// Why building bases is failing, for the archive status.
    pub problem: Option<String>,
}

/// The earliest time for the next attempt, and this attempt's result.
type AttemptResult = (Instant, io::Result<()>);

impl BaseBuilder {
    /// Collects a finished attempt, and returns whether there was one. If so, the next upload round may have more
    /// events to upload.
    pub(crate) fn collect_finished(&mut self) -> bool {
        let ended = self.running.take_if(|(thread, _)| thread.is_finished());
        let Some((thread, _)) = ended else {
            return false;
        };
        let panicked = |_| {
            let error = io::Error::other("its thread has panicked");
            (Instant::now() + RETRY_INTERVAL, Err(error))
        };
        let (not_before, result) = thread.join().unwrap_or_else(panicked);
        self.not_before = Some(not_before);
        self.record_result(result);
        true
    }

    /// Records an attempt's result. A single archive failure isn't reported yet, because it may be transient.
    pub(crate) fn record_result(&mut self, result: io::Result<()>) {
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        self.problem = result.err().and_then(|error| {
            tracing::warn!(%error, "{NO_BASE}");
            let is_permanent = matches!(
                error.kind(),
                ErrorKind::InvalidData | ErrorKind::StorageFull
            );
            (is_permanent || had_failed).then(|| format!("{NO_BASE}: {error}"))
        });
    }

    /// Starts building a base if one is due. Only call this right after a successful upload to `folder`.
    pub(crate) fn start_if_due(
        &mut self,
        replica: &Arc<Replica>,
        folder: &Folder,
    ) -> io::Result<()> {
        if self.running.is_some() || self.not_before.is_some_and(|time| Instant::now() < time) {
            return Ok(());
        }
        let segment_bytes = Uploader::segment_bytes(replica.settings.archive.local_bytes_max);
        let Some(plan) = folder.plan_base(&mut self.maker, &replica.state, segment_bytes)? else {
            self.record_result(Ok(()));
            return Ok(());
        };
        let (replica, stop) = (replica.clone(), CancellationToken::new());
        let guard = stop.clone().drop_guard();
        let thread = thread::Builder::new().name("base".into()).spawn(move || {
            // On Linux, this only affects the calling thread.
            let _ = setpriority_process(None, NICE_VALUE);
            let began = Instant::now();
            let made = plan.make(&replica.state, &|| match stop.is_cancelled() {
                true => Err(io::Error::other("the node no longer leads")),
                false => Ok(()),
            });
            match made {
                Ok(base) => tracing::info!(base.position, base.bytes, "a base is verified"),
                Err(_) if stop.is_cancelled() => {}
                Err(error) => {
                    let pause = RETRY_INTERVAL.max(10 * began.elapsed());
                    return (Instant::now() + pause, Err(error));
                }
            }
            (began, Ok(()))
        })?;
        self.running = Some((thread, guard));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persistent_failures_are_reported_until_a_base_succeeds() {
        let mut bases = BaseBuilder::default();
        let (outage, damage) = (Some(ErrorKind::TimedOut), Some(ErrorKind::InvalidData));
        let reported = [outage, outage, None, damage, None].map(|kind| {
            bases.record_result(kind.map_or(Ok(()), |kind| Err(kind.into())));
            bases.problem.is_some()
        });
        assert_eq!(reported, [false, true, false, true, false]);
    }
}
