//! Tests of the calls and workers of a pool, without processes.

mod appends;
mod chains;
mod circuits;
mod ends;
mod first_calls;
mod jobs;
mod outliers;
mod settings;
mod slot_waits;
mod versions;
mod waiting;
mod workers;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use snakepit_proto::bridge::{ExecuteToolRequest, ToolError, ToolSpec};
use snakepit_proto::worker as worker_proto;
use snakepit_proto::worker::to_worker::Message;
use tokio::sync::{mpsc, oneshot};

use crate::call::{CallOutcome, ToolCall};
use crate::connection::{Connection, WorkerKey};
use crate::error::CallError;
use crate::kind::PoolKind;
use crate::reasons::{KillReason, RetireReason};
use crate::settings::{Affinity, Concurrency, PoolSettings};
use crate::state::ticket::token;
use crate::state::{
    CancelResult, FIRST_KEY, ResultSender, STALL, State, Ticket, Timer, Worker, split_token,
};

/// The secret of all calls.
const SECRET: u128 = 7;

type Answer = oneshot::Receiver<Result<CallOutcome, CallError>>;

fn settings() -> PoolSettings {
    PoolSettings {
        name: "p".into(),
        concurrency: Concurrency::Thread,
        slots: 8,
        queue_max: 2,
        breaker_failures: 2,
        breaker_reset_ms: 1_000,
        ..PoolSettings::default()
    }
}

fn call(tool: &str) -> ToolCall {
    ToolCall {
        request: ExecuteToolRequest {
            tool_name: tool.into(),
            ..Default::default()
        },
        ..Default::default()
    }
}

fn hello(slots: u32, credits: u32, tools: &[&str]) -> worker_proto::Hello {
    let spec = |name: &&str| ToolSpec {
        name: (*name).into(),
        ..Default::default()
    };
    worker_proto::Hello {
        slots,
        credits,
        tools: tools.iter().map(spec).collect(),
        revision: 1,
        ..Default::default()
    }
}

struct Bench {
    state: State,
    now: Instant,
    next: u64,
}

impl Bench {
    /// Workers 1 to `workers`, with these slots and credits.
    fn new(workers: u64, slots: u32, credits: u32) -> Self {
        let mut bench = Self::of_kind(PoolKind::Managed);
        for key in 1..=workers {
            bench.add_worker(key, slots, credits);
        }
        bench
    }

    /// A pool without workers.
    fn of_kind(kind: PoolKind) -> Self {
        Self {
            state: State::new(Arc::new(settings()), kind),
            now: Instant::now(),
            next: FIRST_KEY,
        }
    }

    fn beat(&mut self, worker: WorkerKey, beat: worker_proto::Heartbeat) {
        self.update(|state, now| state.handle_heartbeat(worker, &beat, now));
    }

    /// Change the state, then apply the effects.
    fn update<T>(&mut self, change: impl FnOnce(&mut State, Instant) -> T) -> T {
        let result = change(&mut self.state, self.now);
        std::mem::take(&mut self.state.effects).apply();
        result
    }

    fn add_worker(&mut self, key: WorkerKey, slots: u32, credits: u32) {
        self.join_with(key, slots, credits, &["echo"]);
    }

    fn join_with(&mut self, key: WorkerKey, slots: u32, credits: u32, tools: &[&str]) {
        self.join(key, hello(slots, credits, tools));
    }

    fn join(&mut self, key: WorkerKey, hello: worker_proto::Hello) {
        let connection = Arc::new(Connection::new(key, self.state.settings.clone()));
        let worker = Worker::new(
            connection,
            self.state.kind,
            format!("w{key}"),
            hello,
            self.now,
        );
        self.update(|state, now| state.add_worker(worker, now));
    }

    fn change_settings(&mut self, change: impl FnOnce(&mut PoolSettings)) {
        change(Arc::make_mut(&mut self.state.settings));
    }

    fn kill_reason(&mut self, worker: WorkerKey) -> Option<KillReason> {
        let worker = self.state.worker_mut(worker).unwrap();
        worker.connection.kill_reason.get().copied()
    }

    fn remove_worker(&mut self, key: WorkerKey, drained: bool) {
        self.update(|state, now| state.remove_worker(key, drained, "died", now));
    }

    fn call(&mut self) -> (u64, Answer) {
        let (key, answer, _) = self.call_worker("", Affinity::Hint);
        (key, answer)
    }

    fn call_worker(&mut self, id: &str, affinity: Affinity) -> (u64, Answer, Option<CallError>) {
        let call = ToolCall {
            worker: id.into(),
            may_move: true,
            ..call("echo")
        };
        self.admit(call, affinity)
    }

    fn admit(&mut self, call: ToolCall, affinity: Affinity) -> (u64, Answer, Option<CallError>) {
        let (reply, answer) = oneshot::channel();
        let (key, refusal) = self.admit_with(call, affinity, ResultSender::Once(reply));
        (key, answer, refusal)
    }

    fn admit_with(
        &mut self,
        call: ToolCall,
        affinity: Affinity,
        reply: ResultSender,
    ) -> (u64, Option<CallError>) {
        self.next += 1;
        let key = call.job.as_ref().map_or(self.next, |job| job.key);
        let mut ticket = Ticket::new(call, reply, &self.state.settings, self.now);
        (ticket.affinity, ticket.secret) = (affinity, SECRET);
        let result = self.update(|state, now| state.admit(key, ticket, now));
        (key, result.err())
    }

    /// The calls in the next message to a worker. None if it is a different message.
    fn next_calls(&mut self, worker: WorkerKey) -> Option<Vec<u64>> {
        match self.state.next_message(worker, self.now, &mut Vec::new())? {
            worker_proto::to_worker::Message::Calls(calls) => {
                Some(calls.calls.iter().map(|call| call.sequence).collect())
            }
            _ => None,
        }
    }

    fn next_cancel(&mut self, worker: WorkerKey) -> Vec<u64> {
        match self.state.next_message(worker, self.now, &mut Vec::new()) {
            Some(worker_proto::to_worker::Message::Cancel(cancel)) => cancel.sequences,
            other => panic!("expected a cancel message, got {other:?}"),
        }
    }

    /// A worker returns a call that it has not begun.
    fn return_call(&mut self, worker: WorkerKey, key: u64) {
        let result = worker_proto::Result {
            sequence: key,
            not_begun: true,
            ..Default::default()
        };
        self.update(|state, now| state.handle_results(worker, vec![result], now));
    }

    fn send_result(&mut self, worker: WorkerKey, key: u64, duration_us: u64, error: Option<&str>) {
        let error = error.map(|kind| ToolError {
            r#type: kind.to_owned(),
            ..Default::default()
        });
        let result = worker_proto::Result {
            sequence: key,
            success: error.is_none(),
            error,
            execution_time_us: duration_us,
            ..Default::default()
        };
        self.update(|state, now| state.handle_results(worker, vec![result], now));
    }

    fn cancel(&mut self, key: u64) {
        let cancelled = |maybe| CallError::Cancelled { maybe };
        self.update(|state, now| state.cancel_call(key, "", false, cancelled, now));
    }

    fn expire(&mut self, key: u64) {
        let expired = |maybe| CallError::DeadlineExceeded { maybe };
        self.update(|state, now| state.cancel_call(key, "", true, expired, now));
    }

    /// Run the tool until it counts as quick.
    fn make_quick(&mut self, worker: WorkerKey) {
        for _ in 0..30 {
            let (key, _answer) = self.call();
            assert_eq!(self.next_calls(worker), Some(vec![key]));
            self.send_result(worker, key, 10, None);
        }
    }
}
