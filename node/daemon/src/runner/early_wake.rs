//! Covers the entries that old workers record after a deploy has checked their journal. Such a workflow
//! wakes soon, so that it blocks right after the deploy instead of weeks later.

use snakepit_machine::{EndCall, RowsExt as _, Suspension, WorkerLabel};
use snakepit_proto::release_id;

use crate::failure::Failure;
use crate::replica::Replica;

const PAUSE_MS_MAX: u64 = 30_000;

/// Shortens the pause of an attempt that ends during a rollout, or on a replaced release.
pub(super) fn limit_pause(
    replica: &Replica,
    attempt: &EndCall,
    suspension: &mut Suspension,
) -> Result<(), Failure> {
    let Suspension::Waiting { wake_ms, .. } = suspension else {
        return Ok(());
    };
    let code = WorkerLabel::parse(&attempt.worker).code;
    let row = replica.state.rows().releases()?;
    let releases = row.pools.get(&attempt.pool).into_iter();
    let mut live = releases
        .flat_map(|it| [&it.current, &it.candidate])
        .flatten();
    if live.any(|it| release_id(&it.digest) != code) {
        *wake_ms = (*wake_ms).min(replica.group.now_ms() + PAUSE_MS_MAX);
    }
    Ok(())
}
