//! Runs the call of an atomic tool until its changes are committed.
//!
//! The worker keeps what the tool has read and changed. Nothing is written before the commit, so the tool can run again after
//! a conflict, or after its worker was lost.
//!
//! The tool gets variables with its call (`habits`, `moment`, `sent_values`). Calls of a busy session wait for each other
//! (`line`, `pace`, `turns`), and can go to a worker together (`chain`). `commit` writes the changes.

mod commit;
mod job_turn;
mod leases;
mod pace;
mod pipeline;
mod queue;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message as _;
use snakepit_machine::wording::without_hint;
use snakepit_machine::{Commit, Rejection, RejectionKind, VariableChange};
use snakepit_pool::{Pools, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_proto::session::CommitRequest;
use tokio::time::Instant;

use self::commit::CommitOutcome;
pub(crate) use self::commit::{Committer, lasting_refusal, refused};
pub(crate) use self::job_turn::JobTurn;
use self::leases::Turns;
use self::pace::Report;
use self::pipeline::{Baton, Link};
use self::queue::{Lines, Place, SLOW};
pub(crate) use crate::dispatch::Prefetcher;
use crate::dispatch::{CallEnd, Dispatcher};
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::messages::requests;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::tools::Catalog;

/// How long the tool may run in all attempts together before the caller gets the conflict.
const RUNNING_TIME_MAX: Duration = Duration::from_secs(5);
/// A slow tool gets at least so many attempts. Each conflict lets another call succeed, so this many parallel calls do.
const RUNS_MIN: u32 = 16;
/// These attempts end after this time, because a call without a deadline has a new time limit in each of them.
const SLOW_RUNNING_TIME_MAX: Duration = Duration::from_secs(300);
/// The longest pause before the second attempt. It doubles each time, up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(128);
/// How often atomic tools ran in vain.
const CONFLICTS: &str = "snakepit_tool_conflicts_total";
/// After so many conflicts with writers outside of its line, a call pauses before it returns to the line.
const EAGER_CONFLICTS_MAX: u32 = 3;
/// After so many conflicts with writers outside of a line, a tool gets no more values. The writer may be the tool itself,
/// through a process that it starts before its first read.
pub(crate) const CONFLICTS_WITH_VALUES_MAX: u32 = 8;

/// The runs of one call.
struct Runs<'a> {
    executor: &'a Executor,
    call: &'a ToolCall,
    /// Whether the tool can get values with its call.
    takes_values: bool,
    first_run: Option<Box<ExecuteToolResponse>>,
    /// Rows at this log index are new enough for the next run; 0 if none is known.
    read_index: u64,
    count: u32,
    running_time: Duration,
}

/// How a run has ended.
#[expect(clippy::large_enum_variant, reason = "nearly all runs are done")]
enum Run {
    Done(ExecuteToolResponse),
    /// It was in vain. `is_slow` says whether the tool took too long for a line.
    Conflict {
        conflict: Rejection,
        is_slow: bool,
    },
    /// The worker could not continue the chain, so the tool has not run.
    Skipped,
}

/// Queues the conflicting calls of each session, and pipelines them.
pub(crate) struct SessionQueues {
    pub(crate) replica: Arc<Replica>,
    pub(crate) pools: Pools,
    pub(crate) peers: Peers,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) prefetcher: Arc<Prefetcher>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) lines: Lines,
    pub(crate) turns: Turns,
}

/// Runs a call to completion, including the commit of an atomic tool.
pub(crate) struct Executor {
    pub catalog: Arc<Catalog>,
    pub prefetcher: Arc<Prefetcher>,
    pub dispatcher: Arc<Dispatcher>,
    pub queues: Arc<SessionQueues>,
    pub committer: Arc<Committer>,
}

