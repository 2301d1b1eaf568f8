//! Handles what workers send: results, chunks, heartbeats and telemetry.

use std::time::{Duration, Instant};

use snakepit_proto::bridge::{TelemetryControl, TelemetryToggle, ToolChunk, telemetry_control};
use snakepit_proto::worker as worker_proto;
use snakepit_proto::worker::to_worker::Message;
use snakepit_proto::worker::{ChunkCredits, Heartbeat, HeartbeatAck};

use crate::call::{CallContext, CallOutcome, CallResult};
use crate::connection::WorkerKey;
use crate::error::CallError;
use crate::kind::PoolKind;
use crate::reasons::RetireReason;
use crate::state::pulse::Pulse;
use crate::state::workers::lost;
use crate::state::{CallKey, NEWEST_WEIGHT, ResultSender, State, Ticket, Worker};

/// What a worker did with a call that could not run elsewhere.
const RETURNED: &str = "returned the call";

/// Workers with an earlier revision of the protocol can end a stream with a value that its generator has not returned.
const STREAM_RESULTS_SINCE: u32 = 4;

impl State {
    /// Process a worker's results in order.
    pub(crate) fn handle_results(
        &mut self,
        key: WorkerKey,
        results: Vec<worker_proto::Result>,
        now: Instant,
    ) {
        for result in results {
            self.handle_result(key, result, now);
        }
        self.dispatch_waiting(now);
    }

    fn handle_result(&mut self, key: WorkerKey, mut result: worker_proto::Result, now: Instant) {
        let recycle_calls = self.settings.recycle_calls;
        let has_no_successor = self.start_failure.is_some();
        let Some(worker) = self.worker_mut(key) else {
            return;
        };
        worker.last_message = now;
        let Some(running) = worker.remove(result.sequence) else {
            return;
        };
        // A returned call is no progress. The worker would get it again at once.
        if result.not_begun && running.ticket.is_job() {
            worker.all.record_return(now);
        } else if !result.not_begun {
            worker.record_result(&running, now);
            if recycle_calls > 0 && worker.calls >= recycle_calls {
                worker.connection.retire(RetireReason::Calls);
            }
        }
        worker.drain_if_retired();
        if worker.draining || has_no_successor {
            worker.kill_if_stuck(true);
        }
        let call = &running.ticket.call;
        if worker.kind.is_external() {
            result.used.clear();
            result.asked.clear();
            result.tails.clear();
        } else if let (Some(_), Some(reads)) = (&call.values, &call.reads) {
            reads.confirm(call.session_id(), &result.used);
        }
        let is_atomic = worker.tools.spec(call.tool()).is_some_and(|it| it.atomic);
        let is_first_call =
            !result.not_begun && worker.seen_sessions.insert(call.session_id()) && is_atomic;
        if running.cancelled {
            return self.end_cancelled(running.ticket);
        }
        let (worker_id, worker_label) = (worker.id.clone(), worker.label(call.tool()));
        if worker.hello.revision < STREAM_RESULTS_SINCE && running.ticket.is_stream() {
            result.value = None;
        }
        if worker.hello.revision == 0 {
            mark_deadline(&mut result, &running.ticket, now);
        }
        if result.not_begun && !result.deadline_passed {
            let error = lost(&worker_id, RETURNED, false);
            return self.requeue(result.sequence, running, error, now);
        }
        let ran = Duration::from_micros(result.execution_time_us);
        self.worker_lag.record(&running, ran, now);
        let (queue_time, ticket) = (running.queue_time(), running.ticket);
        let tool = ticket.call.tool();
        if let Some(tool) = self.tools.get_mut(tool) {
            let duration_us = result.execution_time_us as f32;
            tool.average_us += (duration_us - tool.average_us) * NEWEST_WEIGHT;
            if is_first_call {
                tool.record_first_call(duration_us);
            }
            if ticket.is_job() {
                tool.record_job(now);
            }
        }
        let duration = now.saturating_duration_since(ticket.admitted);
        let label = CallResult::of_answer(&result);
        self.effects.finished.push((duration, label));
        let answer = if result.deadline_passed {
            self.record_give_up(&ticket, queue_time, now);
            match result.not_begun {
                true => self.release_trial(&ticket),
                false => self.record_timeout(&ticket, queue_time, now),
            }
            let maybe = !result.not_begun;
            Err(CallError::DeadlineExceeded { maybe })
        } else {
            self.record_success(&ticket);
            self.record_outcome(key, ticket.call.tool(), &result, now);
            if let Some(version) = ticket.job_version() {
                self.record_acceptance(version, ticket.call.tool(), &result);
            }
            Ok(CallOutcome {
                queued_us: u64::try_from(queue_time.as_micros()).unwrap_or(u64::MAX),
                result,
                worker_id,
                label: worker_label,
                pool: self.settings.name.clone(),
            })
        };
        self.effects.answers.push((ticket.reply, answer));
    }

