//! Admits the appends of a worker, and queues their answers. An append counts towards the worker's limits until its answer has
//! left, so a worker that doesn't read can't fill the node's memory.

use std::sync::Arc;
use std::time::Instant;

use prost::Message as _;
use snakepit_proto::worker::to_worker::Message;
use snakepit_proto::worker::{Append, AppendOutcome, Appended};
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::appends::{AppendRefusal, AppendService, AppendSink};
use crate::connection::Connection;
use crate::settings::SLOTS_MAX;
use crate::state::{State, Worker};

/// Maximum number of unanswered appends of a worker. Each slot needs only one, and another for a resend.
pub(crate) const APPENDS_MAX: usize = 8 * SLOTS_MAX as usize;
/// A worker whose unanswered appends have reached this size must wait before it sends more.
pub(crate) const APPEND_BYTES_MAX: usize = 64 << 20;

/// The appends of a worker that sinks are working on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AppendLoad {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

/// An append for a running attempt.
pub(crate) struct AdmittedAppend {
    pub(crate) append: Append,
    pub(crate) sink: Arc<dyn AppendSink>,
    /// Holds back the attempt's result.
    pub(crate) token: TaskTrackerToken,
}

impl State {
    /// Find the sink of each append, or queue its refusal. None if the worker has sent too many appends.
    pub(crate) fn admit_appends(
        &mut self,
        connection: &Arc<Connection>,
        service: &dyn AppendService,
        appends: Vec<Append>,
        mut load: AppendLoad,
        now: Instant,
    ) -> Option<Vec<AdmittedAppend>> {
        let settings = self.settings.clone();
        // A worker that has reconnected sends its appends again.
        let Some(worker) = self.worker_on(connection) else {
            return Some(Vec::new());
        };
        worker.last_message = now;
        for message in &worker.control {
            if let Message::Appended(answers) = message {
                load.count += answers.committed.len() + answers.outcomes.len();
                load.bytes += answers.encoded_len();
            }
        }
        if load.count + appends.len() > APPENDS_MAX {
            return None;
        }
        let (mut admitted, mut refusals) = (Vec::with_capacity(appends.len()), Vec::new());
        for append in appends {
            let sink = match load.bytes < APPEND_BYTES_MAX {
                true => worker
                    .append_sink(append.sequence, service, &settings.served_by)
                    .ok_or(AppendRefusal::NoAttempt),
                false => Err(AppendRefusal::TooManyBytes(APPEND_BYTES_MAX)),
            };
            match sink {
                Ok((sink, token)) => {
                    load.bytes += append.encoded_len();
                    admitted.push(AdmittedAppend {
                        append,
                        sink,
                        token,
                    });
                }
                Err(refusal) => refusals.push(service.refuse(&append, refusal)),
            }
        }
        worker.queue_answers(refusals);
        Some(admitted)
    }

    /// Queue answers, unless the stream of their appends has broken. The worker then waits for the answers to its resends.
    pub(crate) fn answer_appends(
        &mut self,
        connection: &Arc<Connection>,
        outcomes: Vec<AppendOutcome>,
    ) {
        if let Some(worker) = self.worker_on(connection) {
            worker.queue_answers(outcomes);
        }
    }

    /// The worker whose current stream this is.
    fn worker_on(&mut self, connection: &Arc<Connection>) -> Option<&mut Worker> {
        self.worker_mut(connection.key)
            .filter(|worker| Arc::ptr_eq(&worker.connection, connection) && !worker.reconnecting)
    }
}

impl Worker {
    /// The sink of a running attempt, and a token for one of its appends.
    fn append_sink(
        &mut self,
        sequence: u64,
        service: &dyn AppendService,
        served_by: &str,
    ) -> Option<(Arc<dyn AppendSink>, TaskTrackerToken)> {
        let held = self.running.get(&sequence);
        let held = held.filter(|held| held.sent && !held.cancelled)?;
        let token = held.ticket.job()?.appends.token();
        if let Some(sink) = &held.append_sink {
            return Some((sink.clone(), token));
        }
        let mut context = held.ticket.context(|tool| self.label(tool));
        served_by.clone_into(&mut context.served_by);
        let bytes_max = self.connection.settings.call_bytes_max();
        let sink = service.open(&held.ticket.call, context, bytes_max)?;
        let held = self.running.get_mut(&sequence)?;
        (held.append_sink, held.ticket.begun) = (Some(sink.clone()), true);
        Some((sink, token))
    }

    /// Queue the outcomes in as few messages as the size limit allows.
    fn queue_answers(&mut self, outcomes: Vec<AppendOutcome>) {
        /// The most that a number, or the field around an outcome, adds to a message.
        const FIELD_BYTES: usize = 10;
        let bytes_max = self.connection.settings.call_bytes_max();
        let (mut answers, mut bytes) = (Appended::default(), 0);
        for outcome in outcomes {
            let size = outcome.encoded_len() + FIELD_BYTES;
            if bytes > 0 && bytes + size > bytes_max {
                let full = std::mem::take(&mut answers);
                self.control.push_back(Message::Appended(full));
                bytes = 0;
            }
            bytes += size;
            match outcome.code == 0 && outcome.response.is_empty() {
                true => answers.committed.push(outcome.number),
                false => answers.outcomes.push(outcome),
            }
        }
        if bytes > 0 {
            self.control.push_back(Message::Appended(answers));
        }
    }
}
