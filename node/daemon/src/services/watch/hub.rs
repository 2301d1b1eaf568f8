//! Reads new events once and sends their changes to all watches of the session. Runs only while there are watches.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use snakepit_config::LimitSettings;
use tokio::sync::broadcast;

use super::change::{self, Change};
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::services::{Node, Scope};
use crate::shares::Share;

/// Maximum number and total size of the events in one read.
const READ_EVENTS: usize = 1_024;
const READ_BYTES: usize = 4 << 20;

/// Sends changes to watches.
#[derive(Debug)]
pub(crate) struct Hub {
    inner: Mutex<Inner>,
    /// Capacity of a feed, in changes.
    updates_max: usize,
}

#[derive(Debug, Default)]
struct Inner {
    /// The feeds of each watched session: without and with jobs. So jobs cannot make other watches fall behind.
    feeds: HashMap<String, [Option<broadcast::Sender<Arc<Change>>>; 2]>,
    /// Position of the last event that was sent to the feeds.
    position: u64,
    running: bool,
}

/// The feed of a session, for one watch.
pub(super) struct Subscription {
    /// The changes of all events that are stored after the subscription, and possibly earlier ones. Read the others from
    /// the log.
    pub(super) changes: broadcast::Receiver<Arc<Change>>,
    /// Held because the number of watches is limited.
    _permit: Share,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        metrics::gauge!(WATCHES).decrement(1);
    }
}

/// Number of open watches.
const WATCHES: &str = "snakepit_watches";

impl Hub {
    pub(crate) fn new(limits: &LimitSettings) -> Self {
        Self {
            inner: Mutex::default(),
            updates_max: limits.watch_updates_max,
        }
    }

    /// Remove all feeds. Without its feed, a watch ends with an error.
    pub(crate) fn stop(&self) {
        let mut inner = self.inner.locked();
        inner.feeds.clear();
        inner.running = false;
    }

    /// Receive the changes of a session.
    pub(super) fn subscribe(
        scope: &Scope,
        session_id: &str,
        with_jobs: bool,
    ) -> Result<Subscription, Failure> {
        let node = &scope.node;
        let hub = &node.watches;
        let permit = node.replica.watch_permit(&scope.context)?;
        metrics::gauge!(WATCHES).increment(1);
        let mut inner = hub.inner.locked();
        if !inner.running {
            inner.running = true;
            inner.position = node.replica.state.head().position;
            tokio::spawn(send_changes(node.clone()));
        }
        let feeds = inner.feeds.entry(session_id.to_owned()).or_default();
        let feed = feeds[usize::from(with_jobs)]
            .get_or_insert_with(|| broadcast::channel(hub.updates_max).0);
        Ok(Subscription {
            changes: feed.subscribe(),
            _permit: permit,
        })
    }
}

/// Send new changes to the feeds until there are no more watches.
async fn send_changes(node: Arc<Node>) {
    let mut applied = node.replica.group.applied_index();
    let _demand = applied.follow();
    loop {
        if let Err(failure) = send_new_changes(&node).await {
            tracing::error!(?failure, "watches cannot be served");
            return node.watches.stop();
        }
        {
            let mut inner = node.watches.inner.locked();
            inner.feeds.retain(|_, feeds| {
                for feed in &mut *feeds {
                    feed.take_if(|feed| feed.receiver_count() == 0);
                }
                feeds.iter().any(Option::is_some)
            });
            inner.running = !inner.feeds.is_empty();
            if !inner.running {
                return;
            }
        }
        if applied.changed().await.is_err() {
            return node.watches.stop();
        }
    }
}

/// Send the changes of all events that are in the log now.
async fn send_new_changes(node: &Arc<Node>) -> Result<(), Failure> {
    loop {
        let end = node.replica.state.head().position;
        let from = node.watches.inner.locked().position + 1;
        if from > end {
            return Ok(());
        }
        let reader = node.clone();
        let read = node.replica.read_blocking(move |state| {
            let events = state.events(from, READ_EVENTS, READ_BYTES)?;
            let last = events.last().map_or(end, |event| event.position);
            let (mut changes, mut last_rules) = (Vec::new(), Default::default());
            for event in &events {
                let is_watched =
                    |session_id: &str| reader.watches.inner.locked().feeds.contains_key(session_id);
                changes.extend(change::read(state, event, is_watched, &mut last_rules)?);
            }
            Ok((last, changes))
        });
        let (last, changes) = read.await?;
        let mut inner = node.watches.inner.locked();
        for (session_id, change) in changes {
            let ended = matches!(change, Change::Ended(_));
            if let Some(feeds) = inner.feeds.get(&session_id) {
                let first = usize::from(matches!(change, Change::Job(_)));
                let change = Arc::new(change);
                for feed in feeds[first..].iter().flatten() {
                    let _ = feed.send(change.clone());
                }
            }
            if ended {
                inner.feeds.remove(&session_id);
            }
        }
        inner.position = last;
    }
}
