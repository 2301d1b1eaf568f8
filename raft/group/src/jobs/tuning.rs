//! The constants that decide when a job starts, and their relations.

use std::time::Duration;

use snakepit_proto::capacity::BACKLOG_RESERVE_RATIO;

use crate::job_leader::WAIT_MAX;

/// A principal leaves one slot free for this many that it holds, which adds up to the whole reserve.
pub(super) const PRINCIPAL_RATIO: u32 = BACKLOG_RESERVE_RATIO - 1;
/// All principals of a tool together leave half as many, so half of the reserve stays with other tools.
pub(super) const TOOL_RATIO: u32 = 2 * PRINCIPAL_RATIO;
/// A user can declare any number of principals, and must still leave room for other users.
pub(super) const USER_RATIO: u32 = PRINCIPAL_RATIO.midpoint(TOOL_RATIO);

/// A tool has a backlog from this many ready jobs on. Smaller bursts are soon over, and their callers usually wait for them.
pub(super) const BACKLOG_MIN: u64 = 100;
/// A tool may always run this many jobs per worker. More would only lengthen the queues on a saturated node.
pub(super) const FLOOR_PER_WORKER: u32 = 4;
/// The target delay, as a multiple of the fastest claim. With group commit, a claim also waits for the entries in flight.
pub(super) const TARGET_FACTOR: u32 = 3;
/// Added to the target, for the jitter of very fast claims. A backlog grows until everybody's requests wait this much longer.
pub(super) const TARGET_SLACK: Duration = Duration::from_millis(2);
/// In each round, the window changes by its size divided by this.
pub(super) const STEP_DIVISOR: u32 = 8;
/// The shortest round, so that a fast disk doesn't decide the pace. The longest is `WAIT_MAX`.
pub(super) const ROUND_MIN: Duration = Duration::from_millis(5);
/// A delay that lasts this long at the floor has another cause, such as a more distant leader.
pub(super) const TARGET_LIFETIME: Duration = Duration::from_secs(30);

/// How long no other node gets a suggested job. Otherwise, nodes would race for the same jobs, and waste claims.
pub(super) const RESERVATION: Duration = Duration::from_secs(1);
/// How long the leader remembers which jobs a version has declined, after its last request. It then offers them again.
pub(super) const CURSOR_LIFETIME: Duration = Duration::from_secs(60);
/// How long a slot stays idle for a claim. Without a leader, a claim takes much longer, and some calls need none.
pub(super) const CLAIM_PATIENCE: Duration = Duration::from_millis(500);
/// Time between two looks at the pools, while there are jobs. A job that cannot start keeps its capacity for as long, or
/// the node would try the whole queue at full speed.
pub(super) const OFFERS_INTERVAL: Duration = Duration::from_millis(200);
/// How long the runner still asks for jobs after the last one. A follower that sleeps learns of a job later than the leader.
pub(super) const AWAKE_TIME: Duration = Duration::from_secs(5);
/// Maximum time to get jobs from the leader, and then to apply their rows.
pub(super) const FIND_TIMEOUT: Duration = WAIT_MAX.saturating_mul(2);
/// The pause before a failed request or command is sent again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);

const _: () = {
    // Each level leaves something to the next.
    assert!(PRINCIPAL_RATIO < USER_RATIO && USER_RATIO < TOOL_RATIO);
    // The smallest floor, that of two workers, doesn't reach the reserve of the smallest pool that has one.
    assert!(2 * FLOOR_PER_WORKER < PRINCIPAL_RATIO);
    assert!(ROUND_MIN.as_millis() < WAIT_MAX.as_millis());
    // A few slow rounds, as in an election, don't raise the target.
    assert!(10 * WAIT_MAX.as_millis() < TARGET_LIFETIME.as_millis());
    // A node frees a job's capacity before the leader suggests that job again.
    assert!(CLAIM_PATIENCE.as_millis() + OFFERS_INTERVAL.as_millis() < RESERVATION.as_millis());
    // The window shrinks before the runner sleeps.
    assert!(2 * FIND_TIMEOUT.as_millis() < AWAKE_TIME.as_millis());
};
