//! Everything that the scheduler uses of the Raft group.

use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::{Body, Command, Outcome};

use crate::job_leader::JobLeader;
use crate::peers::leadership::Leadership;
use crate::runtime::{self, Instant, StateBackend};
use crate::store::job_index::JobIndex;
use crate::{AppliedIndex, Consistency, Group, ProposeError, Proposed, ReadError};

/// How long a command waits for its answer before it is sent again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Approximate size of a command without its texts, in bytes.
const COMMAND_BYTES: usize = 256;

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Consensus {
    group: Group,
    pub(super) node: u64,
    pub(super) store: Arc<StateBackend>,
    pub(super) index: Arc<JobIndex>,
    pub(super) leadership: Leadership,
    pub(super) leader: JobLeader,
}

impl Consensus {
    pub(super) fn of(group: &Group) -> Self {
        Self {
            group: group.clone(),
            node: group.local().id(),
            store: group.inner.store.clone(),
            index: group.inner.job_index.clone(),
            leadership: group.inner.leadership.clone(),
            leader: group.inner.job_leader.clone(),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.group.now_ms()
    }

    pub(super) fn takes_jobs(&self) -> bool {
        self.group.takes_jobs()
    }

    pub(super) fn applied_index(&self) -> AppliedIndex {
        self.group.applied_index()
    }

    /// The term in which this node leads, if a majority responds to it.
    pub(super) fn term_with_majority(&self) -> Option<u64> {
        let term = self.leadership.own_term_if(|_, _| true)?;
        (self.group.spare_voters() >= 0).then_some(term)
    }

    /// Wait until the store has everything that is committed.
    pub(super) async fn catch_up(&self, deadline: Instant) -> Result<(), ReadError> {
        let barrier = self.group.barrier(Consistency::Linearizable, deadline);
        barrier.await.map(drop)
    }

    /// The node itself sends these commands. With the call id of an attempt, they would be fenced.
    pub(super) async fn propose(&self, body: Body) -> Result<Proposed, ProposeError> {
        let (command, now) = (Command::from_node(self.node, body), Instant::now());
        self.group.propose(command, now + ANSWER_TIMEOUT).await
    }

    /// Propose commands in one entry. Without an answer, this returns no outcomes, and the caller tries again later.
    pub(super) async fn propose_all(&self, bodies: Vec<Body>) -> Vec<Outcome> {
        if bodies.is_empty() {
            return Vec::new();
        }
        let bytes = bodies.iter().map(|body| COMMAND_BYTES + body.size_bytes());
        let (bytes, deadline) = (bytes.sum(), Instant::now() + ANSWER_TIMEOUT);
        let command = |body| Command::from_node(self.node, body);
        let commands = bodies.into_iter().map(command).collect();
        let intake = &self.group.inner.intake;
        let Ok((result, _)) = intake.enqueue_until(commands, bytes, false, Some(deadline)) else {
            return Vec::new();
        };
        match runtime::timeout_at(deadline, result).await {
            Ok(Ok(Ok((_, outcomes)))) => outcomes,
            _ => Vec::new(),
        }
    }
}
