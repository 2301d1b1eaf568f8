//! Counts the running jobs of each pool on each node, by tool, user and principal.

use std::collections::BTreeMap;

use snakepit_machine::{AttemptRow, JobRow};
use snakepit_proto::capacity::SLOT_SHARES;

/// A node, and the name of one of its pools.
pub(crate) type PoolId = (u64, String);

/// A principal is `USER` or `USER/DECLARED`.
pub(crate) fn user_of(principal: &str) -> &str {
    let parts = principal.split_once('/').filter(|it| !it.1.is_empty());
    parts.map_or(principal, |(user, _)| user)
}

/// How many jobs of one tool a pool runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Held {
    pub(crate) tool: u32,
    /// Those of one user.
    pub(crate) user: u32,
    /// Those of one of that user's principals.
    pub(crate) principal: u32,
    /// How many principals have any.
    pub(crate) principals: u32,
    /// The shares that the principal holds with other tools.
    pub(crate) other_shares: u32,
}

impl Held {
    /// The worst case, in which all these jobs belong to the same tool and principal.
    pub fn all(jobs: u32) -> Self {
        Self {
            tool: jobs,
            user: jobs,
            principal: jobs,
            principals: 1,
            other_shares: 0,
        }
    }
}

/// The jobs of one pool, by tool.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage(BTreeMap<String, ToolUsage>);

#[derive(Clone, Debug, Default)]
struct ToolUsage {
    jobs: u32,
    /// The part of a slot that each job takes, if it is known.
    shares: Option<u32>,
    users: BTreeMap<String, u32>,
    principals: BTreeMap<String, u32>,
}

impl Usage {
    pub(crate) fn count(&mut self, tool: &str, principal: &str, change: i32) {
        let count = |counts: &mut BTreeMap<String, u32>, name: &str| {
            let jobs = counts.remove(name).unwrap_or(0);
            if let jobs @ 1.. = jobs.saturating_add_signed(change) {
                counts.insert(name.to_owned(), jobs);
            }
        };
        let usage = self.0.entry(tool.to_owned()).or_default();
        count(&mut usage.users, user_of(principal));
        count(&mut usage.principals, principal);
        usage.jobs = usage.jobs.saturating_add_signed(change);
        if usage.jobs == 0 {
            self.0.remove(tool);
        }
    }

    pub(crate) fn jobs(&self) -> u32 {
        self.0.values().map(|tool| tool.jobs).sum()
    }

    pub(crate) fn jobs_of(&self, tool: &str) -> u32 {
        self.0.get(tool).map_or(0, |tool| tool.jobs)
    }

    /// Count a tool's jobs as parts of a slot from now on.
    pub(crate) fn set_shares(&mut self, tool: &str, shares: u32) {
        if let Some(usage) = self.0.get_mut(tool) {
            usage.shares = Some(shares);
        }
    }

    pub(crate) fn held(&self, tool: &str, principal: &str) -> Held {
        let others = self.0.iter().filter(|(name, _)| *name != tool);
        let other_shares = others.filter_map(|(_, other)| {
            Some(other.principals.get(principal)? * other.shares.unwrap_or(SLOT_SHARES))
        });
        self.0.get(tool).map_or(Held::default(), |tool| Held {
            tool: tool.jobs,
            user: *tool.users.get(user_of(principal)).unwrap_or(&0),
            principal: *tool.principals.get(principal).unwrap_or(&0),
            principals: tool.principals.len() as u32,
            other_shares: other_shares.sum(),
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct ClusterUsage {
    pub(super) pools: BTreeMap<PoolId, Usage>,
    /// The pool, tool and principal of each counted attempt, by call id.
    attempts: BTreeMap<String, (PoolId, String, String)>,
}

impl ClusterUsage {
    /// Count an attempt, unless it is already counted.
    pub(super) fn add(&mut self, call_id: &str, attempt: &AttemptRow, job: &JobRow) {
        self.attempts.entry(call_id.to_owned()).or_insert_with(|| {
            let pool = (attempt.node, attempt.pool.clone());
            let usage = self.pools.entry(pool.clone()).or_default();
            usage.count(&job.tool, &job.principal.name, 1);
            (pool, job.tool.clone(), job.principal.name.clone())
        });
    }

    pub(super) fn remove(&mut self, call_id: &str) {
        if let Some((pool, tool, principal)) = self.attempts.remove(call_id)
            && let Some(usage) = self.pools.get_mut(&pool)
        {
            usage.count(&tool, &principal, -1);
            if usage.0.is_empty() {
                self.pools.remove(&pool);
            }
        }
    }
}
