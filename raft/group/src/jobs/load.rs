//! Reports the jobs of a pool to its pacer.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use super::pacer::Pacer;
use crate::runtime::{Instant, lock};

/// What the jobs of a pool share with the task that asks for more.
#[derive(Default)]
pub(super) struct PoolLoad {
    pub(super) pacer: Mutex<Pacer>,
    pub(super) job_ended: Notify,
}

/// A job counts as running until this is dropped.
pub(super) struct JobLoad {
    pool: Arc<PoolLoad>,
    tool: String,
    shares: u32,
    pub(super) began: Instant,
}

impl JobLoad {
    pub(super) fn new(pool: Arc<PoolLoad>, tool: String, shares: u32) -> Self {
        let began = Instant::now();
        lock(&pool.pacer).record_start(&tool, shares, began);
        Self {
            pool,
            tool,
            shares,
            began,
        }
    }

    pub(super) fn record_claim(&self, time: Duration) {
        lock(&self.pool.pacer).record_claim(time);
    }
}

impl Drop for JobLoad {
    fn drop(&mut self) {
        lock(&self.pool.pacer).record_end(&self.tool, self.shares);
        self.pool.job_ended.notify_one();
    }
}
