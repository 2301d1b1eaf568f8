//! The rows of jobs. They hold positions of events instead of arguments and results, so that these are stored once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::stored::{JobOptions, JobPostponed, JobRules};
use crate::{DIGEST_BYTES, Kept, Principal};

/// A key in the metadata of a serial submit. It says that its tool was not known, and may turn out not to be serial.
pub const SERIAL_GUESS: &str = "snakepit.serial_guess";

/// The stored steps of a job: the position of each `JobStepStored`, by its digest.
pub type JobSteps = Arc<BTreeMap<Vec<u8>, u64>>;
/// The jobs that wait for a variable: by job name, the glob for the principals whose writes wake it.
pub type JobWaiters = Arc<BTreeMap<String, String>>;
/// The epoch under which the steps of open jobs are stored.
pub const OPEN_EPOCH: u64 = u64::MAX;

/// A job, open or ended. All times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRow {
    /// Its session.
    pub session_id: String,
    /// Its name, unique in the session.
    pub name: String,
    /// Its tool.
    pub tool: String,
    /// The pool that the submit has named; empty if none.
    pub pool: String,
    /// Who has submitted it. The job acts for this principal.
    pub principal: Principal,
    /// The user whose rights it has; empty if none.
    pub user: String,
    /// See [`Self::idempotency_key`].
    pub key: String,
    /// [`SubmitJob::digest`](crate::SubmitJob). If somebody else has first submitted the job, [`Self::submitter`] and
    /// [`Self::first_principal`] follow, each after a slash, because rows cannot get fields. [`submit_digest`] leaves them out.
    #[serde(with = "crate::byte_string")]
    pub digest: Vec<u8>,
    /// What the submit overrides.
    pub options: JobOptions,
    /// Whether it joins the line of its session when it is due.
    pub serial: bool,
    /// Whether the tool gets no session.
    pub without_session: bool,
    /// The times of its runs; empty if it runs once.
    pub cron: String,
    /// Where it is.
    pub place: JobPlace,
    /// Position of its `JobSubmitted`, which has the arguments. It tells jobs with the same name apart.
    pub submitted: u64,
    /// Position of the event that moved it to its place, which can be the end of another job.
    pub position: u64,
    /// Position of its own last event. [`Payload::previous_of_job`](crate::Payload) leads to the earlier ones.
    pub last_event: u64,
    /// Its rank in its queue: the position at which it became ready. A lost attempt does not change it. See also
    /// [`Self::STOPPED`].
    pub order: u64,
    /// When it was submitted.
    pub submitted_ms: u64,
    /// When it is or was due. Retries do not change this, but each run of a cron job has its own time.
    pub due_ms: u64,
    /// When its last attempt began; 0 if it had none.
    pub started_ms: u64,
    /// When it came to its place. For an ended job, this is its end.
    pub changed_ms: u64,
    /// Number of attempts that have begun, without returned ones. This and the next two begin again in each run.
    pub attempts: u32,
    /// Number of retries that it has used.
    pub failures: u32,
    /// Number of lost attempts after which it became ready again.
    pub losses: u32,
    /// Number of finished runs of a cron job.
    pub runs: u64,
    /// How the job has ended. For an open job, how its last attempt has ended, unless that was returned.
    pub ending: Option<JobEnding>,
    /// Its neighbours, while it is in the line of its session. The first job keeps its turn between attempts.
    pub line: Option<LineLinks>,
    /// The jobs that wait for its end. Some of them may have been cancelled since.
    pub dependents: Vec<Dependent>,
}

impl JobRow {
    /// The `order` of a stopped job. Rows cannot get fields, and such a job never joins a queue again.
    pub const STOPPED: u64 = u64::MAX;

    /// Whether it was asked to stop while it ran.
    pub fn is_stopped(&self) -> bool {
        self.order == Self::STOPPED
    }

    /// Whether its next attempt repeats one that has failed or was lost.
    pub fn is_retry(&self) -> bool {
        let was_lost = |ending: &JobEnding| ending.call_outcome == "lost" && self.attempts > 0;
        self.failures > 0 || self.losses > 0 || self.ending.as_ref().is_some_and(was_lost)
    }

