//! Moves waiting calls from this node to nodes with free workers.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::dispatch::Dispatcher;

impl Dispatcher {
    /// After each poll of another node, sends back waiting calls for which other nodes have free slots. The nodes that
    /// accepted these calls then run them elsewhere. Runs until `stop`.
    pub async fn run_balancer(self: Arc<Self>, stop: CancellationToken) {
        loop {
            if stop
                .run_until_cancelled(self.peers.wait_for_poll())
                .await
                .is_none()
            {
                return;
            }
            self.pools
                .give_back(|pool, tool| self.peers.free_slots(pool, Some(tool)));
        }
    }
}
