//! The rows of workflows: jobs that record what they do in a journal, and replay it in each attempt.
//!
//! The entries are events. The state machine doesn't interpret their values: it keeps their order, and watches for whatever
//! ends an open wait. It does so even while the job runs, so a wake that arrives just before a suspension isn't lost.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::glob;

/// Number of entries per journal page. This is part of the stored format.
pub(crate) const JOURNAL_PAGE_ENTRIES: u32 = 64;

/// A workflow's state. It has the key under which another job has its steps, so no job has both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkflowRow {
    /// Number of entries in the journal.
    pub length: u32,
    /// Positions of the entries after the last full page. Pages have their own rows, so appending takes constant time.
    pub tail: Vec<u64>,
    /// Position of the latest entry, including retries.
    pub last_entry: u64,
    /// Position of the latest retry of each unfinished operation, by the number of its start entry.
    pub retries: BTreeMap<u32, u64>,
    /// The open waits, by the number of their start entry.
    pub waits: BTreeMap<u32, OpenWait>,
    /// Position of the request to stop; 0 if there is none.
    pub stop: u64,
    /// Whether the journal has an entry for that request.
    pub is_stop_delivered: bool,
    /// Position of the latest event that the workflow has to look at before it may be suspended.
    pub last_wake: u64,
}

impl WorkflowRow {
    /// The unanswered questions, including those whose deadline has passed.
    pub fn questions(&self) -> impl Iterator<Item = &OpenWait> {
        let waits = self.waits.values();
        waits.filter(|wait| wait.is_question() && wait.fired == 0)
    }

    /// The events that later attempts need, apart from those in full pages. May include 0.
    pub fn positions(&self) -> impl Iterator<Item = u64> {
        let waits = self.waits.values().map(|wait| wait.fired);
        let entries = self.tail.iter().chain(self.retries.values()).copied();
        entries.chain(waits).chain([self.stop])
    }

    pub(crate) fn full_pages(&self) -> u32 {
        self.length / JOURNAL_PAGE_ENTRIES
    }
}

/// The first consumption of a write by a wait, see [`EarlierSignals`](crate::EarlierSignals).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumedSignal {
    /// Position of the event that consumed it.
    pub position: u64,
    /// Position of the previous write in its chain; 0 if there is none.
    pub previous: u64,
}

/// A wait for a signal, an answer or other jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenWait {
    /// Position of the entry that opened it. This is a question's id.
    pub position: u64,
    /// The variable of a signal; otherwise empty.
    pub variable: String,
    /// Globs for the principals who may signal or answer. Empty in a wait for jobs. Rows can't get fields, so an empty
    /// last item stands for [`Self::excludes_submitter`].
    pub by: Vec<String>,
    /// The awaited jobs that are still open, by the position of their submit.
    pub jobs: BTreeSet<u64>,
    /// When it times out, milliseconds since 1970; 0: never.
    pub deadline_ms: u64,
    /// Position of the answer, of the first matching write since it was opened, or of the end of its last job; 0 until then.
    pub fired: u64,
}

impl OpenWait {
    /// Whether it waits for an answer.
    pub fn is_question(&self) -> bool {
        self.variable.is_empty() && !self.by.is_empty()
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.is_question() && self.fired > 0
    }

    /// Whether it is a question that the job's submitter may not answer.
    pub fn excludes_submitter(&self) -> bool {
        self.by.last().is_some_and(String::is_empty)
    }

    /// The globs in `by`.
    pub fn globs(&self) -> &[String] {
        &self.by[..self.by.len() - usize::from(self.excludes_submitter())]
    }

    /// Whether this principal matches one of its globs.
    pub fn accepts(&self, principal: &str) -> bool {
        self.globs().iter().any(|by| glob::matches(by, principal))
    }

    /// Whether this principal may answer, in a job with this first principal.
    pub fn accepts_answer(&self, principal: &str, submitter: &str) -> bool {
        self.globs().iter().any(|by| {
            glob::matches(by, principal)
                && !(self.excludes_submitter() && may_be_submitter(principal, submitter, by))
        })
    }

    /// Whether its deadline is before this time.
    pub fn has_timed_out(&self, time_ms: u64) -> bool {
        self.deadline_ms != 0 && self.deadline_ms < time_ms
    }
}

/// Whether a principal that matches the glob `by` could be the submitter under another name.
///
/// A user can claim any name below their own, and nothing tells `eve/x` and `eve/y` from two users of a service. So two
/// names of one user count as different people only if the workflow trusts that user, by spelling it out in the glob.
fn may_be_submitter(principal: &str, submitter: &str, by: &str) -> bool {
    let is_within = |name: &str, parent: &str| {
        let rest = name.strip_prefix(parent);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let user = submitter.split('/').next().unwrap_or_default();
    is_within(principal, submitter)
        || is_within(submitter, principal)
        || (is_within(principal, user) && !is_within(by, user))
}
