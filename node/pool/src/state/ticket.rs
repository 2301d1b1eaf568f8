//! An admitted call, and the effects of state changes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use snakepit_proto::worker as worker_proto;
use tokio::sync::{mpsc, oneshot};

use crate::call::{CallContext, CallOutcome, CallResult, ToolCall};
use crate::error::CallError;
use crate::settings::Affinity;
use crate::state::CallKey;
use crate::state::circuit::Circuit;
use crate::stream::connection::Connection;

/// Maximum size of a call, in bytes, that is kept after it was sent, so that it can move to another worker.
/// Larger calls never wait at a worker.
const RESENDABLE_BYTES_MAX: usize = 64 * 1024;

/// The channel for a call's answer.
pub(crate) enum ResultSender {
    Once(oneshot::Sender<Result<CallOutcome, CallError>>),
    Stream(mpsc::Sender<Result<worker_proto::Chunk, CallError>>),
    /// The caller no longer waits.
    Discard,
}

impl ResultSender {
    /// Answer the caller. Do this without the lock.
    pub(crate) fn send(self, answer: Result<CallOutcome, CallError>) {
        match self {
            Self::Once(reply) => drop(reply.send(answer)),
            Self::Stream(reply) => {
                let error = match answer {
                    Err(error) => error,
                    // Dropping the channel ends the stream.
                    Ok(outcome) if outcome.result.success => return,
                    Ok(outcome) => CallError::ToolFailed {
                        error: Box::new(outcome.result.error.unwrap_or_default()),
                    },
                };
                // The channel always has room for an error.
                drop(reply.try_send(Err(error)));
            }
            Self::Discard => {}
        }
    }
}

/// An admitted call.
pub(crate) struct Ticket {
    /// Its arguments are removed when they are sent, if they are too large to be kept.
    pub(crate) call: Box<ToolCall>,
    pub(crate) bytes: usize,
    pub(crate) deadline: Instant,
    pub(crate) admitted: Instant,
    /// How the call is bound to its worker, if it names one.
    pub(crate) affinity: Affinity,
    /// Whether a chunk was sent to the caller. Such a stream cannot start again.
    pub(super) begun: bool,
    /// The secret part of the call's token.
    pub(super) secret: u128,
    pub(crate) reply: ResultSender,
}

impl Ticket {
    pub(crate) fn new(
        call: ToolCall,
        reply: ResultSender,
        affinity: Affinity,
        deadline: Instant,
        now: Instant,
    ) -> Self {
        Self {
            bytes: call.request.encoded_len(),
            call: Box::new(call),
            deadline,
            admitted: now,
            affinity,
            begun: false,
            secret: rand::random(),
            reply,
        }
    }

    /// The only worker that may run the call. Empty: any worker.
    pub(super) fn bound_to(&self) -> &str {
        match self.affinity {
            Affinity::Hint => "",
            Affinity::StrictQueue | Affinity::StrictFailFast => &self.call.worker,
        }
    }

    /// Whether the call can move to another worker after it was sent.
    pub(super) fn is_resendable(&self) -> bool {
        self.bytes <= RESENDABLE_BYTES_MAX
    }

    /// Whether the call waits for earlier links at its worker. If they fail there, this says nothing about its tool.
    pub(super) fn follows_links(&self) -> bool {
        self.call.link.is_some_and(|link| link.number > 1)
    }

    pub(super) fn is_stream(&self) -> bool {
        matches!(self.reply, ResultSender::Stream(_))
    }

    /// The call, as its state callbacks need it.
    pub(super) fn context(&self, worker_id: &str) -> CallContext {
        CallContext {
            call_id: self.call.call_id.clone(),
            tool: self.call.tool().to_owned(),
            worker_id: worker_id.to_owned(),
            session_id: self.call.session_id().to_owned(),
            principal: self.call.principal.clone(),
            reads: self.call.reads.clone(),
        }
    }

    /// The message for a worker.
    pub(super) fn message(&mut self, key: CallKey, now: Instant) -> worker_proto::Call {
        let keep = self.is_resendable();
        let parameters = clone_or_take(&mut self.call.request.parameters, keep);
        let binary_parameters = clone_or_take(&mut self.call.request.binary_parameters, keep);
        let time_left = self.deadline.saturating_duration_since(now);
        let deadline_ms = u64::try_from(time_left.as_millis()).unwrap_or(u64::MAX);
        worker_proto::Call {
            sequence: key,
            call_id: self.call.call_id.clone(),
            session_id: self.call.session_id().to_owned(),
            tool: self.call.tool().to_owned(),
            parameters,
            binary_parameters,
            metadata: self.call.request.metadata.clone(),
            // 0 would mean that there is no deadline.
            deadline_ms: deadline_ms.max(1),
            stream: self.is_stream(),
            call_token: token(key, self.secret),
            principal: self.call.principal.name.clone(),
            atomic: self.call.atomic,
            values: None,
            chain: self.call.link.map_or(0, |link| link.chain),
            link: self.call.link.map_or(0, |link| link.number),
            may_submit: self.call.may_submit,
            job: self.call.job.as_ref().map(|job| job.description.clone()),
        }
    }
}

fn clone_or_take<T: Clone + Default>(value: &mut T, clone: bool) -> T {
    if clone {
        value.clone()
    } else {
        std::mem::take(value)
    }
}

/// A call's token: its key and a secret.
pub(super) fn token(key: CallKey, secret: u128) -> String {
    format!("{key:016x}{secret:032x}")
}

/// The key and secret of a token. None if it is malformed.
pub(crate) fn split_token(token: &str) -> Option<(CallKey, u128)> {
    if token.len() != 48 || !token.is_ascii() {
        return None;
    }
    let key = u64::from_str_radix(&token[..16], 16).ok()?;
    Some((key, u128::from_str_radix(&token[16..], 16).ok()?))
}

/// A call that was assigned to a worker. Only recorded if events have a subscriber.
pub(crate) struct Dispatched {
    pub(crate) queue_time: Duration,
    pub(crate) context: CallContext,
    pub(crate) correlation_id: String,
}

/// What must follow a change of the state, without the lock.
#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) answers: Vec<(ResultSender, Result<CallOutcome, CallError>)>,
    pub(crate) wake: Vec<Arc<Connection>>,
    pub(crate) queue_times: Vec<Duration>,
    /// From admission to answer.
    pub(crate) finished: Vec<(Duration, CallResult)>,
    pub(crate) calls_moved: u64,
    /// Tools whose circuit has changed, with the new circuit.
    pub(crate) circuit_changes: Vec<(String, Circuit)>,
    pub(crate) dispatched: Vec<Dispatched>,
}

impl Effects {
    /// Answer the callers and wake the workers. Call this without the lock.
    pub(crate) fn apply(self) {
        for (reply, answer) in self.answers {
            reply.send(answer);
        }
        for connection in self.wake {
            connection.wake();
        }
    }
}
