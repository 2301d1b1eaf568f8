//! One node's pool, on the simulated clock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use simulated_raft::simulation::{spawn, timeout};
use snakepit_pool::Load;
use snakepit_pool::model;
use tokio::sync::Notify;

use crate::world::lock;

/// Converts the simulated time to the pool's.
#[derive(Clone, Copy)]
pub(super) struct Clock(simulated_raft::Instant, std::time::Instant);

impl Clock {
    pub(super) fn start() -> Self {
        Self(simulated_raft::Instant::now(), std::time::Instant::now())
    }

    pub(super) fn now(self) -> std::time::Instant {
        self.1 + self.elapsed()
    }

    pub(super) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}

pub(super) struct Node {
    pub id: u64,
    pub clock: Clock,
    pool: Mutex<model::Node>,
    /// When a change last left it without an idle slot.
    pub full_at: Mutex<std::time::Instant>,
    /// Wakes the task that runs the pool's events.
    changed: Notify,
    /// Notified when a job has freed capacity.
    pub job_left: Notify,
    /// The loads of the other nodes at the last poll, by tool.
    pub peers: Mutex<BTreeMap<String, Vec<Load>>>,
    /// Their versions at that time.
    pub peer_versions: Mutex<Vec<(u64, model::Code)>>,
}

impl Node {
    pub(super) fn start(id: u64, clock: Clock, pool: model::Node) -> Arc<Self> {
        let node = Arc::new(Self {
            id,
            clock,
            pool: Mutex::new(pool),
            full_at: Mutex::new(clock.now()),
            changed: Notify::new(),
            job_left: Notify::new(),
            peers: Mutex::default(),
            peer_versions: Mutex::default(),
        });
        let own = node.clone();
        spawn(async move {
            loop {
                let next = own.read(|pool| pool.advance(clock.now()));
                let _ = timeout(next - clock.now(), own.changed.notified()).await;
            }
        });
        node
    }

    /// Use the pool as it is now, without causing new events.
    pub(super) fn read<T>(&self, read: impl FnOnce(&mut model::Node) -> T) -> T {
        let mut pool = lock(&self.pool);
        let jobs = pool.job_count();
        pool.advance(self.clock.now());
        let result = read(&mut pool);
        if pool.job_count() < jobs {
            self.job_left.notify_waiters();
        }
        result
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut model::Node) -> T) -> T {
        self.changed.notify_one();
        let result = self.read(change);
        if !lock(&self.pool).has_idle_slot() {
            *lock(&self.full_at) = self.clock.now();
        }
        result
    }
}