    /// `NAME@SESSION`.
    pub fn id(&self) -> String {
        format!("{}@{}", self.name, self.session_id)
    }

    /// Its state for users.
    pub fn state(&self) -> JobState {
        match self.place {
            JobPlace::Awaiting { .. }
            | JobPlace::Timer { .. }
            | JobPlace::Variable { .. }
            | JobPlace::Suspended { .. }
            | JobPlace::Blocked { .. }
            | JobPlace::Line => JobState::Waiting,
            JobPlace::Ready => JobState::Ready,
            JobPlace::Running { .. } => JobState::Running,
            JobPlace::Ended(outcome) => outcome.into(),
        }
    }

    /// The call id of its running attempt.
    pub fn attempt_id(&self) -> Option<&str> {
        match &self.place {
            JobPlace::Running { call_id } => Some(call_id),
            _ => None,
        }
    }

    /// The key for effects outside. It is the same in all attempts, and new in each run of a cron job.
    pub fn idempotency_key(&self) -> String {
        match self.cron.as_str() {
            "" => self.key.clone(),
            _ => format!("{}-{}", self.key, self.due_ms),
        }
    }

    /// The user who has first submitted it, or the job that has submitted it; empty if none. This differs from `user` after
    /// somebody else has retried that job.
    pub fn submitter(&self) -> &str {
        self.first_caller().0
    }

    /// Like [`Self::submitter`], but the whole principal. Retries before version 14 have kept only the user.
    pub fn first_principal(&self) -> &str {
        self.first_caller().1
    }

    fn first_caller(&self) -> (&str, &str) {
        let names = self.digest.get(DIGEST_BYTES + 1..);
        match names.and_then(|names| str::from_utf8(names).ok()) {
            Some(names) => names.split_once('/').unwrap_or((names, names)),
            None => (&self.user, &self.principal.name),
        }
    }

    /// Whether it acts for this user, or has this submitter.
    pub fn belongs_to(&self, user: &str) -> bool {
        self.user == user || self.submitter() == user
    }

    /// Its key among the guesses, while it is only guessed to be serial.
    pub fn serial_guess(&self) -> SerialGuess {
        SerialGuess {
            tool: self.tool.clone(),
            pool: self.pool.clone(),
            session_id: self.session_id.clone(),
            name: self.name.clone(),
        }
    }

    /// Its key in its queue, while it is ready.
    pub fn ready_key(&self) -> ReadyKey {
        ReadyKey {
            queue: JobQueue {
                tool: self.tool.clone(),
                pool: self.pool.clone(),
                principal: self.principal.name.clone(),
            },
            order: self.order,
            session_id: self.session_id.clone(),
            name: self.name.clone(),
        }
    }
}

/// The part of a stored digest that its submit has given. See [`JobRow::digest`].
pub fn submit_digest(stored: &[u8]) -> &[u8] {
    stored.get(..DIGEST_BYTES).unwrap_or(stored)
}

/// Where a job is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobPlace {
    /// Among the [`JobRow::dependents`] of open jobs.
    Awaiting {
        /// Their number, at least 1.
        jobs: u32,
    },
    /// Under [`RowKey::JobTimer`](crate::RowKey).
    Timer {
        /// When its delay, its pause or the wait for its next run ends, milliseconds since 1970.
        wake_ms: u64,
    },
    /// In the line of its session, behind another job.
    Line,
    /// Under [`RowKey::Ready`](crate::RowKey).
    #[default]
    Ready,
    /// Under [`RowKey::Attempt`](crate::RowKey).
    Running {
        /// Id of the attempt.
        call_id: String,
    },
    /// Under [`RowKey::EndedJob`](crate::RowKey).
    Ended(JobOutcome),
    /// Under [`RowKey::JobWaiters`](crate::RowKey), and under [`RowKey::JobTimer`](crate::RowKey) for its timeout.
    Variable {
        /// The variable's name. It need not exist.
        name: String,
        /// A glob for the principals whose writes wake the job.
        by: String,
        /// When the wait times out, milliseconds since 1970.
        wake_ms: u64,
    },
    /// Under [`RowKey::JobTimer`](crate::RowKey): a workflow, which any of its waits can wake earlier.
    Suspended {
        /// Its earliest deadline, milliseconds since 1970.
        wake_ms: u64,
    },
    /// Under [`RowKey::BlockedJob`](crate::RowKey) and [`RowKey::JobTimer`](crate::RowKey): a workflow that can't go on safely.
    Blocked {
        /// When it tries again, milliseconds since 1970.
        wake_ms: u64,
    },
}

