//! Decides whether a job may start in a pool, and otherwise says why. There is no I/O or clock here.
//!
//! The leader asks before it suggests a job, a node before an eager start, and the daemon to explain a ready job.

use snakepit_proto::capacity::SLOT_SHARES;

use super::tuning::{BACKLOG_MIN, PRINCIPAL_RATIO, TOOL_RATIO, USER_RATIO};
use crate::store::job_usage::Held;

/// Why a ready job doesn't start. The later the variant, the closer the job is to starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitReason {
    /// Jobs are paused.
    Paused,
    /// Its tool runs as many jobs as it allows.
    RunningMax,
    /// Its tool has used up its rate limit.
    Rate,
    /// Jobs have no free slot.
    Slots,
    /// The free slots are left to principals and tools that hold fewer.
    Reserve,
    /// It is part of a backlog, which starts only as fast as the node keeps up.
    Congestion,
}

impl WaitReason {
    /// Its label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Paused => "paused",
            Self::RunningMax => "running_max",
            Self::Rate => "rate",
            Self::Slots => "slots",
            Self::Reserve => "reserve",
            Self::Congestion => "congestion",
        }
    }
}

/// A job's tool, in the whole cluster.
#[derive(Clone, Copy, Debug)]
pub struct ToolState {
    /// How many more jobs its `running_max` allows, if it has one.
    pub running_left: Option<u64>,
    /// The same for its rate limit.
    pub rate_left: Option<u64>,
    /// The number of its ready jobs.
    pub ready: u64,
    /// Whether it returns a stream, or is a workflow whose drafts have readers.
    pub streams: bool,
    /// The part of a slot that one of its jobs takes.
    pub shares: u32,
}

impl Default for ToolState {
    fn default() -> Self {
        Self {
            running_left: None,
            rate_left: None,
            ready: 0,
            streams: false,
            shares: SLOT_SHARES,
        }
    }
}

/// A pool on one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct PoolState {
    /// Whether jobs are paused there.
    pub is_paused: bool,
    /// The free shares that jobs may use.
    pub free: u32,
    /// Whether it has a reserve and a congestion window.
    pub limits_backlogs: bool,
    /// The shares that are left in that window.
    pub window_left: u32,
    /// The shares that each tool may hold regardless of the window.
    pub floor: u32,
}

/// Whether one more job may start in a pool, where its tool, its user and its principal already hold some slots.
pub fn admit(tool: &ToolState, pool: &PoolState, held: Held) -> Result<(), WaitReason> {
    // A principal's first job skips the window, unless the backlog consists of such jobs.
    let counted = match held.principal {
        0 => held.principals,
        _ => held.tool,
    };
    // The readers of streams are waiting, and a busy node sends their items in batches, so running fewer would cost throughput.
    let needs_window =
        tool.ready >= BACKLOG_MIN && !tool.streams && counted * tool.shares >= pool.floor;
    if pool.is_paused {
        Err(WaitReason::Paused)
    } else if tool.running_left == Some(0) {
        Err(WaitReason::RunningMax)
    } else if tool.rate_left == Some(0) {
        Err(WaitReason::Rate)
    } else if pool.free == 0 {
        Err(WaitReason::Slots)
    } else if pool.limits_backlogs && pool.free / SLOT_SHARES <= slots_to_leave(held, tool.shares) {
        Err(WaitReason::Reserve)
    } else if pool.limits_backlogs && needs_window && pool.window_left == 0 {
        Err(WaitReason::Congestion)
    } else {
        Ok(())
    }
}

