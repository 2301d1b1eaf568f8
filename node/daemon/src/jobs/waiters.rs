//! Wakes the requests that are waiting for a job whenever one of its attempts starts or ends. They share one task that
//! tails the event log, and that only runs while a request is waiting.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use snakepit_client::JobId;
use snakepit_machine::Payload;
use snakepit_storage::{StateStore, StoredEvent};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::replica::Replica;
use crate::replica::events::{Subscriber, decode_event, tail};

/// The registry of this node's waiting requests, by job.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    inner: Mutex<Inner>,
    stopping: CancellationToken,
}

#[derive(Debug, Default)]
struct Inner {
    jobs: HashMap<JobId, watch::Sender<()>>,
    is_running: bool,
}

/// One request's subscription to a job. Dropping it unsubscribes.
pub(super) struct Waiter {
    waiters: Arc<Waiters>,
    id: JobId,
    receiver: watch::Receiver<()>,
}

impl Waiters {
    /// Subscribes to a job's future changes. Read the job's row after subscribing, so that you don't miss a change.
    pub(super) fn subscribe(self: &Arc<Self>, replica: &Arc<Replica>, id: JobId) -> Waiter {
        let mut inner = self.inner.locked();
        if !std::mem::replace(&mut inner.is_running, true) {
            tail(replica.clone(), self.clone());
        }
        let receiver = inner.jobs.entry(id.clone()).or_default().subscribe();
        Waiter {
            waiters: self.clone(),
            id,
            receiver,
        }
    }
}

impl Subscriber for Waiters {
    fn receive(&self, _: &StateStore, events: &[StoredEvent]) -> Result<(), Failure> {
        for event in events {
            let event = decode_event(event)?;
            let name = match event.payload {
                Payload::JobStarted(started) => started.name,
                Payload::JobPostponed(postponed) => postponed.name,
                Payload::JobEnded(ended) => ended.name,
                _ => continue,
            };
            let id = JobId::new(name, event.session_id);
            if let Some(sender) = self.inner.locked().jobs.get(&id) {
                sender.send_replace(());
            }
        }
        Ok(())
    }

    fn caught_up(&self, result: Result<(), Failure>) -> bool {
        let mut inner = self.inner.locked();
        if result.is_err() {
            // Events were skipped, so wake all requests. Each rereads its own row and reports any error from that.
            inner.jobs.values().for_each(|it| it.send_replace(()));
        }
        inner.is_running = !inner.jobs.is_empty();
        inner.is_running
    }

    fn stop(&self) {
        self.stopping.cancel();
    }
}

impl Waiter {
    /// Waits until the job may have changed.
    pub(super) async fn changed(&mut self) -> Result<(), Failure> {
        let stopping = &self.waiters.stopping;
        let changed = stopping.run_until_cancelled(self.receiver.changed());
        let failure =
            || Failure::Unavailable("this node is stopping; hint: use another node".into());
        changed.await.map(drop).ok_or_else(failure)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut inner = self.waiters.inner.locked();
        // Drop the receiver while holding the lock, so that the last waiter reliably removes the entry.
        self.receiver = watch::channel(()).1;
        if inner.jobs.get(&self.id).is_some_and(|it| it.is_closed()) {
            inner.jobs.remove(&self.id);
        }
    }
}