impl Executor {
    /// Runs the call of an atomic tool until its changes are committed. A tool that gets no values has had its `first_run`.
    async fn run_until_committed(
        &self,
        call: &ToolCall,
        first_run: Option<Box<ExecuteToolResponse>>,
        end: &mut CallEnd,
    ) -> Result<ExecuteToolResponse, Failure> {
        let mut runs = Runs {
            executor: self,
            call,
            takes_values: first_run.is_none(),
            first_run,
            read_index: call.read_index,
            count: 0,
            running_time: Duration::ZERO,
        };
        // The call that has made a nested one may be in the line, and waits for it.
        let may_wait = runs.takes_values && !call.is_nested;
        let since = Instant::now();
        let (mut waiting, mut own_conflicts) = (None, 0);
        if may_wait && self.queues.lines.is_open_for(call) {
            Box::pin(runs.know_read_index()).await;
            waiting = self
                .queues
                .join_line(call, since)
                .filter(|_| runs.read_index > 0);
        }
        loop {
            let mut place = match waiting.take() {
                Some(waiting) => Box::pin(waiting.place(call)).await,
                None => None,
            };
            let link = place.as_mut().and_then(|place| place.link.take());
            // Without a barrier before the round, the values of its chain could be too old.
            let link = link.filter(|_| runs.takes_values && runs.read_index > 0);
            let follows = link.as_ref().is_some_and(Link::follows);
            let mut report = place.as_ref().map(|_| Report::default());
            runs.begin(place.as_ref());
            let run = runs.run_once(link, end, report.as_mut()).await?;
            let leave = |has_failed| {
                if let Some((place, report)) = place.zip(report) {
                    place.leave(Report {
                        has_failed,
                        follows,
                        ..report
                    });
                }
            };
            let (conflict, is_slow) = match run {
                Run::Done(response) => {
                    leave(false);
                    return Ok(response);
                }
                Run::Skipped => {
                    waiting = self.queues.join_line(call, since);
                    leave(true);
                    continue;
                }
                Run::Conflict { conflict, is_slow } => (conflict, is_slow),
            };
            let Some(pause) = pause_after_conflict(call, runs.count, runs.running_time) else {
                return Err(gave_up(call, runs.count, &conflict).into());
            };
            if let Some(reads) = &call.reads {
                reads.clear();
            }
            own_conflicts += u32::from(!follows);
            runs.takes_values &= own_conflicts < CONFLICTS_WITH_VALUES_MAX;
            let may_wait = may_wait && !is_slow;
            if may_wait && (follows || own_conflicts <= EAGER_CONFLICTS_MAX) {
                // Before the round ends, so that the call keeps its position.
                waiting = self.queues.join_line(call, since);
            }
            leave(true);
            if waiting.is_none() {
                tokio::time::sleep(pause).await;
                waiting = may_wait
                    .then(|| self.queues.join_line(call, since))
                    .flatten();
            }
        }
    }

    /// Runs a call on a suitable worker. Only the calls of atomic tools need more than that.
    pub(crate) async fn run(
        &self,
        call: &ToolCall,
        end: &mut CallEnd,
    ) -> Result<ExecuteToolResponse, Failure> {
        let mut first_run = None;
        if !self.catalog.takes_values(call) {
            let run = |node, mut call: ToolCall| {
                // With a read index, the call would get values.
                call.read_index = 0;
                self.dispatcher.run_at(node, call)
            };
            let (mut response, attempts) =
                self.dispatcher.run_with_retries(call, None, run).await?;
            response.attempts = attempts;
            if response.commit.is_empty() && !response.outdated {
                return Ok(response);
            }
            first_run = Some(Box::new(response));
        }
        self.run_until_committed(call, first_run, end).await
    }
}

impl Runs<'_> {
    /// Passes a barrier, unless the index is known. The one of the caller may have had a weaker consistency.
    async fn know_read_index(&mut self) {
        if self.read_index == 0 {
            self.read_index = self.executor.prefetcher.new_read_index(self.call).await;
        }
    }

    /// Another run must see the change with which the last one had a conflict. The index of a round covers it.
    fn begin(&mut self, place: Option<&Place>) {
        match place {
            Some(place) if place.index > 0 && self.read_index > 0 => {
                self.read_index = self.read_index.max(place.index);
            }
            _ if self.count > 0 => self.read_index = 0,
            _ => {}
        }
    }

    /// Runs the tool, and commits its changes.
    async fn run_once(
        &mut self,
        link: Option<Link>,
        end: &mut CallEnd,
        mut report: Option<&mut Report>,
    ) -> Result<Run, Failure> {
        let (executor, call) = (self.executor, self.call);
        let Some((mut response, baton)) = self.run_tool(link).await? else {
            return Ok(Run::Skipped);
        };
        let running_time = Duration::from_micros(response.execution_time_us);
        self.running_time += running_time;
        let is_slow = running_time > SLOW;
        if is_slow && report.is_some() {
            executor.queues.lines.release_tool(call);
        }
        let changes = std::mem::take(&mut response.commit);
        if std::mem::take(&mut response.outdated) {
            let reason = "a variable has changed since the tool read it";
            let conflict = Rejection::new(RejectionKind::Conflict, reason);
            return Ok(Run::Conflict { conflict, is_slow });
        }
        if let Some(baton) = &baton {
            Box::pin(baton.wait()).await;
        }
        if changes.is_empty() {
            return Ok(Run::Done(response));
        }
        let mut request = CommitRequest::decode(changes.as_ref())?;
        let submits = std::mem::take(&mut request.submits);
        let mut body = match baton {
            Some(_) => requests::chained_commit(request)?,
            None => requests::commit(request)?,
        };
        // A worker can change only the session of its call.
        call.session_id().clone_into(&mut body.session_id);
        body.attempt = self.count;
        if let Some(report) = &mut report {
            add_names(report, &body);
        }
        let queued = baton.as_ref().map(|baton| baton.passed.clone());
        let commit =
            Box::pin(
                executor
                    .committer
                    .commit(call, (body, submits), &response, end, queued),
            );
        Ok(match commit.await? {
            CommitOutcome::Committed(index) => {
                if let Some(report) = report {
                    report.index = index;
                }
                Run::Done(response)
            }
            CommitOutcome::Earlier(response) => Run::Done(*response),
            CommitOutcome::Refused(rejection) => Run::Done(refused(response, &rejection)),
            CommitOutcome::Conflict(conflict) => Run::Conflict { conflict, is_slow },
        })
    }

    /// Runs the tool, also again if it is lost. Only the first attempt is a link, and has a baton. `None` if it is skipped.
    async fn run_tool(
        &mut self,
        link: Option<Link>,
    ) -> Result<Option<(ExecuteToolResponse, Option<Baton>)>, Failure> {
        if let Some(response) = self.first_run.take() {
            self.count += 1;
            return Ok(Some((*response, None)));
        }
        if self.takes_values && self.read_index == 0 {
            Box::pin(self.know_read_index()).await;
        }
        let (queues, dispatcher) = (&self.executor.queues, &self.executor.dispatcher);
        let read_index = if self.takes_values {
            self.read_index
        } else {
            0
        };
        let first = link.as_ref().map(Link::target);
        let link = Mutex::new(link);
        let run = |node, mut call: ToolCall| {
            let link = link.locked().take();
            call.read_index = read_index;
            async move {
                Ok(match link {
                    Some(link) => Box::pin(queues.run_link(call, link))
                        .await?
                        .map(|(response, baton)| (response, Some(baton))),
                    None => Some((dispatcher.run_at(node, call).await?, None)),
                })
            }
        };
        let (ran, attempts) = dispatcher.run_with_retries(self.call, first, run).await?;
        Ok(ran.map(|(mut response, baton)| {
            self.count += 1;
            response.attempts = attempts + self.count - 1;
            (response, baton)
        }))
    }
}

