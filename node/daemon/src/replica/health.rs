//! The definition of a healthy node: it reaches a leader, keeps up with the log, its disk works, and writes commit.
//! Readiness checks, placement, job claims and status reports all use it, and so does everything that waits for the cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use snakepit_machine::Command;
use snakepit_proto::transport::last_failure;
use snakepit_raft::{GroupStatus, Proposed, Role};
use tokio::sync::watch;

use super::Replica;
use crate::failure::Failure;
use crate::request::{RequestContext, Requester};

/// How many committed entries a ready node may have left to apply.
const LAG_MAX: u64 = 1_000;
/// How long a request may wait on an unready node that isn't cut off. Some still succeed there, such as forwarded writes. And
/// during an election, the other nodes need this time to report that they are no better off.
const RELEASE_DELAY: Duration = Duration::from_secs(1);

/// How this node compares with the others. Later variants are worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Ready,
    /// Unready, but the other nodes have no quorum either, as during an election.
    #[default]
    NoAlternative,
    /// Catching up with a working cluster, or unable to send it large messages.
    Behind,
    /// Without a working disk or a link to the leader.
    Broken,
    /// Without a link to most voters, so no election can help.
    CutOff,
}

impl Standing {
    /// How long a request may wait for the cluster. `None` means until its deadline.
    fn patience(self, requester: Requester) -> Option<Duration> {
        match (self, requester) {
            (Self::Ready | Self::NoAlternative, _) | (_, Requester::Background) => None,
            // A running tool can't move to another node, and this one is making progress.
            (Self::Behind, Requester::Call) => None,
            (Self::Behind | Self::Broken, _) => Some(RELEASE_DELAY),
            (Self::CutOff, _) => Some(Duration::ZERO),
        }
    }
}

/// The monitor's latest findings.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// The leader confirmed the last read, but this node didn't apply its index in time.
    pub(super) is_behind: AtomicBool,
    standing: watch::Sender<Standing>,
    has_leader: watch::Sender<bool>,
}

impl Replica {
    /// Whether this node was ready at the monitor's last check. Cheap enough for every call.
    pub(crate) fn can_serve_sessions(&self) -> bool {
        *self.health.standing.borrow() == Standing::Ready
    }

    /// Whether this node claims jobs, unless they are paused.
    pub(crate) fn can_run_jobs(&self) -> bool {
        self.group.takes_jobs() && self.check_in_service().is_ok() && self.check_writable().is_ok()
    }

    /// Reassesses this node's health, and wakes whatever waits for a change. Nothing is released before `grace_end`.
    pub(super) fn update_health(&self, grace_end: Instant) {
        let status = self.group.status();
        let reason = self.unready_reason(&status);
        let standing = match reason {
            None => Standing::Ready,
            Some(_) if Instant::now() < grace_end => Standing::NoAlternative,
            Some(_) => self.unready_standing(&status),
        };
        let is_sidelined = standing >= Standing::Behind;
        self.group.set_sidelined(is_sidelined);
        publish(&self.health.has_leader, self.leader_confirmed());
        if publish(&self.health.standing, standing) && is_sidelined {
            tracing::warn!(
                reason,
                "this node is not ready, and sends its clients to other nodes"
            );
        }
    }

    fn unready_standing(&self, status: &GroupStatus) -> Standing {
        let has_lost_leader = self.leader_problem(status).is_some();
        // The others notice a stall a little later.
        let is_stalled = self.group.write_problem().is_some_and(|it| it.is_stalled);
        if has_lost_leader && self.peers.have_silent_quorum(&status.voter_sets) {
            Standing::CutOff
        } else if !self.peers.have_ready_quorum(&status.voter_sets) {
            Standing::NoAlternative
        } else if has_lost_leader || self.group.is_disk_stalled() {
            Standing::Broken
        } else if is_stalled {
            Standing::NoAlternative
        } else {
            Standing::Behind
        }
    }

