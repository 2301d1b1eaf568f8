//! Prepares a call before it is dispatched: waits for its pool, and starts its record.

use std::sync::Arc;

use snakepit_pool::{Journal, Pools, ToolCall};

use crate::dispatch::journal::outcome_of_failure;
use crate::dispatch::{CallJournal, CallRecorder};
use crate::failure::Failure;
use crate::peers::Peers;
use crate::tools::{Catalog, ClusterPools};

/// What a call needs before it can be placed.
pub(crate) struct Intake {
    pub pools: Pools,
    pub peers: Peers,
    pub journal: Arc<CallJournal>,
    pub catalog: Arc<Catalog>,
    pub cluster_pools: Arc<ClusterPools>,
}

impl Intake {
    /// Waits until the pool of a call is known, because this decides what the log records. A call with an idempotency key
    /// waits later, because the log may have its response.
    pub(crate) async fn wait_for_pool_of(&self, call: &ToolCall) -> Result<(), Failure> {
        if !call.idempotency_key.is_empty() || self.catalog.has_tool(call.tool(), &call.pool) {
            return Ok(());
        }
        let is_recorded = self.catalog.journal_of(call) != Journal::Off;
        let recorder = is_recorded.then(|| Box::new(self.recorder(call)));
        let waited = Box::pin(
            self.catalog
                .wait_for_tool(call.tool(), &call.pool, call.deadline),
        )
        .await;
        match (recorder, &waited) {
            (Some(recorder), Ok(())) => recorder.discard(),
            (Some(recorder), Err(failure)) => recorder.record_outcome(outcome_of_failure(failure)),
            (None, _) => {}
        }
        waited
    }

    /// Begins the record of a call.
    pub(crate) fn recorder(&self, call: &ToolCall) -> CallRecorder {
        CallRecorder::start(&self.journal, call)
    }
}
