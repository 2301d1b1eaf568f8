//! Versions of the state machine. Nodes of different releases must decide alike, so each proposal names the version
//! that decides it: the highest one that all members support. A release that changes a decision adds a version and
//! keeps the old decision for older versions.
//!
//! | Version | Change |
//! |---|---|
//! | 1 | |
//! | 2 | Ids of new sessions must not contain control characters |
//! | 3 | Commands of the group `added`; limits for rows and for replaced values; short, printable ids of optimizations; everybody may replace access rules that only name callers who cannot exist |
//! | 4 | `Commit`; the type `any`, which a registration can give to an existing variable or take away |
//! | 5 | Users |
//! | 6 | Nodes, restored clusters, backups and controlled workers; sessions can get another time to live |
//! | 7 | Lists drop their oldest items; incomplete imports refuse other requests, and can be replaced; stored answers are marked, so that nodes can check whose they are |
//! | 8 | A commit can depend on a value that an earlier link of its chain writes |
//! | 9 | Jobs; requests of their ended attempts are refused; sessions with open jobs do not end |
//! | 10 | Lost jobs back off, and `retries` raises their limit; equal submits have the same user; a retried job keeps its submitter and its dependencies; a job that was only guessed to be serial can be released |
//! | 11 | Releases; the worker of a command carries its code identity; stopped jobs, rate limits, steps, and attempts that are postponed without a retry |
//! | 12 | Jobs can wait for a variable |
//! | 13 | Workflows: journals, waits on sets, questions, and stops that wake; jobs can start in the entry of their submit |
//! | 14 | A retry can cut a journal; a question can exclude its submitter |
//! | 15 | The grace period after an outage can be capped, and no longer counts as a use |
//! | 16 | No decision changes; all nodes know the pool settings `queue_bytes_max` and `served_by`, and the affinity `none` |
//! | 17 | No decision changes; the log has removed events. Only a restore that removes some begins this version |

use std::ops::RangeInclusive;

use crate::Limits;

/// The versions that this build supports.
pub const VERSIONS: RangeInclusive<u32> = 1..=17;

/// The first version whose log can have removed events.
pub const REMOVALS_SINCE: u32 = 17;

/// The highest version to which a cluster moves by itself. The next one would only lock earlier releases out.
pub const AUTOMATIC_VERSION_MAX: u32 = 16;

/// The first version with commits and with variables of type [`ANY`](crate::types::ANY).
pub const COMMITS_SINCE: u32 = 4;

/// The first version in which lists can drop their oldest items.
pub const TRIMS_SINCE: u32 = 7;

/// The first version in which commits can be chained.
pub const CHAINS_SINCE: u32 = 8;

/// The first version with jobs.
pub const JOBS_SINCE: u32 = 9;

/// The first version in which lost jobs back off, jobs remember their submitter, and serial guesses can be released.
pub const ISOLATION_SINCE: u32 = 10;

/// The first version with rate limits, steps, and attempts that are postponed without a retry.
pub const PACING_SINCE: u32 = 11;

/// The first version in which jobs can wait for a variable.
pub(crate) const WAITS_SINCE: u32 = 12;

/// The first version with workflows.
pub const WORKFLOWS_SINCE: u32 = 13;

/// The first version in which a retry can cut a journal.
pub const CUTS_SINCE: u32 = 14;

/// The first version in which an outage extends a deadline only once, and by at most [`Limits::outage_grace_max_ms`].
pub const EXTENSIONS_SINCE: u32 = 15;

/// The first version in which a job can start in the log entry that submits it.
pub const EAGER_STARTS_SINCE: u32 = 13;

/// The first version in which jobs remember their first principal, and questions can exclude it.
pub(crate) const APPROVALS_SINCE: u32 = 14;

/// The first version whose nodes all know digests that ignore how JSON is spelled. No decision depends on this.
pub const VALUE_DIGESTS_SINCE: u32 = 10;

/// The first version whose nodes all know the pool setting `schedules`. No decision depends on this.
pub const SCHEDULES_SINCE: u32 = 15;

/// The first version whose nodes all know the pool setting `queue_bytes_max`. No decision depends on this.
pub const QUEUE_BYTES_SINCE: u32 = 16;

/// The same for `served_by`.
pub const FLEETS_SINCE: u32 = 16;

/// The same for `affinity = "none"`.
pub const NO_AFFINITY_SINCE: u32 = 16;

/// The first version with releases.
pub const RELEASES_SINCE: u32 = 11;

/// The first version whose nodes all split a [`WorkerLabel`](crate::WorkerLabel).
pub const CODE_SINCE: u32 = 11;

/// The first version in which a job can be asked to stop.
pub(crate) const STOPS_SINCE: u32 = 11;

/// The first version in which a request id belongs to one principal.
pub(crate) const PERSONAL_IDS_SINCE: u32 = 7;

/// The values that the leader adds to a proposal for all its commands.
#[derive(Clone, Copy, Debug)]
pub struct Stamp<'a> {
    /// The cluster's time, milliseconds since 1970.
    pub time_ms: u64,
    /// Version of the state machine that decides the commands.
    pub version: u32,
    /// Limits that apply to the commands.
    pub limits: &'a Limits,
}