    /// Pass chunks to their readers. Returns false if the worker sent more chunks than it had credits for.
    pub(crate) fn handle_chunks(
        &mut self,
        key: WorkerKey,
        chunks: Vec<worker_proto::Chunk>,
        now: Instant,
    ) -> bool {
        let Some(worker) = self.worker_mut(key) else {
            return true;
        };
        worker.last_message = now;
        chunks.into_iter().all(|chunk| {
            let Some(running) = worker.running.get_mut(&chunk.sequence) else {
                return true;
            };
            running.ticket.begun = true;
            if let Some(job) = &running.ticket.call.job {
                job.set_timeout_report(&chunk.data);
                return true;
            }
            let Some(credits) = running.chunk_credits.checked_sub(1) else {
                return false;
            };
            running.chunk_credits = credits;
            if let ResultSender::Stream(reply) = &running.ticket.reply {
                // The channel has room for all credits and the outcome.
                drop(reply.try_send(Ok(ToolChunk {
                    chunk_id: chunk.chunk_id,
                    data: chunk.data,
                    is_final: chunk.is_final,
                    metadata: chunk.metadata,
                    ..ToolChunk::default()
                })));
            }
            true
        })
    }

    /// Acknowledge a heartbeat. Replaces the worker if it is too old or needs too much memory. Returns whether the
    /// worker has just turned out to need too much from its start.
    pub(crate) fn handle_heartbeat(
        &mut self,
        key: WorkerKey,
        beat: &Heartbeat,
        now: Instant,
    ) -> bool {
        let settings = self.settings.clone();
        let starts_no_jobs = self.starts_no_jobs || self.draining;
        let Some(worker) = self.worker_mut(key) else {
            return false;
        };
        worker.is_frozen = beat.loop_blocked && worker.has_stuck_call();
        if !worker.is_frozen {
            worker.last_message = now;
        }
        let is_first = std::mem::replace(&mut worker.rss_bytes, beat.rss_bytes) == 0;
        let is_large = (1..=beat.rss_bytes).contains(&settings.recycle_rss_bytes);
        worker.started_large |= is_first && is_large;
        // Its successor would be just as large, so an idle pool would reload forever.
        if is_large && !(worker.started_large && worker.calls == 0) {
            worker.connection.retire(RetireReason::Memory);
            // More work would make it grow further.
            if worker.kind == PoolKind::Fleet {
                let _ = worker.connection.drain_request.set(());
            }
        }
        if worker.is_too_old(settings.recycle_age_ms, now) {
            worker.connection.retire(RetireReason::Age);
        }
        if worker.kind == PoolKind::Fleet {
            if beat.slots > 0 {
                worker.set_slots(beat.slots);
            }
            if beat.is_stuck {
                worker.connection.retire(RetireReason::Stuck);
            }
            worker.drain_if_retired();
        }
        let is_external = worker.kind.is_external();
        worker.pulse = is_external.then(|| Pulse::of(beat));
        let known = beat
            .blocked_tools
            .iter()
            .filter(|it| worker.tools.spec(it).is_some());
        worker.blocked_tools = known.cloned().collect();
        self.recall_from_blocked(now);
        self.dispatch_waiting(now);
        let ack = HeartbeatAck {
            number: beat.number,
            starts_no_jobs: is_external && starts_no_jobs,
        };
        self.send(key, Message::HeartbeatAck(ack));
        is_first && is_large
    }

    /// Record how many events a worker has dropped since its stream began. Returns the increase.
    pub(crate) fn record_dropped_events(&mut self, key: WorkerKey, dropped: u64) -> u64 {
        let previous = self.worker_mut(key).map_or(dropped, |worker| {
            std::mem::replace(&mut worker.events_dropped, dropped)
        });
        dropped.saturating_sub(previous)
    }

