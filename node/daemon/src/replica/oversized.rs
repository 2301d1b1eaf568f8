//! Keeps oversized commands out of the Raft log. They are run through the state machine locally instead, with the
//! latest rows and the leader's limits, so that callers get the same outcome as from the log.

use snakepit_machine::{
    Body, Command, Limits, LogPoint, Origin, Overlay, Stamp, TouchSession, step,
};
use snakepit_raft::{ProposeError, Proposed};

use crate::failure::Failure;
use crate::replica::Replica;
use crate::request::RequestContext;

/// The result of screening an oversized command.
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

/// Dry-runs a prepared command that seems oversized. It must still be proposed if any part of it would succeed.
pub(super) async fn screen(
    replica: &Replica,
    context: &RequestContext,
    command: Command,
) -> Result<ScreeningResult, Failure> {
    let (time_ms, limits) = catch_up(replica, context).await?;
    let Some(limits) = limits.filter(|limits| !command.body.fits(limits)) else {
        return Ok(ScreeningResult::Propose(command));
    };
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
    Ok(match dry_run.events.is_empty() {
        true => ScreeningResult::Decided(Proposed {
            index: replica.group.applied_index().get(),
            outcome: dry_run.outcome,
            is_stored: dry_run.is_stored,
        }),
        false => ScreeningResult::Propose(command),
    })
}
