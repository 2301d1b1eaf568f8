//! Advisory leases, through which nodes take turns running the calls of a contended session. The leader grants them in
//! FIFO order. The peer protocol calls a lease a *turn*.
//!
//! A lease only avoids conflicts, since every commit validates its reads anyway. So a node runs its calls without one
//! if the leader doesn't respond, and the lease of a dead node simply expires.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_proto::peer::{TurnRequest, TurnResponse};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::Transactions;
use crate::locks::Locked as _;

/// A lease expires after this time.
const LEASE_TTL: Duration = Duration::from_millis(400);
/// How long a node waits for a lease.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Lease {
    /// A fair semaphore with one permit. The holder and each waiter keep a reference to it.
    queue: Arc<Semaphore>,
    holder: Option<Holder>,
}

#[derive(Debug)]
struct Holder {
    node: u64,
    since: Instant,
    _permit: OwnedSemaphorePermit,
}

impl Lease {
    fn expire(&mut self) {
        self.holder
            .take_if(|holder| holder.since.elapsed() >= LEASE_TTL);
    }

    fn is_unused(&self) -> bool {
        Arc::strong_count(&self.queue) == 1
    }
}

#[derive(Debug, Default)]
struct LeaseTable {
    sessions: HashMap<String, Lease>,
    /// When the table reaches this size, the entries of nodes that never released their lease are removed.
    cleanup_threshold: usize,
}

/// The lease of each contended session. Only the leader's table is used.
#[derive(Debug, Default)]
pub(crate) struct AdvisoryLeases(Mutex<LeaseTable>);

impl AdvisoryLeases {
    /// Releases a lease, if `node` holds it.
    fn release(&self, session_id: &str, node: u64) {
        let sessions = &mut self.0.locked().sessions;
        if let Some(lease) = sessions.get_mut(session_id) {
            lease.holder.take_if(|holder| holder.node == node);
            if lease.is_unused() {
                sessions.remove(session_id);
            }
        }
    }

    /// Waits until `node` holds the lease. Returns whether another node held it.
    async fn acquire(&self, session_id: &str, node: u64) -> bool {
        let queue = self.semaphore_for(session_id);
        let is_shared = queue.available_permits() == 0;
        let mut permit = pin!(queue.acquire_owned());
        loop {
            let wait_result = timeout(LEASE_TTL / 4, &mut permit).await;
            let mut table = self.0.locked();
            let Some(lease) = table.sessions.get_mut(session_id) else {
                return is_shared;
            };
            let Ok(permit) = wait_result else {
                lease.expire();
                continue;
            };
            lease.holder = permit.ok().map(|permit| Holder {
                node,
                since: Instant::now(),
                _permit: permit,
            });
            return is_shared;
        }
    }

    fn semaphore_for(&self, session_id: &str) -> Arc<Semaphore> {
        let mut table = self.0.locked();
        if table.sessions.len() >= table.cleanup_threshold {
            table.sessions.retain(|_, lease| {
                lease.expire();
                !lease.is_unused()
            });
            table.cleanup_threshold = 2 * table.sessions.len() + 16;
        }
        let lease = table.sessions.entry(session_id.to_owned());
        let lease = lease.or_insert_with(|| Lease {
            queue: Arc::new(Semaphore::new(1)),
            holder: None,
        });
        lease.queue.clone()
    }
}

impl Transactions {
    /// Serves a node's request to release its lease and, unless it is done, to acquire the next one.
    pub(crate) async fn grant_lease(&self, request: TurnRequest) -> TurnResponse {
        let (session_id, node) = (&request.session_id, request.node_id);
        self.leases.release(session_id, node);
        let is_shared = !request.is_last && self.leases.acquire(session_id, node).await;
        TurnResponse {
            // The leader applies a commit before acknowledging it, so this index includes the commits of all earlier
            // holders.
            index: self.replica.group.applied_index().get(),
            is_shared,
        }
    }

    /// Releases this node's lease and, unless `is_last`, waits for the next one. `None` if the leader doesn't grant it.
    pub(super) async fn renew_lease(
        &self,
        session_id: &str,
        is_last: bool,
    ) -> Option<TurnResponse> {
        let request = TurnRequest {
            session_id: session_id.to_owned(),
            node_id: self.replica.id(),
            is_last,
        };
        let leader = self.replica.group.status().leader?;
        let lease = async {
            match leader == self.replica.id() {
                true => Some(self.grant_lease(request).await),
                false => self.catalog.peers.request_lease(leader, request).await,
            }
        };
        timeout(WAIT_MAX, lease).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn nodes_get_the_lease_in_order() {
        let leases = AdvisoryLeases::default();
        assert!(!leases.acquire("s", 1).await && !leases.acquire("other", 2).await);
        let (mut second, mut third) = (pin!(leases.acquire("s", 2)), pin!(leases.acquire("s", 3)));
        assert!(poll!(&mut second).is_pending() && poll!(&mut third).is_pending());
        leases.release("s", 3);
        assert!(poll!(&mut second).is_pending(), "node 3 had no turn");
        leases.release("s", 1);
        assert!(poll!(&mut third).is_pending());
        assert!(second.await);
        leases.release("s", 2);
        assert!(third.await);
        leases.release("s", 3);
        leases.release("other", 2);
        assert!(leases.0.locked().sessions.is_empty());
    }

    #[tokio::test]
    async fn the_leases_of_a_dead_node_expire_and_are_removed() {
        let leases = AdvisoryLeases::default();
        leases.acquire("s", 1).await;
        assert!(leases.acquire("s", 2).await);
        for number in 0..1_000 {
            let session_id = number.to_string();
            leases.acquire(&session_id, 1).await;
            let mut table = leases.0.locked();
            let holder = &mut table.sessions.get_mut(&session_id).unwrap().holder;
            holder.as_mut().unwrap().since -= LEASE_TTL;
        }
        assert!(leases.0.locked().sessions.len() < 30);
    }
}
