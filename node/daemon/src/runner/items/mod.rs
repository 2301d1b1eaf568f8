//! Buffers the items that job attempts on this node yield, such as the tokens of a chat turn.
//!
//! The pool pushes items in, and `calls::streams::job` reads them, on this node or through a peer request. Items live
//! only in memory, and the buffers are bounded. A worker never waits for a reader: the oldest items are evicted
//! instead, and the reader sees a gap.

mod draft;
mod run;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{Stream, stream};
use snakepit_config::Settings;
use snakepit_machine::RowsExt as _;
use snakepit_pool::{ItemSink, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_proto::peer::{ReadItemsRequest, ReadItemsResponse};
use snakepit_proto::worker::Progress;
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::draft::DraftItem;
use self::run::Run;
use crate::failure::Failure;
use crate::locks::Locked as _;
use crate::replica::Replica;
use crate::replica::sealing::is_sealed;

/// Metadata keys in a generator's result: the number of items, and the run that yielded them.
pub(super) const ITEM_COUNT_KEY: &str = "items";
pub(super) const RUN_KEY: &str = "run";
/// Marks a result that only repeats the last item.
pub(super) const LAST_ITEM_KEY: &str = "last_item";

/// How long, and for how many runs, items are kept after their run has finished.
const RETENTION: Duration = Duration::from_secs(300);
const FINISHED_MAX: usize = 20_000;

/// The run that produced a result, and how many items it yielded. `None` if the worker didn't count them.
pub(crate) fn yielded_items(response: &ExecuteToolResponse) -> Option<(u32, u64)> {
    let (run, count) = (
        response.metadata.get(RUN_KEY)?,
        response.metadata.get(ITEM_COUNT_KEY)?,
    );
    Some((run.parse().ok()?, count.parse().ok()?))
}

#[derive(Debug)]
pub(crate) struct ItemBuffers(Mutex<Buffers>);

/// The buffered runs and their readers. Every string in these collections is an attempt id.
#[derive(Debug, Default)]
struct Buffers {
    /// Readers see a gap in place of a larger item.
    item_bytes_max: usize,
    run_bytes_max: usize,
    total_bytes_max: usize,
    /// The latest run of each attempt.
    runs: HashMap<Arc<str>, Run>,
    /// The runs that have items, ordered by size.
    sizes: BTreeSet<(usize, Arc<str>)>,
    bytes: usize,
    /// The finished runs, oldest first.
    finished: VecDeque<(Instant, Arc<str>, u32)>,
    /// Separate from `runs`, because a reader can arrive before its attempt starts.
    readers: HashMap<String, watch::Sender<()>>,
}

#[derive(Clone, Debug)]
struct RunSink {
    buffers: Arc<ItemBuffers>,
    id: Arc<str>,
    run: u32,
    is_workflow: bool,
}

/// Dropping this finishes the run.
pub(super) struct RunGuard {
    sink: RunSink,
    yields: bool,
}

struct ItemReader {
    buffers: Arc<ItemBuffers>,
    request: ReadItemsRequest,
    changes: watch::Receiver<()>,
}

impl Buffers {
    /// Updates a run and the size accounting, unless a later run has replaced it.
    fn update(&mut self, id: &Arc<str>, number: u32, update: impl FnOnce(&mut Run)) {
        let Some(run) = self.runs.get_mut(id).filter(|run| run.number == number) else {
            return;
        };
        let previous_bytes = run.bytes;
        update(run);
        if run.bytes != previous_bytes {
            self.bytes = self.bytes - previous_bytes + run.bytes;
            self.sizes.remove(&(previous_bytes, id.clone()));
            self.sizes.insert((run.bytes, id.clone()));
        }
    }

    fn remove(&mut self, id: &Arc<str>) {
        if let Some(run) = self.runs.remove(id) {
            self.bytes -= run.bytes;
            self.sizes.remove(&(run.bytes, id.clone()));
        }
    }

    fn remove_oldest(&mut self) {
        if let Some((_, id, number)) = self.finished.pop_front()
            && self.runs.get(&id).is_some_and(|run| run.number == number)
        {
            self.remove(&id);
        }
    }

    fn expire(&mut self, now: Instant) {
        while (self.finished.front()).is_some_and(|(end, ..)| *end + RETENTION <= now) {
            self.remove_oldest();
        }
    }

    /// Enforces the size limits. Finished runs are evicted first, because running ones are likely to have live readers.
    fn evict(&mut self) {
        while let Some((largest_bytes, id)) = self.sizes.last()
            && (*largest_bytes > self.run_bytes_max || self.bytes > self.total_bytes_max)
        {
            if *largest_bytes > self.run_bytes_max || self.finished.is_empty() {
                let (id, number) = (id.clone(), self.runs[id].number);
                self.update(&id, number, Run::evict_oldest_page);
            } else {
                self.remove_oldest();
            }
        }
    }

    fn wake(&self, id: &str) {
        if let Some(readers) = self.readers.get(id) {
            readers.send_replace(());
        }
    }
}

impl ItemBuffers {
    pub(crate) fn new(settings: &Settings) -> Arc<Self> {
        let total_bytes_max = settings.jobs.stream_total_bytes_max;
        let run_bytes_max = settings.jobs.stream_bytes_max.min(total_bytes_max);
        Arc::new(Self(Mutex::new(Buffers {
            // The chunks of a direct stream may also fill half a message.
            item_bytes_max: run_bytes_max.min(settings.limits.message_bytes_max / 2),
            run_bytes_max,
            total_bytes_max,
            ..Buffers::default()
        })))
    }

    /// Starts buffering a run's items, replacing those of the attempt's previous run. `yields` means that the tool is a
    /// generator.
    pub(super) fn begin(
        self: &Arc<Self>,
        call: &ToolCall,
        run: u32,
        yields: bool,
        is_workflow: bool,
    ) -> RunGuard {
        let (buffers, id) = (self.clone(), Arc::from(call.call_id.as_str()));
        let sink = RunSink {
            buffers,
            id,
            run,
            is_workflow,
        };
        if let Some(job) = &call.job {
            job.send_items_to(Box::new(sink.clone()));
        }
        let mut new_run = Run::new(run);
        new_run.is_workflow = is_workflow;
        new_run.sealed_session = is_sealed(call.session_id()).then(|| call.session_id().to_owned());
        let mut buffers = self.0.locked();
        buffers.remove(&sink.id);
        buffers.runs.insert(sink.id.clone(), new_run);
        buffers.wake(&sink.id);
        RunGuard { sink, yields }
    }

    /// Streams an attempt's items in batches. The first batch arrives immediately, even if it is empty. The stream
    /// never ends.
    pub(crate) fn read(
        self: &Arc<Self>,
        request: ReadItemsRequest,
    ) -> impl Stream<Item = ReadItemsResponse> + Send + use<> {
        let mut buffers = self.0.locked();
        let readers = buffers.readers.entry(request.call_id.clone()).or_default();
        let reader = ItemReader {
            buffers: self.clone(),
            request,
            changes: readers.subscribe(),
        };
        stream::unfold((reader, true), |(mut reader, is_first)| async move {
            loop {
                let (batch, has_advanced) = reader.next_batch();
                if is_first || has_advanced {
                    return Some((batch, (reader, false)));
                }
                reader.changes.changed().await.ok()?;
            }
        })
    }

    /// Periodically drops the items of runs that finished long ago, and those whose subject was erased.
    pub(super) async fn run_expiry(self: Arc<Self>, replica: Arc<Replica>) {
        loop {
            tokio::time::sleep(RETENTION / 30).await;
            self.0.locked().expire(Instant::now());
            let buffers = self.clone();
            let sweep = replica.read_blocking(move |state| {
                let rows = state.rows();
                buffers.drop_sealed_unless(|session_id| {
                    let Some(session) = rows.session(session_id)? else {
                        return Ok(false);
                    };
                    let subject = rows.subject(&session.subject)?;
                    Ok(subject.is_some_and(|subject| subject.erased_ms == 0))
                })
            });
            if let Err(failure) = sweep.await {
                tracing::debug!(?failure, "cannot look for the items of erased subjects");
            }
        }
    }

    /// Drops the runs in sealed sessions that no longer have a key, and ignores their later items.
    fn drop_sealed_unless(
        &self,
        has_key: impl Fn(&str) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let sealed: Vec<_> = (self.0.locked().runs.iter())
            .filter_map(|(id, run)| Some((id.clone(), run.sealed_session.clone()?)))
            .collect();
        for (id, session_id) in sealed {
            if !has_key(&session_id)? {
                self.0.locked().remove(&id);
            }
        }
        Ok(())
    }
}

impl ItemSink for RunSink {
    fn push(&self, item: &Progress) {
        let mut buffers = self.buffers.0.locked();
        let item_bytes_max = buffers.item_bytes_max;
        let is_read_draft = self.is_workflow && buffers.readers.contains_key(&*self.id);
        buffers.update(&self.id, self.run, |run| {
            // A cancelled function may keep yielding for a while.
            if !run.is_finished {
                run.push(item, item_bytes_max);
                run.has_streamed = run.has_streamed || (is_read_draft && draft::has_text(item));
            }
        });
        buffers.evict();
        buffers.wake(&self.id);
    }

    fn progress_of(&self, item: Progress) -> Option<Progress> {
        match self.is_workflow {
            true => draft::progress_of(item),
            false => Some(item),
        }
    }
}

impl RunGuard {
    /// Whether a workflow's run has sent text to a reader. `None` if it has a reader but no text, which says nothing: the
    /// attempts of a chat can also just wait for an approval.
    pub(super) fn has_streamed(&self) -> Option<bool> {
        let (buffers, id) = (self.sink.buffers.0.locked(), &*self.sink.id);
        let has_streamed = buffers.runs.get(id).is_some_and(|run| run.has_streamed);
        (has_streamed || !buffers.readers.contains_key(id)).then_some(has_streamed)
    }
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        let RunSink {
            buffers, id, run, ..
        } = &self.sink;
        let (mut buffers, mut keep) = (buffers.0.locked(), self.yields);
        buffers.update(id, *run, |run| {
            run.is_finished = true;
            keep |= run.next > 0;
        });
        if !keep {
            return buffers.remove(id);
        }
        if buffers.finished.len() >= FINISHED_MAX {
            buffers.remove_oldest();
        }
        let finished = (Instant::now(), id.clone(), *run);
        buffers.finished.push_back(finished);
    }
}

impl ItemReader {
    /// Returns the next batch, and whether it advanced the reader's position.
    fn next_batch(&mut self) -> (ReadItemsResponse, bool) {
        let (buffers, request) = (self.buffers.0.locked(), &mut self.request);
        self.changes.mark_unchanged();
        let batch = match buffers.runs.get(request.call_id.as_str()) {
            Some(run) => run.read(request),
            None => ReadItemsResponse {
                run: request.run,
                first: request.from,
                ..ReadItemsResponse::default()
            },
        };
        let position = (batch.run, batch.first + batch.items.len() as u64);
        let has_advanced = position != (request.run, request.from);
        (request.run, request.from) = position;
        (batch, has_advanced)
    }
}

impl Drop for ItemReader {
    fn drop(&mut self) {
        let readers = &mut self.buffers.0.locked().readers;
        // Unsubscribe while holding the lock, so that the last of several readers knows it is the last.
        self.changes = watch::channel(()).1;
        let id = &self.request.call_id;
        if readers.get(id).is_some_and(watch::Sender::is_closed) {
            readers.remove(id);
        }
    }
}