/// Whoever holds more must leave more, counted across tools. So those who hold a lot can't keep a newcomer out.
/// Running jobs are never interrupted, so without this reserve, a job beside a full pool would wait for one to end.
fn slots_to_leave(held: Held, shares: u32) -> u32 {
    let slots = |jobs: u32| jobs * shares / SLOT_SHARES;
    // The last slot is for a tool that has none, because all the running jobs may be waiting for it.
    // It also keeps two backlogs from filling the pool between them.
    let for_first_job = |tool: u32, user: u32| {
        (slots(tool) / TOOL_RATIO)
            .max(slots(user) / USER_RATIO)
            .max(tool.min(1))
    };
    let own_slots = (held.principal * shares + held.other_shares) / SLOT_SHARES;
    match held.principal {
        // The principal's jobs of other tools don't count here, because they may be waiting for this one.
        0 => for_first_job(held.tool, held.user),
        // Afterwards, another principal must still be able to start its first job.
        _ => 1 + for_first_job(held.tool + 1, held.user + 1).max(own_slots / PRINCIPAL_RATIO),
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::store::job_usage::Usage;

    /// Whether a pool that keeps one slot for calls admits a job.
    fn admits(slots: u32, usage: &Usage, tool: &str, principal: &str) -> bool {
        let pool = PoolState {
            free: (slots - 1 - usage.jobs()) * SLOT_SHARES,
            limits_backlogs: true,
            ..PoolState::default()
        };
        admit(&ToolState::default(), &pool, usage.held(tool, principal)).is_ok()
    }

    /// Start jobs of `batch` until one must wait. `principal` gets the number of each.
    fn fill(slots: u32, principal: impl Fn(u32) -> String) -> Usage {
        let mut usage = Usage::default();
        while admits(slots, &usage, "batch", &principal(usage.jobs())) {
            usage.count("batch", &principal(usage.jobs()), 1);
        }
        usage
    }

    #[test]
    fn one_backlog_leaves_5_percent_and_at_least_two_slots() {
        for (slots, expected) in [
            (20, 17),
            (32, 29),
            (64, 59),
            (40, 37),
            (100, 94),
            (200, 189),
        ] {
            assert_eq!(fill(slots, |_| "ann".into()).jobs(), expected);
        }
    }

    #[test]
    fn a_backlog_leaves_room_for_the_first_job_of_another_principal() {
        for seed in 0..100 {
            let mut random = StdRng::seed_from_u64(seed);
            let (slots, mut usage) = (random.random_range(20..400), Usage::default());
            for _ in 0..2 * slots {
                let tool = ["batch", "other"][usize::from(random.random_ratio(1, 5))];
                let principal = ["app/ann", "app/carl", "dora"][random.random_range(0..3)];
                if admits(slots, &usage, tool, principal) {
                    usage.count(tool, principal, 1);
                    let is_first = usage.held(tool, principal).principal == 1;
                    let neighbour = format!("{principal}-2");
                    for (tool, other) in [(tool, "bob"), (tool, &neighbour), ("chat", principal)] {
                        assert!(
                            is_first || admits(slots, &usage, tool, other),
                            "seed {seed}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn a_customer_with_several_tools_cannot_take_a_slot_that_a_newcomer_could_not() {
        let tools = ["batch", "mail", "chat"];
        for seed in 0..100 {
            let mut random = StdRng::seed_from_u64(seed);
            let slots = random.random_range(20..400);
            let mut usage = fill(slots, |_| "web/big".into());
            for _ in 0..slots {
                let tool = tools[random.random_range(0..3)];
                let jobs = usage.held(tool, "web/big").principal;
                if jobs > 1 && random.random_ratio(1, 4) {
                    usage.count(tool, "web/big", -1);
                } else if admits(slots, &usage, tool, "web/big") {
                    let is_fair = |tool: &&str| admits(slots, &usage, tool, "web/small");
                    assert!(jobs == 0 || tools.iter().all(is_fair), "seed {seed}");
                    usage.count(tool, "web/big", 1);
                }
            }
        }
    }

    #[test]
    fn parents_that_fill_a_pool_can_start_a_child() {
        let mut usage = fill(100, |_| "ann".into());
        assert!(admits(100, &usage, "child", "ann"));
        usage.count("child", "bob", 1);
        assert!(admits(100, &usage, "child", "ann"));
    }

    #[test]
    fn quick_jobs_of_another_tool_count_as_parts_of_a_slot() {
        let mut usage = Usage::default();
        usage.count("quick", "ann", 10 * SLOT_SHARES as i32);
        usage.count("batch", "ann", 9);
        usage.set_shares("quick", 1);
        assert_eq!(slots_to_leave(usage.held("batch", "ann"), SLOT_SHARES), 2);
    }

    #[test]
    fn a_full_window_holds_back_a_backlog_but_not_its_bystander() {
        let pool = PoolState {
            free: 100 * SLOT_SHARES,
            limits_backlogs: true,
            floor: 16,
            ..PoolState::default()
        };
        let tool = ToolState {
            ready: BACKLOG_MIN,
            shares: 1,
            ..ToolState::default()
        };
        let verdict = |usage: &Usage, name| admit(&tool, &pool, usage.held("batch", name));
        let (one, crowd) = (fill(20, |_| "ann".into()), fill(20, |it| it.to_string()));
        assert_eq!(verdict(&one, "ann"), Err(WaitReason::Congestion));
        assert_eq!(verdict(&one, "bob"), Ok(()));
        assert_eq!(verdict(&crowd, "bob"), Err(WaitReason::Congestion));
    }

    #[test]
    fn many_names_leave_room_for_other_tools_and_users() {
        for slots in 20..300 {
            let usage = fill(slots, |number| number.to_string());
            assert!(admits(slots, &usage, "chat", "0"), "{slots} slots");
        }
        for slots in [100, 200, 400] {
            let usage = fill(slots, |number| format!("app/{number}"));
            assert!(admits(slots, &usage, "batch", "bob"), "{slots} slots");
        }
    }
}
