//! Keeps two kinds of commands out of the Raft log. They are run through the state machine locally instead, with the
//! latest rows and the leader's limits, so that callers get the same outcome as from the log.
//!
//! - Oversized commands.
//! - Retries of a write that has committed. While a commit takes longer than a client's attempt, as on a slow link, each
//!   proposed retry would time out too, and its copy of the value would keep the link saturated.

use snakepit_machine::{
    Body, Command, Limits, LogPoint, Origin, Overlay, RowsExt as _, Stamp, TouchSession, step,
};
use snakepit_raft::{ProposeError, Proposed};

use crate::failure::Failure;
use crate::replica::Replica;
use crate::request::RequestContext;

/// The result of screening a command.
#[allow(clippy::large_enum_variant, reason = "nearly all are the large one")]
pub(super) enum ScreeningResult {
    /// The command must still be proposed.
    Propose(Command),
    /// The command would change nothing, and has this outcome.
    Decided(Proposed),
}

/// Catches up with the leader. Returns the cluster time and the leader's limits, which are `None` if the leader just
/// changed.
pub(super) async fn catch_up(
    replica: &Replica,
    context: &RequestContext,
) -> Result<(u64, Option<Limits>), Failure> {
    let (group, deadline) = (&replica.group, context.deadline);
    // Report a write error, not a read error, because that is what callers with their own write retries expect.
    let no_leader = || ProposeError::NoLeader { leader: None };
    let barrier = replica.catch_up_for(context).await;
    let time_ms = barrier.map_err(|_| no_leader())?.time_ms;
    if group.leader_limits().is_none() {
        // Every proposal carries the leader's limits, so a no-op reveals them: refreshing a session without an id.
        let session_id = String::new();
        let no_op = Command {
            origin: Origin::default(),
            body: Body::TouchSession(TouchSession { session_id }),
        };
        let proposed = group.propose(no_op, deadline).await;
        let applied = replica.wait_until_applied(context, proposed.map_err(|_| no_leader())?.index);
        applied.await.map_err(|_| no_leader())?;
    }
    Ok((time_ms, group.leader_limits()))
}

/// Whether a command is a retry, and this node has an answer under its request id. The answer may be out of date.
pub(super) async fn seems_answered(replica: &Replica, command: &Command) -> Result<bool, Failure> {
    if !command.origin.is_repeat {
        return Ok(false);
    }
    let session_id = command.body.session_id().to_owned();
    let request_id = command.origin.request_id.clone();
    replica
        .read_view(move |_, rows| Ok(rows.answer_to(&session_id, &request_id)?.is_some()))
        .await
}

/// Dry-runs a prepared command that seems oversized or answered. It must still be proposed if it is neither, or if any
/// part of it would succeed.
pub(super) async fn screen(
    replica: &Replica,
    context: &RequestContext,
    command: Command,
) -> Result<ScreeningResult, Failure> {
    let (time_ms, limits) = catch_up(replica, context).await?;
    let Some(limits) = limits else {
        return Ok(ScreeningResult::Propose(command));
    };
    let is_oversized = !command.body.fits(&limits);
    let version = replica.machine_version().max(command.body.since());
    let decide = replica.read_view(move |_, rows| {
        let stamp = Stamp {
            time_ms,
            version,
            limits: &limits,
        };
        let point = LogPoint { index: 0, term: 0 };
        let dry_run = step(&mut Overlay::new(rows), point, stamp, &command)?;
        Ok((dry_run, command))
    });
    let (dry_run, command) = decide.await?;
    let is_decided = dry_run.is_stored || (is_oversized && dry_run.events.is_empty());
    Ok(match is_decided {
        true => ScreeningResult::Decided(Proposed {
            index: replica.group.applied_index().get(),
            outcome: dry_run.outcome,
            is_stored: dry_run.is_stored,
        }),
        false => ScreeningResult::Propose(command),
    })
}
