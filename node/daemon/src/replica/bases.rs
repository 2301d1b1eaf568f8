//! The leader makes bases in a thread of their own, so that neither writes nor uploads wait for them.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::process::setpriority_process;
use snakepit_storage::backup::{Folder, Uploader};
use snakepit_storage::base::BaseMaker;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::replica::Replica;

/// As with `nice`, requests get the processor first.
const PRIORITY: i32 = 10;
/// After a failure, the next attempt waits this long, or ten times as long as the failed one took.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The bases of one term. Dropping this stops the one that is being made.
#[derive(Default)]
pub(super) struct Bases {
    maker: BaseMaker,
    /// The thread returns when the next attempt may begin.
    running: Option<(JoinHandle<Instant>, DropGuard)>,
    not_before: Option<Instant>,
}

impl Bases {
    /// Whether an attempt has ended since the last call. Then the next round may have to upload its last events.
    pub(super) fn has_ended(&mut self) -> bool {
        let ended = self.running.take_if(|(thread, _)| thread.is_finished());
        ended
            .map(|(thread, _)| self.not_before = thread.join().ok())
            .is_some()
    }

    /// Begin a base if one is due. An upload to the folder must just have succeeded.
    pub(super) fn begin_if_due(
        &mut self,
        replica: &Arc<Replica>,
        folder: &Folder,
    ) -> io::Result<()> {
        if self.running.is_some() || self.not_before.is_some_and(|time| Instant::now() < time) {
            return Ok(());
        }
        let segment_bytes = Uploader::segment_bytes(replica.settings.archive.local_bytes_max);
        let Some(plan) = folder.plan_base(&mut self.maker, &replica.state, segment_bytes)? else {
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
                    tracing::warn!(%error, "no base can be made, so restores and audits replay more events");
                    return Instant::now() + RETRY_INTERVAL.max(10 * began.elapsed());
                }
            }
            began
        })?;
        self.running = Some((thread, guard));
        Ok(())
    }
}
