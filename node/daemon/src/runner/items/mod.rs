//! Buffers the items that the attempts on this node yield. Workers never wait for readers: old items make room for new ones.

mod run;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{Stream, stream};
use snakepit_pool::{ItemSink, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_proto::peer::{ReadItemsRequest, ReadItemsResponse};
use snakepit_proto::worker::Progress;
use tokio::sync::watch;
use tokio::time::Instant;

use self::run::Run;
use crate::locks::Locked as _;

/// Keys in the metadata of a generator's result: the number of its items, and the run that has yielded them.
pub(super) const COUNT: &str = "items";
pub(super) const RUN: &str = "run";

const RUN_BYTES_MAX: usize = 4 << 20;
const NODE_BYTES_MAX: usize = 32 << 20;
/// How long items stay after their run, and for how many runs.
const KEEP: Duration = Duration::from_secs(300);
const FINISHED_MAX: usize = 20_000;

/// The run of a result, and how many items it has yielded. `None` if the worker has not counted them.
pub(crate) fn yielded(response: &ExecuteToolResponse) -> Option<(u32, u64)> {
    let (run, count) = (response.metadata.get(RUN)?, response.metadata.get(COUNT)?);
    Some((run.parse().ok()?, count.parse().ok()?))
}

#[derive(Debug, Default)]
pub(crate) struct ItemBuffers(Mutex<Buffers>);

/// All tables have the ids of attempts.
#[derive(Debug, Default)]
struct Buffers {
    /// The latest run of each attempt.
    runs: HashMap<Arc<str>, Run>,
    /// The runs with items, by their size.
    sizes: BTreeSet<(usize, Arc<str>)>,
    bytes: usize,
    /// Oldest first.
    finished: VecDeque<(Instant, Arc<str>, u32)>,
    /// A reader can come before its attempt begins.
    readers: HashMap<String, watch::Sender<()>>,
}

#[derive(Clone, Debug)]
struct Sink {
    buffers: Arc<ItemBuffers>,
    id: Arc<str>,
    run: u32,
}

/// Dropping this finishes the run.
pub(super) struct OpenRun {
    sink: Sink,
    yields: bool,
}

struct Reader {
    buffers: Arc<ItemBuffers>,
    request: ReadItemsRequest,
    changes: watch::Receiver<()>,
}

impl Buffers {
    /// Changes the items of a run, unless a later run has replaced it.
    fn change(&mut self, id: &Arc<str>, number: u32, change: impl FnOnce(&mut Run)) {
        let Some(run) = self.runs.get_mut(id).filter(|run| run.number == number) else {
            return;
        };
        let before = run.bytes;
        change(run);
        if run.bytes != before {
            self.bytes = self.bytes - before + run.bytes;
            self.sizes.remove(&(before, id.clone()));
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
        while (self.finished.front()).is_some_and(|(end, ..)| *end + KEEP <= now) {
            self.remove_oldest();
        }
    }

    /// A full node drops finished runs first, because running ones have readers that are up to date.
    fn make_room(&mut self) {
        while let Some((largest, id)) = self.sizes.last()
            && (*largest > RUN_BYTES_MAX || self.bytes > NODE_BYTES_MAX)
        {
            if *largest > RUN_BYTES_MAX || self.finished.is_empty() {
                let (id, number) = (id.clone(), self.runs[id].number);
                self.change(&id, number, Run::drop_page);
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
    /// Collects the items of a run, in place of those of the attempt's earlier run. `yields`: the tool is a generator.
    pub(super) fn begin(self: &Arc<Self>, call: &ToolCall, run: u32, yields: bool) -> OpenRun {
        let (buffers, id) = (self.clone(), Arc::from(call.call_id.as_str()));
        let sink = Sink { buffers, id, run };
        if let Some(job) = &call.job {
            job.send_items_to(Box::new(sink.clone()));
        }
        let mut buffers = self.0.locked();
        buffers.remove(&sink.id);
        buffers.runs.insert(sink.id.clone(), Run::new(run));
        buffers.wake(&sink.id);
        OpenRun { sink, yields }
    }

    /// The batches of an attempt. The first one comes at once, even if it is empty. The stream does not end.
    pub(crate) fn read(
        self: &Arc<Self>,
        request: ReadItemsRequest,
    ) -> impl Stream<Item = ReadItemsResponse> + Send + use<> {
        let mut buffers = self.0.locked();
        let readers = buffers.readers.entry(request.call_id.clone()).or_default();
        let reader = Reader {
            buffers: self.clone(),
            request,
            changes: readers.subscribe(),
        };
        stream::unfold((reader, true), |(mut reader, is_first)| async move {
            loop {
                let (batch, has_moved) = reader.next_batch();
                if is_first || has_moved {
                    return Some((batch, (reader, false)));
                }
                reader.changes.changed().await.ok()?;
            }
        })
    }

    /// Drops the items of runs that have finished long ago.
    pub(crate) async fn run_expiry(self: Arc<Self>) {
        loop {
            tokio::time::sleep(KEEP / 30).await;
            self.0.locked().expire(Instant::now());
        }
    }
}

impl ItemSink for Sink {
    fn push(&self, item: &Progress) {
        let mut buffers = self.buffers.0.locked();
        buffers.change(&self.id, self.run, |run| {
            // A function that was cancelled can go on for a while.
            if !run.is_finished {
                run.push(item);
            }
        });
        buffers.make_room();
        buffers.wake(&self.id);
    }
}

impl Drop for OpenRun {
    fn drop(&mut self) {
        let Sink { buffers, id, run } = &self.sink;
        let (mut buffers, mut is_wanted) = (buffers.0.locked(), self.yields);
        buffers.change(id, *run, |run| {
            run.is_finished = true;
            is_wanted |= run.next > 0;
        });
        if !is_wanted {
            return buffers.remove(id);
        }
        if buffers.finished.len() >= FINISHED_MAX {
            buffers.remove_oldest();
        }
        let finished = (Instant::now(), id.clone(), *run);
        buffers.finished.push_back(finished);
    }
}

impl Reader {
    /// The next batch, and whether it changes the reader's position.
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
        let has_moved = position != (request.run, request.from);
        (request.run, request.from) = position;
        (batch, has_moved)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let readers = &mut self.buffers.0.locked().readers;
        // With the lock, so that the last of several readers sees that it is the last.
        self.changes = watch::channel(()).1;
        let id = &self.request.call_id;
        if readers.get(id).is_some_and(watch::Sender::is_closed) {
            readers.remove(id);
        }
    }
}
