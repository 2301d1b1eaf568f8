//! Tails the event log once for all watches, and fans changes out by session. It only runs while there are watches.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use snakepit_config::LimitSettings;
use snakepit_storage::{StateStore, StoredEvent};
use tokio::sync::broadcast;

use super::change::{self, Change};
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::quota::QuotaPermit;
use crate::replica::events::{Subscriber, tail};
use crate::services::Scope;

/// Distributes changes to watches.
#[derive(Debug)]
pub(crate) struct Hub {
    inner: Mutex<Inner>,
    /// How many changes a feed buffers.
    updates_max: usize,
}

#[derive(Debug, Default)]
struct Inner {
    /// Two feeds per watched session, without and with jobs, so that job events can't make variable watches fall
    /// behind.
    feeds: HashMap<String, [Option<broadcast::Sender<Arc<Change>>>; 2]>,

    running: bool,
}

/// One watch's subscription to its session's feed.
pub(super) struct Subscription {
    /// Delivers every change stored after the subscription, and possibly some earlier ones. The rest must be read from
    /// the log.
    pub(super) changes: broadcast::Receiver<Arc<Change>>,
    /// Counts against the limit on watches.
    _permit: QuotaPermit,
}

impl Drop for Subscription {
    fn drop(&mut self) {
        metrics::gauge!(WATCHES).decrement(1);
    }
}

/// The gauge of open watches.
const WATCHES: &str = "snakepit_watches";

impl Hub {
    pub(crate) fn new(limits: &LimitSettings) -> Arc<Self> {
        Arc::new(Self {
            inner: Mutex::default(),
            updates_max: limits.watch_updates_max,
        })
    }

    /// Subscribes to a session's changes.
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
            tail(node.replica.clone(), hub.clone());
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

impl Subscriber for Hub {
    fn receive(&self, state: &StateStore, events: &[StoredEvent]) -> Result<(), Failure> {
        let (mut changes, mut latest_rules) = (Vec::new(), Default::default());
        let is_watched = |session_id: &str| self.inner.locked().feeds.contains_key(session_id);
        for event in events {
            changes.extend(change::read(state, event, is_watched, &mut latest_rules)?);
        }
        let mut inner = self.inner.locked();
        for (session_id, change) in changes {
            let ended = matches!(change, Change::Ended(_));
            if let Some(feeds) = inner.feeds.get(&session_id) {
                // Job changes skip the feed at index 0, which is for watches without jobs.
                let first_feed = usize::from(matches!(change, Change::Job(..)));
                let change = Arc::new(change);
                for feed in feeds[first_feed..].iter().flatten() {
                    let _ = feed.send(change.clone());
                }
            }
            if ended {
                inner.feeds.remove(&session_id);
            }
        }
        Ok(())
    }

    fn caught_up(&self, result: Result<(), Failure>) -> bool {
        if let Err(failure) = result {
            tracing::error!(?failure, "watches cannot be served");
            self.stop();
            return false;
        }
        let mut inner = self.inner.locked();
        inner.feeds.retain(|_, feeds| {
            for feed in &mut *feeds {
                feed.take_if(|feed| feed.receiver_count() == 0);
            }
            feeds.iter().any(Option::is_some)
        });
        inner.running = !inner.feeds.is_empty();
        inner.running
    }

    /// Drops all feeds, which ends their watches with an error.
    fn stop(&self) {
        let mut inner = self.inner.locked();
        inner.feeds.clear();
        inner.running = false;
    }
}