/// Tells the line which variables a commit reads and changes.
fn add_names(report: &mut Report, body: &Commit) {
    let is_condition = |change: &&VariableChange| change.action.is_condition();
    let (conditions, changes): (Vec<_>, Vec<_>) = body.changes.iter().partition(is_condition);
    let seen = body.seen.iter().map(|seen| &seen.name);
    let read = seen.chain(conditions.iter().map(|condition| &condition.name));
    (report.read, report.has_read_all) = (read.cloned().collect(), body.whole);
    report.written = changes.iter().map(|change| change.name.clone()).collect();
}

/// Counts a run that was in vain. Returns the pause before the next one, or `None` if the call has had enough.
pub(crate) fn pause_after_conflict(
    call: &ToolCall,
    runs: u32,
    running_time: Duration,
) -> Option<Duration> {
    metrics::counter!(CONFLICTS, "tool" => call.tool().to_owned()).increment(1);
    let pause = pause(runs);
    has_another_run(call, runs, running_time, pause).then_some(pause)
}

/// Whether a call runs again after a conflict and a pause.
fn has_another_run(call: &ToolCall, runs: u32, running_time: Duration, pause: Duration) -> bool {
    if running_time < RUNNING_TIME_MAX {
        return call.has_time_for(pause);
    }
    runs < RUNS_MIN
        && running_time < SLOW_RUNNING_TIME_MAX
        && call.has_time_for(pause + running_time / runs)
}

/// The conflict that the caller gets in the end.
fn gave_up(call: &ToolCall, runs: u32, conflict: &Rejection) -> Rejection {
    let message = format!(
        "{}; tool {} ran {runs} times, and each time another caller was faster; hint: use add, append or peek, or call transact in a tool with session: Session",
        without_hint(&conflict.message),
        call.tool()
    );
    Rejection::new(RejectionKind::Conflict, message)
}

/// A random pause after a number of runs.
fn pause(runs: u32) -> Duration {
    let longest = PAUSE.saturating_mul(1 << (runs - 1).min(10)).min(PAUSE_MAX);
    longest.mul_f64(rand::random())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_random_and_limited() {
        for (runs, longest_ms) in [(1, 4), (2, 8), (6, 128), (u32::MAX, 128)] {
            assert!(pause(runs) <= Duration::from_millis(longest_ms));
        }
    }

    #[test]
    fn slow_tools_get_several_attempts_within_their_deadline() {
        let runs_again = |runs, running_s, left_s: Option<u64>| {
            let call = ToolCall {
                deadline: left_s.map(|left| std::time::Instant::now() + Duration::from_secs(left)),
                ..ToolCall::default()
            };
            has_another_run(&call, runs, Duration::from_secs(running_s), PAUSE)
        };
        assert!(runs_again(1_000, 4, None) && !runs_again(1_000, 5, None));
        assert!(runs_again(15, 30, None) && !runs_again(16, 32, None));
        assert!(runs_again(2, 200, Some(1_000)) && !runs_again(2, 200, Some(99)));
        assert!(!runs_again(2, 300, None));
    }
}
