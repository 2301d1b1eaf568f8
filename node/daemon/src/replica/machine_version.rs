//! Checks which state machine version the cluster uses, so that no node proposes a command that older members can't
//! apply.
//!
//! The version only advances when a log entry is written, so a check may propose a command just to advance it.

use std::time::{Duration, Instant};

use snakepit_machine::{Body, Command, JOBS_SINCE, Origin, TouchSession, VALUE_DIGESTS_SINCE};
use snakepit_raft::ProposeError;

use super::Replica;
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::request::RequestContext;

impl Replica {
    /// Returns the cluster's state machine version, as last applied on this node.
    pub(crate) fn machine_version(&self) -> u32 {
        self.state.head().machine_version
    }

    /// Whether the cluster uses at least this state machine version. The version only advances with a write, so this
    /// may write a TTL refresh for the session.
    pub(crate) async fn supports(
        &self,
        context: &RequestContext,
        session_id: &str,
        version: u32,
    ) -> bool {
        let is_supported = || self.machine_version() >= version;
        if is_supported() {
            return true;
        }
        let touch = Body::TouchSession(TouchSession {
            session_id: session_id.to_owned(),
        });
        let origin = Origin {
            node: self.id(),
            ..Origin::default()
        };
        let touched = self.propose_with_origin(context, origin, touch).await;
        if let Ok((index, _)) = touched {
            let _ = self.wait_until_applied(context, index).await;
        }
        is_supported()
    }

    /// Fails while any member runs a release that predates jobs. As leader, that member couldn't even decode job
    /// commands.
    pub(crate) async fn check_supports_jobs(
        &self,
        context: &RequestContext,
    ) -> Result<(), Failure> {
        self.check_supports(context, "jobs", JOBS_SINCE).await
    }

    /// Fails unless all nodes support the version of the state machine that a feature needs.
    pub(crate) async fn check_supports(
        &self,
        context: &RequestContext,
        feature: &str,
        since: u32,
    ) -> Result<(), Failure> {
        if self.machine_version() >= since {
            return Ok(());
        }
        let index = self.propose_no_op(context.deadline).await?;
        self.wait_until_applied(context, index).await?;
        match self.machine_version() {
            version if version >= since => Ok(()),
            version => Err(ProposeError::Unsupported(format!(
                "{feature} need version {since} of the state machine, and the cluster has {version}; hint: finish the upgrade of all nodes, then retry"
            ))
            .into()),
        }
    }

    /// Tries to advance the version before proposing a command that carries a worker label, so that the log can record
    /// which code the worker ran (its *code identity*). Returns whether the cluster now supports that. While older
    /// nodes remain, this tries at most once a second.
    pub(super) async fn try_enable_code_identity(
        &self,
        context: &RequestContext,
        command: &Command,
    ) -> bool {
        let has_worker_label = !command.origin.worker.is_empty()
            || matches!(command.body, Body::EndCall(_) | Body::RecordCalls(_));
        let tried_at = *self.code_identity_unsupported_at.locked();
        if !has_worker_label || tried_at.is_some_and(|at| at.elapsed() < Duration::from_secs(1)) {
            return false;
        }
        let Ok(index) = self.propose_no_op(context.deadline).await else {
            return false;
        };
        let _ = self.wait_until_applied(context, index).await;
        let is_supported = self.machine_version() >= snakepit_machine::CODE_SINCE;
        if !is_supported {
            *self.code_identity_unsupported_at.locked() = Some(Instant::now());
        }
        is_supported
    }

    /// Proposes a no-op and returns its log index. The no-op refreshes the TTL of an empty session id, a command that
    /// every release can decode and will reject.
    pub(super) async fn propose_no_op(
        &self,
        deadline: tokio::time::Instant,
    ) -> Result<u64, ProposeError> {
        let session_id = String::new();
        let body = Body::TouchSession(TouchSession { session_id });
        let origin = Origin::default();
        let proposed = self.group.propose(Command { origin, body }, deadline);
        Ok(proposed.await?.index)
    }
}

/// Whether new requests may be stored with a digest of their JSON values rather than their text. An older node would
/// mistake an exact retry for a different request, so this waits until all nodes support it.
pub(crate) async fn supports_value_digests(replica: &Replica, context: &RequestContext) -> bool {
    match replica.machine_version() {
        // A new cluster has no version until its first write.
        0 => Box::pin(replica.supports(context, "", VALUE_DIGESTS_SINCE)).await,
        version => version >= VALUE_DIGESTS_SINCE,
    }
}
