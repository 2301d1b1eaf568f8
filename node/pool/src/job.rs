//! What a call has in addition if it is an attempt of a job.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use snakepit_proto::bridge::Durable;
use snakepit_proto::session::LoadJournalResponse;
use snakepit_proto::worker;
use tokio::sync::SetOnce;
use tokio_util::task::TaskTracker;

use crate::kind::PoolKind;

/// Maximum size of the progress of an attempt.
const PROGRESS_BYTES_MAX: usize = 64 << 10;
/// How long to wait for the report of a timeout. A worker that is stuck in native code sends none, and a custom one need not.
const REPORT_TIMEOUT: Duration = Duration::from_millis(400);

/// What the pool must know to schedule a job.
#[derive(Clone, Copy, Debug, Default)]
pub struct JobTerms {
    /// The timeout of one attempt.
    pub timeout: Duration,
    /// Whether it may run again after a crash.
    pub is_repeatable: bool,
    /// Whether it is serial or has a `running_max`, so that other jobs wait for the end of its function. Jobs with a rate limit
    /// count too, because they must start right after their claim.
    pub is_exclusive: bool,
    /// Whether an earlier attempt was lost, and the job will run again if this one is.
    pub was_lost: bool,
    /// Whether an earlier attempt has failed.
    pub has_failed: bool,
    /// For a job that is suspected of crashing its worker: how many equally suspect jobs a worker may run, including this one.
    /// 0: it runs alone.
    pub group_max: Option<usize>,
    /// The [version](crate::ToolVersion::id) from which these terms come. No other may run the job. 0: any.
    pub version: u64,
}

/// What one version of a pool on this node can do for jobs now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobRoom {
    /// The name of the pool.
    pub pool: String,
    /// The [version's id](crate::ToolVersion::id).
    pub version: u64,
    /// Number of slots that jobs may use, including those that they use now. Those that long calls hold do not count.
    pub slots: usize,
    /// Who runs its workers.
    pub kind: PoolKind,
    /// The tools whose jobs could start soon, sorted.
    pub tools: Vec<JobTool>,
}

/// A tool whose jobs a version could start soon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobTool {
    /// The tool's name.
    pub name: String,
    /// Its limits in that version.
    pub durable: Durable,
    /// Whether it returns a stream.
    pub streams: bool,
    /// Whether other pools and versions should get its jobs first.
    pub is_last_resort: bool,
}

impl JobTerms {
    /// Whether the job may be claimed before it has a slot. It is then lost without having run if its node dies, and it keeps
    /// other jobs of an exclusive tool from running.
    pub(crate) fn allow_prefetch(&self) -> bool {
        self.is_repeatable && !self.is_exclusive && self.timeout >= JobAttempt::TINY_TIMEOUT
    }
}

/// What the rest of the cluster wants from the pools of this node.
pub struct Demand<'a> {
    /// Whether a tool has ready jobs. Called with the lock of a pool, so it must not block.
    pub has_ready_jobs: &'a dyn Fn(&str) -> bool,
    /// The pools in which calls are queued on other nodes.
    pub pools_with_queues: Vec<String>,
    /// Whether this node claims no jobs, for example because they are paused.
    pub is_paused: bool,
}

/// Receives the items that one run of a job yields.
pub trait ItemSink: std::fmt::Debug + Send + Sync {
    /// Called with the lock of the pool, so it must not block.
    fn push(&self, item: &worker::Progress);

    /// What the job shows as its progress after this item. `None` keeps the earlier progress.
    fn progress_of(&self, item: worker::Progress) -> Option<worker::Progress> {
        Some(item)
    }
}

/// One start of a job. Its timeout begins each time it gets a worker.
#[derive(Debug)]
pub struct JobAttempt {
    /// The key of its reservation.
    pub(crate) key: u64,
    pub(crate) description: worker::JobAttempt,
    pub(crate) terms: JobTerms,
    deadline: Mutex<Option<Instant>>,
    /// If its worker has died: whether the loss is excused, and its next [`JobTerms::group_max`].
    crash: OnceLock<(bool, Option<usize>)>,
    progress: Mutex<Option<Box<worker::Progress>>>,
    items: OnceLock<Box<dyn ItemSink>>,
    timeout_report: SetOnce<Box<worker::Result>>,
    last_output: OnceLock<[String; 2]>,
    /// The first page of a workflow's journal, and when it was read.
    journal: OnceLock<(LoadJournalResponse, Instant)>,
    /// Its appends that are not decided yet.
    pub(crate) appends: TaskTracker,
}

impl JobAttempt {
    /// A shorter timeout may pass before the tool begins, even in an idle worker.
    pub const TINY_TIMEOUT: Duration = Duration::from_secs(1);