    /// The root cause of this node being unready, if it is.
    pub(crate) fn unready_reason(&self, status: &GroupStatus) -> Option<String> {
        self.disk_problem()
            .or_else(|| self.leader_problem(status))
            .or_else(|| self.write_problem())
            .or_else(|| self.lag_problem(status))
    }

    pub(crate) fn disk_problem(&self) -> Option<String> {
        let is_stalled = self.group.is_disk_stalled();
        is_stalled.then(|| "the disk has stopped completing writes".into())
    }

    pub(crate) fn leader_problem(&self, status: &GroupStatus) -> Option<String> {
        if let Some(conflict) = self.conflict() {
            return Some(conflict);
        }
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

    pub(crate) fn write_problem(&self) -> Option<String> {
        self.group
            .write_problem()
            .map(|problem| problem.to_string())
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

    /// Completes when a request should stop waiting for the cluster, because another node can do better.
    async fn until_released(&self, requester: Requester) {
        let mut standing = self.health.standing.subscribe();
        let mut unready_since = None;
        loop {
            let patience = standing.borrow_and_update().patience(requester);
            let Some(patience) = patience else {
                unready_since = None;
                // `self` owns the sender.
                let _ = standing.changed().await;
                continue;
            };
            let deadline = *unready_since.get_or_insert_with(Instant::now) + patience;
            if tokio::time::timeout_at(deadline.into(), standing.changed())
                .await
                .is_err()
            {
                return;
            }
        }
    }

    /// Completes when a subscriber may be missing changes. Unlike a request, it has no deadline, so it is also told if no
    /// node has a leader.
    pub(crate) async fn until_out_of_date(&self) {
        let mut has_leader = self.health.has_leader.subscribe();
        tokio::select! {
            // The subscriber's own barrier may be newer than the monitor's findings.
            _ = has_leader.wait_for(|has_leader| !has_leader && !self.leader_confirmed()) => {}
            () = self.until_released(Requester::Client) => {}
        }
    }

    /// Waits for the cluster on behalf of a request. Fails if the client should try another node instead.
    pub(crate) async fn unless_released<F: Future>(
        &self,
        requester: Requester,
        wait: F,
    ) -> Result<F::Output, Failure> {
        tokio::select! {
            biased;
            output = wait => Ok(output),
            () = self.until_released(requester) => Err(self.release_error(false)),
        }
    }

    /// Like [`Self::unless_released`], for a proposal. Its outcome is only unknown if it has left the queue.
    pub(super) async fn propose_unless_released(
        &self,
        context: &RequestContext,
        command: Command,
    ) -> Result<Proposed, Failure> {
        let patience = self.health.standing.borrow().patience(context.requester);
        if patience == Some(Duration::ZERO) {
            return Err(self.release_error(false));
        }
        let mut is_released = false;
        let released = async {
            self.until_released(context.requester).await;
            is_released = true;
        };
        let proposed = self
            .group
            .propose_until(command, context.deadline, released)
            .await;
        proposed.map_err(|error| match is_released {
            true => self.release_error(error.maybe_done()),
            false => error.into(),
        })
    }

    /// The error for a released request.
    pub(crate) fn release_error(&self, maybe_done: bool) -> Failure {
        let reason = self.unready_reason(&self.group.status());
        let reason = reason
            .map(|reason| format!(": {reason}"))
            .unwrap_or_default();
        let advice = match maybe_done {
            true => {
                "the request may have taken effect; hint: retry on another node with the same request id or idempotency key"
            }
            false => "hint: retry on another node",
        };
        let message = format!("node {} is not ready{reason}; {advice}", self.id());
        Failure::NotReady {
            message,
            maybe_done,
        }
    }
}

/// Sets a value, and wakes its receivers if it has changed. Returns whether it has.
fn publish<T: Copy + PartialEq>(sender: &watch::Sender<T>, value: T) -> bool {
    sender.send_if_modified(|current| std::mem::replace(current, value) != value)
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
