//! Periodic checks of a pool's workers.

use std::sync::Arc;
use std::time::Instant;

use crate::events;
use crate::pool::Pool;
use crate::reasons::KillReason;
use crate::state::STALL;

impl Pool {
    /// Until stopped: kill workers that send no heartbeat, recall waiting calls from stalled workers, assign calls
    /// to workers that are no longer tainted, and stop workers beyond the pool's size when they are no longer needed.
    pub(crate) async fn run_watchdog(self: Arc<Self>) {
        loop {
            let calls_waiting = self.update(|state| {
                let now = Instant::now();
                // Workers send telemetry events only while the node has a subscriber.
                state.set_telemetry(events::listened());
                state.dispatch_waiting(now);
                state.recall_from_stalled(now)
            });
            if self.kind.is_external() {
                // Keep-alive closes dead connections, but much later.
                self.update(|state| state.mark_silent(Instant::now()));
            } else {
                self.kill_silent();
                let size = self.settings().size;
                if self.children.lock().len() > size {
                    self.resize();
                }
            }
            let interval = self.settings().heartbeat_interval();
            let queue_changed = self.worker_queues.notified();
            tokio::select! {
                () = self.stop.cancelled() => return,
                () = tokio::time::sleep(if calls_waiting { STALL / 2 } else { interval }) => {}
                () = queue_changed, if !calls_waiting => tokio::time::sleep(STALL / 2).await,
            }
        }
    }

    fn kill_silent(&self) {
        let mut state = self.state();
        for (worker, silence) in state.silent_workers(Instant::now()) {
            if worker.is_frozen {
                worker.connection.kill(KillReason::Stuck);
                continue;
            }
            if !worker.connection.kill(KillReason::Silent) {
                continue;
            }
            let (pool, id, silent_ms) = (&self.name, &worker.id, silence.as_millis() as u64);
            tracing::error!(worker = id, pool, silent_ms, "worker killed: no heartbeat");
            let missed = silent_ms / worker.connection.settings.heartbeat_interval_ms.max(1);
            events::heartbeat_timeout(pool, u32::try_from(missed).unwrap_or(u32::MAX), id);
        }
    }
}
