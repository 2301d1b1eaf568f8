//! An admitted call.

use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message as _;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk};
use snakepit_proto::values::any_to_json;
use snakepit_proto::worker as worker_proto;
use tokio::sync::{mpsc, oneshot};

use crate::call::{CallContext, CallOutcome, ToolCall};
use crate::error::CallError;
use crate::job::JobAttempt;
use crate::settings::{Affinity, PoolSettings};
use crate::state::{CallKey, JOB_WAIT_MAX};

/// Maximum size of a call, in bytes, that is kept after it was sent, so that it can move to another worker.
/// Larger calls never wait at a worker.
const RESENDABLE_BYTES_MAX: usize = 64 * 1024;

/// The channel for a call's answer.
pub(crate) enum ResultSender {
    Once(oneshot::Sender<Result<CallOutcome, CallError>>),
    Stream(mpsc::Sender<Result<ToolChunk, CallError>>),
    /// A reservation for a job. The sender is used when it first gets a slot.
    Slot(Option<oneshot::Sender<()>>),
    /// The caller no longer waits.
    Discard,
}

impl ResultSender {
    /// Answer the caller. Do this without the lock.
    pub(crate) fn send(self, answer: Result<CallOutcome, CallError>) {
        match self {
            Self::Once(reply) => drop(reply.send(answer)),
            Self::Stream(reply) => {
                let last = match answer {
                    Err(error) => Some(Err(error)),
                    Ok(outcome) if outcome.result.success => returned(outcome.result).map(Ok),
                    Ok(outcome) => Some(Err(CallError::ToolFailed {
                        error: Box::new(outcome.result.error.unwrap_or_default()),
                    })),
                };
                // The channel always has room for one more item. Dropping it ends the stream.
                if let Some(last) = last {
                    drop(reply.try_send(last));
                }
            }
            Self::Slot(_) | Self::Discard => {}
        }
    }
}

/// The chunk with what the generator of a stream has returned, unless that is null.
fn returned(result: worker_proto::Result) -> Option<ToolChunk> {
    let value = result.value?;
    let is_null = value.value.len() <= "null".len()
        && result.binary_value.is_empty()
        && any_to_json(Some(&value), &[]).is_ok_and(|json| json.is_null());
    (!is_null).then(|| {
        ToolChunk::of_result(ExecuteToolResponse {
            success: true,
            result: Some(value),
            binary_result: result.binary_value,
            metadata: result.metadata,
            ..ExecuteToolResponse::default()
        })
    })
}

/// An admitted call, an attempt of a job, or the reservation for one.
pub(crate) struct Ticket {
    /// Its arguments are removed when they are sent, if they are too large to be kept.
    pub(crate) call: Box<ToolCall>,
    pub(crate) bytes: usize,
    /// A job gets a new one whenever it is assigned to a worker.
    pub(crate) deadline: Instant,
    /// When it must have left the queue.
    pub(super) queue_deadline: Instant,
    /// See [`JobTerms::group_max`](crate::JobTerms::group_max).
    pub(super) group_max: Option<usize>,
    pub(crate) admitted: Instant,
    /// How the call is bound to its worker, if it names one.
    pub(crate) affinity: Affinity,
    /// Whether a chunk was sent to the caller. Such a stream cannot start again.
    pub(super) begun: bool,
    /// The secret part of the call's token.
    pub(super) secret: u128,
    pub(crate) reply: ResultSender,
    /// Notified when it first gets a worker. Until then, even a stream can move to another node.
    pub(crate) on_assigned: Option<oneshot::Sender<()>>,
}

impl Ticket {
    pub(crate) fn new(
        call: ToolCall,
        reply: ResultSender,
        settings: &PoolSettings,
        now: Instant,
    ) -> Self {
        let (timeout, queue_timeout) = match &call.job {
            Some(job) => (job.terms.timeout, JOB_WAIT_MAX),
            None => (
                Duration::from_millis(settings.call_timeout_ms),
                Duration::from_millis(settings.queue_timeout_ms),
            ),
        };
        Self {
            bytes: call.request.encoded_len(),
            deadline: call.deadline.unwrap_or(now + timeout),
            queue_deadline: now + queue_timeout,
            group_max: call.job.as_ref().and_then(|job| job.terms.group_max),
            call: Box::new(call),
            admitted: now,
            affinity: settings.affinity.into(),
            begun: false,
            secret: rand::random(),
            reply,
            on_assigned: None,
        }
    }

