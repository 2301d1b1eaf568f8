//! Tells waiting requests when their job or one of its attempts has ended, and when an attempt has begun.
//! One task reads the new events for all of them, and runs only while
//! a request waits.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use snakepit_machine::Payload;
use snakepit_proto::events;
use snakepit_raft::{AppliedIndex, Group};
use snakepit_storage::StateStore;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::failure::{Failure, invalid_data};
use crate::locks::Locked as _;

/// Maximum number and total size of the events in one read.
const READ_EVENTS: usize = 1_024;
const READ_BYTES: usize = 4 << 20;

/// The id of a session, and the name of a job.
type JobKey = (String, String);

/// The requests that wait for jobs on this node.
#[derive(Debug, Default)]
pub(crate) struct JobEnds {
    inner: Mutex<Inner>,
    stopping: CancellationToken,
}

#[derive(Debug, Default)]
struct Inner {
    jobs: HashMap<JobKey, watch::Sender<()>>,
    is_running: bool,
}

/// One waiting request.
pub(super) struct Waiter {
    ends: Arc<JobEnds>,
    key: JobKey,
    receiver: watch::Receiver<()>,
}

impl JobEnds {
    /// Notice all ends of a job that this node applies from now on. Read its row afterwards, for the earlier ones.
    pub(super) fn waiter(
        self: &Arc<Self>,
        state: &Arc<StateStore>,
        group: &Group,
        key: JobKey,
    ) -> Waiter {
        let mut inner = self.inner.locked();
        if !std::mem::replace(&mut inner.is_running, true) {
            let position = state.head().position;
            tokio::spawn(
                self.clone()
                    .follow(state.clone(), group.applied_index(), position),
            );
        }
        let receiver = inner.jobs.entry(key.clone()).or_default().subscribe();
        Waiter {
            ends: self.clone(),
            key,
            receiver,
        }
    }

    /// End all waits, because the node stops.
    pub(crate) fn stop(&self) {
        self.stopping.cancel();
    }

    /// Read the events after a position, until no request waits.
    async fn follow(
        self: Arc<Self>,
        state: Arc<StateStore>,
        mut applied: AppliedIndex,
        mut position: u64,
    ) {
        let _demand = applied.follow();
        loop {
            let end = state.head().position;
            if position < end {
                let (ends, state) = (self.clone(), state.clone());
                let read =
                    tokio::task::spawn_blocking(move || ends.announce(&state, position + 1, end));
                if !matches!(read.await, Ok(Ok(()))) {
                    // Each request reads its own row instead, and reports what is wrong with it.
                    self.inner
                        .locked()
                        .jobs
                        .values()
                        .for_each(|sender| sender.send_replace(()));
                }
                position = end;
            }
            {
                let mut inner = self.inner.locked();
                inner.is_running = !inner.jobs.is_empty();
                if !inner.is_running {
                    return;
                }
            }
            if applied.changed().await.is_err() {
                return self.stop();
            }
        }
    }

    fn announce(&self, state: &StateStore, mut from: u64, end: u64) -> io::Result<()> {
        while from <= end {
            let stored = state.events(from, READ_EVENTS, READ_BYTES)?;
            from = 1 + stored.last().map_or(end, |event| event.position);
            for event in stored {
                let event = events::decode(&event.bytes).map_err(invalid_data)?;
                let name = match event.payload {
                    Payload::JobStarted(started) => started.name,
                    Payload::JobPostponed(postponed) => postponed.name,
                    Payload::JobEnded(ended) => ended.name,
                    _ => continue,
                };
                if let Some(sender) = self.inner.locked().jobs.get(&(event.session_id, name)) {
                    sender.send_replace(());
                }
            }
        }
        Ok(())
    }
}

impl Waiter {
    /// Wait until the job may have ended.
    pub(super) async fn ended(&mut self) -> Result<(), Failure> {
        let changed = self
            .ends
            .stopping
            .run_until_cancelled(self.receiver.changed());
        let stops = || Failure::Unavailable("this node is stopping; hint: use another node".into());
        changed.await.map(drop).ok_or_else(stops)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut inner = self.ends.inner.locked();
        // With the lock, so that the last of several waiters sees that it is the last.
        self.receiver = watch::channel(()).1;
        if inner
            .jobs
            .get(&self.key)
            .is_some_and(watch::Sender::is_closed)
        {
            inner.jobs.remove(&self.key);
        }
    }
}