    /// An attempt that has no worker yet. The tool gets `description`.
    pub(crate) fn new(key: u64, description: worker::JobAttempt, terms: JobTerms) -> Self {
        Self {
            key,
            description,
            terms,
            deadline: Mutex::default(),
            crash: OnceLock::new(),
            progress: Mutex::default(),
            items: OnceLock::new(),
            timeout_report: SetOnce::new(),
            last_output: OnceLock::new(),
            journal: OnceLock::new(),
            appends: TaskTracker::new(),
        }
    }

    /// The job's id, `NAME@SESSION`.
    pub fn id(&self) -> &str {
        &self.description.id
    }

    /// Send a workflow's journal with its call. The page must be small, because it isn't counted in the call's size.
    pub fn send_journal(&self, page: LoadJournalResponse) {
        let _ = self.journal.set((page, Instant::now()));
    }

    /// The page for `JobAttempt.journal`. The worker sets its clock by it, so its time includes the wait for a slot.
    pub(crate) fn encoded_journal(&self, now: Instant) -> Bytes {
        let Some((page, read_at)) = self.journal.get() else {
            return Bytes::new();
        };
        let mut page = page.clone();
        page.now_ms += now.saturating_duration_since(*read_at).as_millis() as u64;
        page.encode_to_vec().into()
    }

    /// The stack and the output of its tool at the deadline, if the worker reports them soon.
    pub async fn timeout_report(&self) -> Option<worker::Result> {
        let report = tokio::time::timeout(REPORT_TIMEOUT, self.timeout_report.wait()).await;
        Some(report.ok()?.as_ref().clone())
    }

    /// Keep the first report, which is an encoded result.
    pub(crate) fn set_timeout_report(&self, encoded: &[u8]) {
        if let Ok(report) = worker::Result::decode(encoded) {
            let _ = self.timeout_report.set(Box::new(report));
        }
    }

    /// What its tool has last printed to standard output and standard error, if it has printed and its worker has died.
    pub fn last_output(&self) -> Option<&[String; 2]> {
        self.last_output.get()
    }

    /// Keep the lines of the attempt's call in the log of its dead worker. `worker/_runtime/_output.py` writes their prefixes.
    pub(crate) fn keep_output(&self, call_id: &str, log: &str) {
        let prefix_end = format!(" [{call_id}]: ");
        let output = ["INFO tool.", "WARNING tool."].map(|level| {
            let lines = log.split_inclusive('\n').filter_map(|line| {
                let (prefix, text) = line.split_once(&prefix_end)?;
                prefix.contains(level).then_some(text)
            });
            lines.collect::<String>()
        });
        if output.iter().any(|text| !text.is_empty()) {
            let _ = self.last_output.set(output);
        }
    }

    /// When its time ends. None until it gets a worker.
    pub fn deadline(&self) -> Option<Instant> {
        *self.deadline.lock()
    }

    /// The attempt gets a worker. Returns its deadline.
    pub(crate) fn begin(&self, now: Instant) -> Instant {
        let deadline = now + self.terms.timeout;
        *self.deadline.lock() = Some(deadline);
        deadline
    }

    pub(crate) fn record_crash(&self, is_excused: bool, group_max: Option<usize>) {
        let _ = self.crash.set((is_excused, group_max));
    }

    /// The [`JobTerms::group_max`] for the job's next attempt, if this one was lost.
    pub fn next_group_max(&self) -> Option<usize> {
        self.crash.get().map_or(self.terms.group_max, |it| it.1)
    }

    /// Whether its worker has died, but other work there may be the cause. Such a loss must not count towards the job's
    /// limit. The pool separates the suspects until the guilty one runs alone.
    pub fn is_loss_excused(&self) -> bool {
        self.crash.get().is_some_and(|it| it.0)
    }

    /// The last item that its tool has yielded.
    pub fn progress(&self) -> Option<worker::Progress> {
        self.progress.lock().as_deref().cloned()
    }

    /// Pass all items to `sink`. Only the first sink counts.
    pub fn send_items_to(&self, sink: Box<dyn ItemSink>) {
        let _ = self.items.set(sink);
    }

    pub(crate) fn set_progress(&self, mut progress: worker::Progress) {
        if let Some(sink) = self.items.get() {
            sink.push(&progress);
            let Some(shown) = sink.progress_of(progress) else {
                return;
            };
            progress = shown;
        }
        progress.earlier_values = Vec::new();
        if progress.encoded_len() <= PROGRESS_BYTES_MAX {
            // Otherwise, these bytes would keep the whole message of the worker in memory.
            progress.binary_value = progress.binary_value.to_vec().into();
            *self.progress.lock() = Some(Box::new(progress));
        }
    }
}