    /// When its timeouts must be checked for the first time.
    pub(crate) fn first_timer(&self) -> Instant {
        let recall_at = self.recall_at().unwrap_or(self.deadline);
        self.queue_deadline.min(recall_at)
    }

    /// The latest time at which a job is recalled if its worker has not started it. An offer's process, for example, shares its slots among
    /// all nodes, and the wait must not use up the job's timeout.
    pub(super) fn recall_at(&self) -> Option<Instant> {
        let timeout = self.job().filter(|_| !self.begun)?.terms.timeout;
        (timeout >= JobAttempt::TINY_TIMEOUT).then(|| self.deadline - timeout * 9 / 10)
    }

    pub(super) fn job(&self) -> Option<&JobAttempt> {
        self.call.job.as_deref()
    }

    /// Whether it may find no worker where other work of its tool and [`Self::job_version`] would.
    pub(super) fn is_selective(&self) -> bool {
        self.group_max.is_some() || self.call.version != 0
    }

    /// The version whose rules a job was claimed with. None for a call.
    pub(super) fn job_version(&self) -> Option<u64> {
        self.job().map(|job| job.terms.version)
    }

    pub(super) fn is_job(&self) -> bool {
        self.call.job.is_some()
    }

    /// What it adds to the size of the queue.
    pub(super) fn queued_bytes(&self) -> usize {
        if self.is_job() { 0 } else { self.bytes }
    }

    pub(super) fn may_wait_in_slot(&self) -> bool {
        self.job()
            .is_some_and(|job| job.description.may_wait_in_slot)
    }

    pub(super) fn is_reservation(&self) -> bool {
        matches!(self.reply, ResultSender::Slot(_))
    }

    /// The timeout that its caller has chosen, if any.
    pub(super) fn own_timeout(&self) -> Option<Duration> {
        let deadline = self.call.deadline?;
        Some(deadline.saturating_duration_since(self.admitted))
    }

    /// The only worker that may run the call. Empty: any worker.
    pub(super) fn bound_to(&self) -> &str {
        match self.affinity {
            Affinity::Hint | Affinity::None => "",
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

    /// The call, as its state callbacks need it. `label_of` returns its worker's label for a tool.
    pub(super) fn context(&self, label_of: impl FnOnce(&str) -> Arc<str>) -> CallContext {
        CallContext {
            call_id: self.call.call_id.clone(),
            tool: self.call.tool().to_owned(),
            label: label_of(self.call.tool()),
            session_id: self.call.session_id().to_owned(),
            principal: self.call.principal.clone(),
            reads: self.call.reads.clone(),
            served_by: String::new(),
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
            nested_arrays: self.call.request.nested_arrays,
            call_token: token(key, self.secret),
            principal: self.call.principal.name.clone(),
            atomic: self.call.atomic,
            values: None,
            chain: self.call.link.map_or(0, |link| link.chain),
            link: self.call.link.map_or(0, |link| link.number),
            may_submit: true,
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

/// A call's token without the id of the node that issued it, and that id. None if the token names no node.
pub fn issuer_of_token(token: &str) -> Option<(&str, u64)> {
    let (local, node) = token.split_once('@')?;
    Some((local, node.parse().ok()?))
}

/// The key and secret of a token. None if it is malformed.
pub(crate) fn split_token(token: &str) -> Option<(CallKey, u128)> {
    let token = issuer_of_token(token).map_or(token, |(local, _)| local);
    if token.len() != 48 || !token.is_ascii() {
        return None;
    }
    let key = u64::from_str_radix(&token[..16], 16).ok()?;
    Some((key, u128::from_str_radix(&token[16..], 16).ok()?))
}