impl JobPlace {
    /// Where a job goes when an attempt ends at `time_ms` with this event, unless it begins a new run.
    pub fn after(end: &JobPostponed, time_ms: u64) -> Self {
        match end.due_ms {
            wake_ms if wake_ms <= time_ms => Self::Ready,
            wake_ms if end.why == Postponement::Suspended.name() => Self::Suspended { wake_ms },
            wake_ms if end.why == Postponement::Blocked.name() => Self::Blocked { wake_ms },
            wake_ms if end.variable.is_empty() => Self::Timer { wake_ms },
            wake_ms => Self::Variable {
                name: end.variable.clone(),
                by: end.by.clone(),
                wake_ms,
            },
        }
    }

    /// When the job's timer fires, if it has one.
    pub fn wake_ms(&self) -> Option<u64> {
        match self {
            Self::Timer { wake_ms }
            | Self::Suspended { wake_ms }
            | Self::Blocked { wake_ms }
            | Self::Variable { wake_ms, .. } => Some(*wake_ms),
            _ => None,
        }
    }

    /// Whether the job has a timer that has fired by `time_ms`.
    pub(crate) fn is_due(&self, time_ms: u64) -> bool {
        self.wake_ms().is_some_and(|wake_ms| wake_ms <= time_ms)
    }
}

/// An enum whose variants have names in events or responses.
macro_rules! named {
    ($(#[$meta:meta])* $type:ident { $($(#[$doc:meta])* $variant:ident = $name:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $type {
            $($(#[$doc])* $variant,)*
        }

        impl $type {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Its name in events and responses.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// The variant with this name.
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|variant| variant.name() == name)
            }
        }
    };
}

named! {
    /// The state of a job, as users see it.
    JobState {
        /// It waits for a time, a variable, other jobs or its turn.
        Waiting = "waiting",
        /// It waits for a node.
        Ready = "ready",
        /// An attempt runs.
        Running = "running",
        /// It has a result.
        Succeeded = "succeeded",
        /// It has an error.
        Failed = "failed",
        /// It was cancelled or replaced.
        Cancelled = "cancelled",
    }
}

impl JobState {
    /// Whether the job has not ended.
    pub fn is_open(self) -> bool {
        matches!(self, Self::Waiting | Self::Ready | Self::Running)
    }
}

named! {
    /// The state in which a job ends.
    #[derive(Serialize, Deserialize)]
    JobOutcome {
        /// It has a result.
        Succeeded = "succeeded",
        /// It has an error.
        Failed = "failed",
        /// It was cancelled or replaced.
        Cancelled = "cancelled",
    }
}

impl From<JobOutcome> for JobState {
    fn from(outcome: JobOutcome) -> Self {
        match outcome {
            JobOutcome::Succeeded => Self::Succeeded,
            JobOutcome::Failed => Self::Failed,
            JobOutcome::Cancelled => Self::Cancelled,
        }
    }
}

named! {
    /// Why a job stays open after an attempt.
    Postponement {
        /// The attempt has failed, which uses one retry.
        Retry = "retry",
        /// Its worker or its node is gone, which counts as a loss.
        Lost = "lost",
        /// It was not to blame for its loss: its node has stopped in order, for example.
        Interrupted = "interrupted",
        /// The tool has not begun.
        Returned = "returned",
        /// A run of a cron job is over, with any outcome.
        Cron = "cron",
        /// The tool has run, and runs again without using a retry.
        Later = "later",
        /// A workflow has nothing to do until one of its waits ends.
        Suspended = "suspended",
        /// A workflow can't go on safely, for example because its code no longer matches its journal.
        Blocked = "blocked",
    }
}

