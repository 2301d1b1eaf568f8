//! Builds bases: copies of the state in the archive, from which a restore can start. The leader does this on a separate
//! thread, so that neither writes nor uploads wait for it.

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
const PRIORITY: i32 = 10;
/// After a failure, the next attempt waits this long, or ten times as long as the failed one took.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Builds bases during one leader term. Dropping it cancels the one in progress.
#[derive(Default)]
pub(crate) struct Bases {
    maker: BaseMaker,
    running: Option<(JoinHandle<AttemptResult>, DropGuard)>,
    not_before: Option<Instant>,
    has_failed: bool,
    /// Why no base can be made, for the status of the archive.
    pub problem: Option<String>,
}

/// When the next attempt may begin, and the result of this one.
type AttemptResult = (Instant, io::Result<()>);

impl Bases {
    /// Whether an attempt has ended since the last call. Then the next round may have to upload its last events.
    pub(crate) fn has_ended(&mut self) -> bool {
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
        self.note(result);
        true
    }

    /// Records an attempt's result. A single archive failure isn't reported yet, because it may be transient.
    pub(crate) fn note(&mut self, result: io::Result<()>) {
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

    /// Begins a base if one is due. An upload to the folder must just have succeeded.
    pub(crate) fn begin_if_due(
        &mut self,
        replica: &Arc<Replica>,
        folder: &Folder,
    ) -> io::Result<()> {
        if self.running.is_some() || self.not_before.is_some_and(|time| Instant::now() < time) {
            return Ok(());
        }
        let segment_bytes = Uploader::segment_bytes(replica.settings.archive.local_bytes_max);
        let Some(plan) = folder.plan_base(&mut self.maker, &replica.state, segment_bytes)? else {
            self.note(Ok(()));
            return Ok(());
        };
        let (replica, stop) = (replica.clone(), CancellationToken::new());
        let guard = stop.clone().drop_guard();
        let thread = thread::Builder::new().name("base".into()).spawn(move || {
            // On Linux, this changes only the calling thread.
            let _ = setpriority_process(None, PRIORITY);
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
        let mut bases = Bases::default();
        let (outage, damage) = (Some(ErrorKind::TimedOut), Some(ErrorKind::InvalidData));
        let reported = [outage, outage, None, damage, None].map(|kind| {
            bases.note(kind.map_or(Ok(()), |kind| Err(kind.into())));
            bases.problem.is_some()
        });
        assert_eq!(reported, [false, true, false, true, false]);
    }
}