    /// How many chunks of a stream its worker may send ahead of the reader. None if the stream has ended.
    pub(crate) fn chunk_credits(&self, key: CallKey) -> Option<u32> {
        let mut workers = self.workers.iter();
        let worker = workers.find(|worker| worker.running.contains_key(&key))?;
        Some(worker.connection.settings.chunk_credits)
    }

    /// Let a worker send more chunks of a stream.
    pub(crate) fn grant(&mut self, sequence: CallKey, credits: u32) {
        for worker in &mut self.workers {
            if let Some(running) = worker.running.get_mut(&sequence) {
                running.chunk_credits += credits;
                let credits = ChunkCredits { sequence, credits };
                worker.control.push_back(Message::ChunkCredits(credits));
                self.effects.wake.push(worker.connection.clone());
            }
        }
    }

    /// The running call to which a token belongs.
    pub(crate) fn context(&self, key: CallKey, secret: u128) -> Option<CallContext> {
        let mut workers = self.workers.iter();
        let (worker, running) =
            workers.find_map(|worker| Some((worker, worker.running.get(&key)?)))?;
        // Compare the whole secret, so that the time reveals no matching prefix.
        let is_valid = running.ticket.secret ^ secret == 0 && !running.cancelled;
        is_valid.then(|| CallContext {
            served_by: self.settings.served_by.clone(),
            ..running.ticket.context(|tool| worker.label(tool))
        })
    }

    /// The call to which a token belongs, if it was cancelled but still runs.
    pub(crate) fn cancelled_context(&self, key: CallKey, secret: u128) -> Option<CallContext> {
        self.workers.iter().find_map(|worker| {
            let running = worker.running.get(&key)?;
            let is_match = running.ticket.secret ^ secret == 0 && running.cancelled;
            is_match.then(|| running.ticket.context(|tool| worker.label(tool)))
        })
    }

    /// Begin a check of the heartbeats. If it comes late, the whole process stood still, and heartbeats may wait in the
    /// sockets. Then each worker gets the full time again.
    pub(super) fn excuse_own_pause(&mut self, now: Instant) {
        let previous = self.heartbeats_checked_at.replace(now);
        let interval = previous.map_or(Duration::ZERO, |previous| now - previous);
        if interval > 2 * self.settings.heartbeat_interval() {
            for worker in &mut self.workers {
                worker.last_message = now;
            }
        }
    }

    /// The workers that have sent no heartbeat for too long, and how long.
    pub(crate) fn silent_workers(&mut self, now: Instant) -> Vec<(&Worker, Duration)> {
        self.excuse_own_pause(now);
        let silence = |worker: &Worker| now.saturating_duration_since(worker.last_message);
        let workers = self.workers.iter().filter(|worker| !worker.reconnecting);
        let mut workers: Vec<_> = workers.map(|worker| (worker, silence(worker))).collect();
        workers.retain(|(worker, silence)| {
            let is_busy = worker.running() > 0 && !worker.is_frozen;
            let misses_max = self.settings.misses_max(is_busy);
            *silence > worker.connection.settings.heartbeat_interval() * misses_max
        });
        workers
    }

    /// Turn the workers' telemetry on or off.
    pub(crate) fn set_telemetry(&mut self, enabled: bool) {
        for worker in &mut self.workers {
            if worker.telemetry_enabled != enabled && !worker.reconnecting {
                worker.telemetry_enabled = enabled;
                let toggle = telemetry_control::Control::Toggle(TelemetryToggle { enabled });
                let control = Some(toggle);
                let message = Message::Telemetry(TelemetryControl { control });
                worker.control.push_back(message);
                self.effects.wake.push(worker.connection.clone());
            }
        }
    }
}

/// Workers with revision 0 do not say that they stopped a call at its deadline. Derive it from the error's name and
/// the time. A call that has not begun has no execution time.
fn mark_deadline(result: &mut worker_proto::Result, ticket: &Ticket, now: Instant) {
    let error_type = result.error.as_ref().map(|error| error.r#type.as_str());
    result.deadline_passed = error_type == Some("DeadlineExceeded") && now >= ticket.deadline;
    result.not_begun = result.deadline_passed && result.execution_time_us == 0 && !ticket.begun;
}