named! {
    /// What an entry of a workflow's journal records.
    EntryPhase {
        /// A step or a wait begins.
        Start = "start",
        /// An operation has its outcome.
        End = "end",
        /// An operation is tried again. This replaces its previous retry, and doesn't lengthen the journal.
        Retry = "retry",
        /// The workflow is told to stop.
        Stop = "stop",
        /// The job was retried, so the step failure in the previous entry no longer counts.
        Reopen = "reopen",
        /// The journal is dropped, and a new one begins with this entry.
        Restart = "restart",
        /// The job was retried, so the entries from `start` on no longer count, and no step has a backoff any more.
        Cut = "cut",
    }
}

/// How a job or an attempt has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEnding {
    /// The attempt; empty if none was running.
    pub call_id: String,
    /// One of [`crate::CALL_OUTCOMES`]. `lost` means that the tool may have done its work.
    pub call_outcome: String,
    /// Position of the `CallEnded` with the result or the error; 0 if there is none.
    pub call_position: u64,
    /// The reason, for people.
    pub reason: String,
    /// When, milliseconds since 1970.
    pub time_ms: u64,
}

/// The neighbours of a job in the line of its session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineLinks {
    /// Name of the job ahead; empty for the first one, whose turn it is.
    pub ahead: String,
    /// Name of the job behind; empty for the last one.
    pub behind: String,
}

/// A job that waits for the end of another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dependent {
    /// Its name.
    pub name: String,
    /// Its [`JobRow::submitted`].
    pub submitted: u64,
}

/// The jobs of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionJobsRow {
    /// Number of open jobs.
    pub open: u64,
    /// Epochs of ended jobs.
    pub ended: Kept,
    /// Name of the serial job whose turn it is; empty if the line is empty.
    pub first: String,
    /// Name of the last job in the line; empty if the line is empty.
    pub last: String,
}

/// The ready jobs with the same tool, pool and principal.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JobQueue {
    /// The tool.
    pub tool: String,
    /// The pool that the submits have named; empty if none.
    pub pool: String,
    /// Name of the principal; may be empty.
    pub principal: String,
}

/// Key of a ready job.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReadyKey {
    /// Its queue.
    pub queue: JobQueue,
    /// [`JobRow::order`]. Jobs that one event has made ready have the same. A job that returns has an old one.
    pub order: u64,
    /// Its session.
    pub session_id: String,
    /// Its name.
    pub name: String,
}

/// Key of an open job that is serial only because its tool was not known at its submit.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SerialGuess {
    /// Its tool.
    pub tool: String,
    /// The pool that its submit has named; empty if none.
    pub pool: String,
    /// Its session.
    pub session_id: String,
    /// Its name.
    pub name: String,
}

/// A running attempt. While this row exists, the attempt can write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptRow {
    /// The session of its job.
    pub session_id: String,
    /// The name of its job.
    pub name: String,
    /// The node that runs it.
    pub node: u64,
    /// The pool that runs it.
    pub pool: String,
    /// Its rules.
    pub rules: JobRules,
    /// The time of the next run of a cron job, milliseconds since 1970; 0 if there is none.
    pub next_ms: u64,
    /// Position of its `JobStarted`.
    pub position: u64,
}

/// The numbers of open jobs of a tool, in the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToolJobsRow {
    /// In [`JobState::Waiting`].
    pub waiting: u64,
    /// In [`JobState::Ready`].
    pub ready: u64,
    /// In [`JobState::Running`].
    pub running: u64,
}

/// Where no jobs start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausesRow {
    /// Whether all nodes are paused.
    pub all: bool,
    /// Why all nodes are paused; may be empty.
    pub reason: String,
    /// The nodes that were paused one by one; at most [`crate::NODES_MAX`].
    pub nodes: BTreeSet<u64>,
}

impl PausesRow {
    /// Whether a node starts no jobs.
    pub fn covers(&self, node: u64) -> bool {
        self.all || self.nodes.contains(&node)
    }
}
