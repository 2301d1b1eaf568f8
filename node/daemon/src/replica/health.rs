//! The definition of a healthy node: it reaches a leader, keeps up with the log, and its disk completes writes.
//! Readiness checks, placement and status reports all use it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use snakepit_proto::transport::last_failure;
use snakepit_raft::{GroupStatus, Role};
use tokio::sync::watch;

use super::Replica;
use crate::request::RequestContext;

/// How many committed entries a ready node may have left to apply.
const LAG_MAX: u64 = 1_000;
/// How long a request may wait on an unready node. Some still succeed there, such as forwarded writes.
const RELEASE_DELAY: Duration = Duration::from_secs(1);

/// The monitor's latest findings.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// The leader confirmed the last read, but this node didn't apply its index in time.
    pub(super) is_behind: AtomicBool,
    /// Whether clients should move to another node, because this one is unready and the others have a quorum.
    pub(super) should_release: watch::Sender<bool>,
}

impl Replica {
    /// Whether this node can serve sessions. Cheap enough for every call: a confirmed read proves both that the node
    /// reaches a leader and that it keeps up.
    pub(crate) fn can_serve_sessions(&self) -> bool {
        self.leader_confirmed() && !self.group.is_disk_stalled()
    }

    /// The root cause of this node being unready, if it is.
    pub(crate) fn unready_reason(&self, status: &GroupStatus) -> Option<String> {
        self.disk_problem()
            .or_else(|| self.leader_problem(status))
            .or_else(|| self.lag_problem(status))
    }

    pub(crate) fn disk_problem(&self) -> Option<String> {
        let is_stalled = self.group.is_disk_stalled();
        is_stalled.then(|| "the disk has stopped completing writes".into())
    }

    pub(crate) fn leader_problem(&self, status: &GroupStatus) -> Option<String> {
        if !self.leader_confirmed() && !self.is_catching_up() {
            return Some(describe_missing_leader(status));
        }
        if status.role == Role::Leader || self.is_reachable_from_leader() {
            return None;
        }
        let address = self.settings.address("").peer;
        Some(match status.leader {
            Some(leader) => format!("node {leader} cannot reach this node at {address}"),
            None => describe_missing_leader(status),
        })
    }

    pub(crate) fn lag_problem(&self, status: &GroupStatus) -> Option<String> {
        let (committed, applied) = (status.committed.unwrap_or(0), status.applied.unwrap_or(0));
        let is_lagging = committed.saturating_sub(applied) > LAG_MAX || self.is_catching_up();
        is_lagging.then(|| {
            format!("catching up with the leader, at entry {applied} of at least {committed}")
        })
    }

    fn is_catching_up(&self) -> bool {
        !self.leader_confirmed() && self.health.is_behind.load(Ordering::Relaxed)
    }

    /// Waits for the cluster on behalf of a request. Returns `None` if the client should try another node instead.
    pub(super) async fn unless_released<F: Future>(
        &self,
        context: &RequestContext,
        wait: F,
    ) -> Option<F::Output> {
        let released = async {
            let mut should_release = self.health.should_release.subscribe();
            while should_release.wait_for(|it| *it).await.is_ok() {
                tokio::time::sleep(RELEASE_DELAY).await;
                if *should_release.borrow() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            output = wait => Some(output),
            // Only clients hold a permit. Tools and background tasks have no other node to go to.
            () = released, if context.permit.is_some() => None,
        }
    }

    /// The error message for a released request.
    pub(super) fn release_reason(&self) -> String {
        let reason = self.unready_reason(&self.group.status());
        let reason = reason.map(|reason| format!(": {reason}"));
        format!(
            "node {} is not ready{}",
            self.id(),
            reason.unwrap_or_default()
        )
    }
}

fn describe_missing_leader(status: &GroupStatus) -> String {
    match status.leader {
        Some(leader) => match connection_failure(status) {
            Some(failure) => format!("node {leader} does not confirm reads: {failure}"),
            None => format!("node {leader} does not confirm reads"),
        },
        None if status.role == Role::Waiting => {
            "this node has not joined a cluster; hint: run `snakepit cluster init` for a new cluster, \
             or `snakepit cluster add` to add this node to a cluster"
                .into()
        }
        None => match connection_failure(status) {
            Some(failure) => format!("no leader is known: {failure}"),
            None => "no leader is known".into(),
        },
    }
}

/// Why this node can't connect to the leader or, failing that, to another member.
fn connection_failure(status: &GroupStatus) -> Option<String> {
    let mut members: Vec<_> = status.members.iter().collect();
    members.sort_by_key(|member| Some(member.id) != status.leader);
    members.into_iter().find_map(|member| {
        let failure = last_failure(&member.address.peer)?;
        Some(format!("node {} cannot be reached: {failure}", member.id))
    })
}
