//! Tells the pools about the work that waits elsewhere, so that they know when a workflow may wait in its slot.
//!
//! A serial workflow keeps its turn while it is suspended, so serial order needs no rule here.

use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::JobRows as _;
use snakepit_pool::{Demand, PoolKind, Reservation};
use snakepit_proto::tools::ANY_TOOL;
use snakepit_raft::ReadyJob;
use tokio::sync::Notify;

use super::{JobExecutor, is_workflow};

/// How long other work may wait before a workflow is asked for its slot.
const RECLAIM_INTERVAL: Duration = Duration::from_millis(20);

impl JobExecutor {
    /// Decides whether an attempt may wait in its slot. If so, it must hold the returned permit while it runs.
    pub(super) fn permit_slot_waits(
        &self,
        job: &ReadyJob,
        reservation: &Reservation,
    ) -> Option<Arc<Notify>> {
        let tool = reservation.provider();
        // The worker of an offer shares its slots among all nodes.
        let is_eligible = tool.kind != PoolKind::Offer && is_workflow(tool);
        // A rate limit counts attempts, so it also paces the rounds of a loop.
        if job.rate.is_some()
            || !is_eligible
            || self.with_demand(|demand| reservation.is_slot_needed(demand))
        {
            return None;
        }
        let permit = self.slot_waits.clone();
        permit.notify_one();
        Some(permit)
    }

    /// Takes back the slots that other work needs. Sleeps while no attempt has a permit.
    pub(super) async fn run_slot_reclaimer(self: Arc<Self>) {
        loop {
            self.slot_waits.notified().await;
            while Arc::strong_count(&self.slot_waits) > 1 {
                tokio::time::sleep(RECLAIM_INTERVAL).await;
                self.with_demand(|demand| self.pools.reclaim_slots(demand));
            }
        }
    }

    fn with_demand<T>(&self, read: impl FnOnce(&Demand<'_>) -> T) -> T {
        let replica = &self.replica;
        let has_ready_jobs = |tool: &str| {
            replica
                .group
                .has_ready_jobs((tool != ANY_TOOL).then_some(tool))
        };
        let pauses = replica.state.rows().pauses();
        read(&Demand {
            has_ready_jobs: &has_ready_jobs,
            pools_with_queues: self.catalog.peers.pools_with_queues(),
            is_paused: pauses.is_ok_and(|it| it.covers(replica.id())) || !replica.can_run_jobs(),
        })
    }
}
