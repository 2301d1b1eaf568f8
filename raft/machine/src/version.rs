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
//! | 18 | The decisions with a predicate for this version in [`Version`]; new jobs follow the rules of 0.11.0; sessions can have removed events |

use std::ops::RangeInclusive;

use crate::Limits;

/// The versions with which a cluster of this build can run. Older ones only occur in stored entries, see [`Version`].
pub const VERSIONS: RangeInclusive<u32> = 16..=18;

/// The first version whose log can have removed events.
pub const REMOVALS_SINCE: u32 = 17;

/// The first version that no node of 0.10.0 supports, and whose requests and jobs get the defaults of 0.11.0.
pub const SAFE_DEFAULTS_SINCE: u32 = 18;

/// The version to which a cluster moves by itself once all its members support the version `supported`.
pub fn automatic_version(supported: u32) -> u32 {
    match supported {
        REMOVALS_SINCE => REMOVALS_SINCE - 1,
        _ => supported,
    }
}

/// The version that decides a command, with a predicate for each decision that has changed.
///
/// No leader proposes a version below [`VERSIONS`], but the Raft log of an old data directory can still have such
/// entries, which some nodes have applied and others haven't. Deciding those by today's rules would split the hash chain,
/// so every predicate stays. Replaying events needs none of them.
#[derive(Clone, Copy, Debug)]
pub struct Version(pub u32);

impl Version {
    /// Ids of new sessions must not contain control characters.
    pub(crate) fn checks_session_ids(self) -> bool {
        self.0 >= 2
    }

    /// The size of rows is limited, and replaced values count towards the work of a batch.
    pub(crate) fn limits_row_sizes(self) -> bool {
        self.0 >= 3
    }

    /// Ids of optimizations are short and printable.
    pub(crate) fn has_printable_optimization_ids(self) -> bool {
        self.0 >= 3
    }

    /// Anybody may replace access rules that only name callers who cannot exist.
    pub(crate) fn frees_orphaned_variables(self) -> bool {
        self.0 >= 3
    }

    /// A registration can give the type [`ANY`](crate::types::ANY) to an existing variable, or take it away.
    pub(crate) fn has_any_type(self) -> bool {
        self.0 >= 4
    }

    /// Incomplete imports refuse other requests, and can be replaced.
    pub(crate) fn protects_imports(self) -> bool {
        self.0 >= 7
    }

    /// A request id belongs to one principal.
    pub(crate) fn has_personal_request_ids(self) -> bool {
        self.0 >= 7
    }

    /// Commands about jobs are accepted, and requests of ended attempts are refused.
    pub(crate) fn has_jobs(self) -> bool {
        self.0 >= 9
    }

    /// Lost jobs back off, and `retries` raises their limit.
    pub(crate) fn backs_off_lost_jobs(self) -> bool {
        self.0 >= 10
    }

    /// Equal submits have the same user, and a retried job keeps its submitter and its dependencies.
    pub(crate) fn remembers_submitters(self) -> bool {
        self.0 >= 10
    }

    /// An attempt can be postponed without using a retry.
    pub(crate) fn postpones_attempts(self) -> bool {
        self.0 >= 11
    }

    /// A journal can have cuts.
    pub(crate) fn has_cuts(self) -> bool {
        self.0 >= 14
    }

    /// Jobs remember their first principal, and questions can exclude that principal.
    pub(crate) fn remembers_first_principals(self) -> bool {
        self.0 >= 14
    }

    /// Changing the access rules of a variable also needs the right to read it.
    pub(crate) fn guards_access_rules(self) -> bool {
        self.0 >= 18
    }

    /// An outage extends a deadline only once, and by at most [`Limits::outage_grace_max_ms`].
    pub(crate) fn caps_outage_grace(self) -> bool {
        self.0 >= 15
    }

    /// An outage extends deadlines by its duration, instead of granting a grace period.
    pub(crate) fn adds_only_downtime(self) -> bool {
        self.0 >= 18
    }

    /// A use of a session is recorded at least daily, however long its time to live is.
    pub(crate) fn records_uses_daily(self) -> bool {
        self.0 >= 18
    }

    /// A variable of type [`ANY`](crate::types::ANY) stores a value without converting it to the type of the previous one.
    pub(crate) fn stores_any_exactly(self) -> bool {
        self.0 >= 18
    }

    /// The answers to requests are stored for a day, instead of ten minutes.
    pub(crate) fn keeps_answers_for_a_day(self) -> bool {
        self.0 >= 18
    }

    /// New jobs are marked, see [`FIRST_SUBMIT`](crate::FIRST_SUBMIT).
    pub(crate) fn marks_jobs(self) -> bool {
        self.0 >= 18
    }

    /// A workflow's entry says whether it consumes a signal.
    pub(crate) fn records_consumed_signals(self) -> bool {
        self.0 >= 18
    }

    /// Maximum number of stored steps of a job. The worker records each call that reads its idempotency key as an extra step.
    pub(crate) fn job_steps_max(self) -> usize {
        match self.0 >= 18 {
            true => 2 * crate::JOB_STEPS_MAX,
            false => crate::JOB_STEPS_MAX,
        }
    }

    /// A cron job takes over the due run of the one that it replaces.
    pub(crate) fn keeps_due_runs(self) -> bool {
        self.0 >= 18
    }

    /// The lifetime of a new token is recorded, so that a renewal can inherit it.
    pub(crate) fn records_token_lifetimes(self) -> bool {
        self.0 >= 18
    }
}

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
