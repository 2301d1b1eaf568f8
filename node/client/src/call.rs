//! A single call, with its metadata, retries, failover and deadline.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use prost::Message;
use snakepit_proto::headers;
use tokio::time::{Instant, sleep};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Response, Status, Streaming};
use tracing::debug;
use uuid::Uuid;

use crate::attempt::{FailedAttempt, is_timeout, join};
use crate::error::{Result, rounded};
use crate::progress::{AttemptChannel, Progress};
use crate::retry::{self, Absence};
use crate::{Client, ClientError, Indexed};

/// Maximum size of a response, in bytes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Minimum time for an attempt. With less time left, no retry is started.
const ATTEMPT_MIN: Duration = Duration::from_millis(5);
/// After an attempt without an answer, the next one has the time that its request needs at this rate.
const SLOW_BYTES_PER_S: usize = 8 << 10;
/// On a slow link, a ping waits too long behind a request of this size.
const LARGE_BYTES: usize = 64 << 10;
/// How often a request is repeated after a broken response. A server may also send nothing but such responses.
const BROKEN_MAX: usize = 4;

/// When a call may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Always: the call changes nothing.
    Read,
    /// Always, with the same request id, so that the call takes effect only once.
    Deduplicated,
    /// Only if the call has definitely not started.
    IfNotStarted,
    /// Never: the caller decides.
    Never,
    /// Never: the call finds out which node responds, also if it is one of an abandoned history.
    Probe,
}

/// Maximum duration of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timeout {
    /// `attempt_timeout` without progress. It grows if the link seems to be slow.
    Attempt,
    /// The remaining time until the deadline of the call.
    Remaining,
    /// As `Remaining`, for a tool call. Nodes give a tool all of this time, so their report of a timeout is final.
    Tool,
    /// As `Attempt` until the stream is open. The stream itself has no time limit.
    Stream,
    /// No limit of this client: the pool of the tool limits the call. After a failure, the client looks for another node
    /// until the timeout of the client.
    Pool,
}

/// A function that sends a request to a gRPC method, such as `rpc!(ClusterClient::status)`.
macro_rules! rpc {
    ($service:ident::$method:ident) => {
        async |channel, request| {
            $service::new(channel)
                .max_decoding_message_size($crate::call::MESSAGE_BYTES_MAX)
                .$method(request)
                .await
        }
    };
}
pub(crate) use rpc;

struct Attempts {
    started: Instant,
    count: usize,
    maybe_done: bool,
    /// Time limit of the next attempt, if it has one of its own.
    limit: Duration,
    /// Whether an earlier attempt has reached this limit.
    was_late: bool,
    /// Whether to wait long for pings that are behind a large request.
    is_patient: bool,
    /// Number of broken responses.
    broken: usize,
    absence: Absence,
    /// The last error of each node, by the index of the node.
    errors: BTreeMap<usize, String>,
}

impl Attempts {
    fn add(&mut self, index: usize, failure: &FailedAttempt) {
        self.count += 1;
        self.maybe_done |= failure.maybe_done;
        // The deadline cuts the last attempts short, so that they say less than the earlier ones.
        if !failure.is_timeout || !self.errors.contains_key(&index) {
            self.errors.insert(index, failure.error.message().into());
        }
    }

    /// A slow link looks like a frozen node. So the first attempt is short, and later ones get the time that such a link
    /// needs.
    fn allow_for_slow_link(&mut self, request_bytes: usize) {
        // Many small requests can fill a link too.
        let factor = if self.was_late { 2 } else { 1 };
        let transfer = Duration::from_secs((request_bytes / SLOW_BYTES_PER_S) as u64);
        self.limit = self.limit.saturating_mul(factor).saturating_add(transfer);
        self.was_late = true;
        self.is_patient = true;
    }
}

impl Client {
    /// Send a request that changes nothing.
    pub(crate) async fn read<Q: Message + Clone, A>(
        &self,
        request: Q,
        send: impl AsyncFn(AttemptChannel, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<Indexed<A>> {
        self.call(Retry::Read, Timeout::Attempt, request, send)
            .await
    }

    /// Send a request that changes nothing, and may take long.
    pub(crate) async fn long_read<Q: Message + Clone, A>(
        &self,
        request: Q,
        send: impl AsyncFn(AttemptChannel, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A> {
        let answer = self.call(Retry::Read, Timeout::Remaining, request, send);
        Ok(answer.await?.value)
    }

    /// Send a request that takes effect only once, even if it is repeated.
    pub(crate) async fn write<Q: Message + Clone, A>(
        &self,
        request: Q,
        send: impl AsyncFn(AttemptChannel, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<Indexed<A>> {
        self.call(Retry::Deduplicated, Timeout::Attempt, request, send)
            .await
    }

    /// Send a request that takes effect only once, and may take long.
    pub(crate) async fn long_write<Q: Message + Clone, A>(
        &self,
        request: Q,
        send: impl AsyncFn(AttemptChannel, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<Indexed<A>> {
        self.call(Retry::Deduplicated, Timeout::Remaining, request, send)
            .await
    }

    /// Send a request that may take long, without a retry.
    pub(crate) async fn call_once<Q: Message + Clone, A>(
        &self,
        request: Q,
        send: impl AsyncFn(AttemptChannel, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A> {
        let answer = self.call(Retry::Never, Timeout::Remaining, request, send);
        Ok(answer.await?.value)
    }

    /// Send a request whose response is a stream without a time limit.
    pub(crate) async fn open_stream<Q: Message + Clone, A>(
        &self,
        request: Q,
        send: impl AsyncFn(AttemptChannel, Request<Q>) -> Result<Response<Streaming<A>>, Status>,
    ) -> Result<Streaming<A>> {
        let answer = self.call(Retry::Read, Timeout::Stream, request, send);
        Ok(answer.await?.value)
    }

    /// Send a request until there is a response, a permanent error, or no time left.
    pub(crate) async fn call<Q: Message + Clone, A>(
        &self,
        retry: Retry,
        timeout_kind: Timeout,
        request: Q,
        send: impl AsyncFn(AttemptChannel, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<Indexed<A>> {
        let mut metadata = self.metadata(retry);
        let mut attempts = Attempts {
            started: Instant::now(),
            count: 0,
            maybe_done: false,
            limit: self.options.attempt_timeout,
            was_late: false,
            // Without a second attempt, it gains nothing to give up early.
            is_patient: matches!(retry, Retry::IfNotStarted | Retry::Never),
            broken: 0,
            absence: Absence::new(),
            errors: BTreeMap::new(),
        };
        loop {
            let (index, mut node) = self.node();
            if attempts.is_patient && request.encoded_len() >= LARGE_BYTES {
                node.channel = self.connections.patient_channel(&node.endpoint)?;
            }
            let mut message = Request::new(request.clone());
            *message.metadata_mut() = metadata.clone();
            if let Some(member) = self.relay_to {
                message.extensions_mut().insert(member);
            }
            let lineages = &self.connections.lineages;
            if retry != Retry::Probe {
                lineages.send(message.metadata_mut());
            }
            let limit = self.attempt_limit(timeout_kind, &attempts);
            if !matches!(timeout_kind, Timeout::Stream | Timeout::Pool) {
                message.set_timeout(limit);
            }
            let progress = Progress::default();
            let answer = pin!(send(progress.observe(node.channel), message));
            let remaining = || self.remaining(&attempts);
            let mut failure = match progress.wait(answer, limit, remaining).await {
                Some(Ok(response)) => {
                    self.connections.record_contact();
                    lineages.record(response.metadata());
                    self.find_nodes(&node.endpoint, attempts.count > 0);
                    return Ok(Indexed::from_response(response));
                }
                Some(Err(status)) if !is_timeout(&status) => {
                    lineages.record(status.metadata());
                    FailedAttempt::from_status(&node.endpoint, &status)
                }
                _ => FailedAttempt::timeout(&node.endpoint, limit),
            };
            if failure.is_timeout {
                attempts.allow_for_slow_link(request.encoded_len());
            } else if failure.is_broken {
                attempts.broken += 1;
                failure.transient |= attempts.broken <= BROKEN_MAX;
            }
            // These attempts have no short limit, so a ping may have ended this one.
            attempts.is_patient |= timeout_kind != Timeout::Attempt && failure.maybe_done;
            if matches!(timeout_kind, Timeout::Tool | Timeout::Pool) {
                // The call has used up its time. Another attempt would only start the tool again. But a node that lags
                // gives up sooner, before the tool starts.
                let is_spent = failure.maybe_done || timeout_kind == Timeout::Pool;
                failure.transient &= !(failure.is_late && is_spent);
            }
            if timeout_kind == Timeout::Pool && attempts.count == 0 {
                // From now on, the client looks for another node.
                attempts.started = Instant::now();
            }
            let delay = self.retry_delay(index, &mut attempts, retry, failure)?;
            if attempts.maybe_done {
                metadata.insert(headers::REPEAT, MetadataValue::from_static("yes"));
            }
            sleep(delay).await;
        }
    }

    /// The delay before the next attempt, or the final error. This also selects the node for the next attempt.
    fn retry_delay(
        &self,
        index: usize,
        attempts: &mut Attempts,
        retry: Retry,
        failure: FailedAttempt,
    ) -> Result<Duration> {
        debug!(error = %failure.error, attempts.count, "an attempt failed");
        attempts.add(index, &failure);
        if failure.transient {
            if self.pinned.is_none() && attempts.count >= self.connections.len() {
                self.connections.add_discovered();
            }
            self.switch_node(index, &failure);
        }
        let is_final = match retry {
            Retry::Read | Retry::Deduplicated => false,
            Retry::IfNotStarted => failure.maybe_done,
            Retry::Never | Retry::Probe => true,
        };
        if !failure.transient || is_final {
            return Err(match failure.error {
                // This attempt was refused, but an earlier one may have taken effect.
                ClientError::Exhausted(text) if attempts.maybe_done => ClientError::Unknown(text),
                error => error,
            });
        }
        let nodes = self.pinned.map_or(self.connections.len(), |_| 1);
        let delay = retry::backoff(attempts.count, nodes);
        if let Some(error) = attempts.absence.error(self, &failure, delay) {
            return Err(error);
        }
        // The client has another key than the cluster.
        let is_hopeless = failure.is_untrusted && attempts.count >= nodes;
        let has_time = attempts.started.elapsed() + delay + ATTEMPT_MIN < self.options.timeout;
        if has_time && !is_hopeless {
            return Ok(delay);
        }
        let plural = if attempts.count == 1 { "" } else { "s" };
        let text = format!(
            "gave up after {} attempt{plural} in {}: {}",
            attempts.count,
            rounded(attempts.started.elapsed()),
            join(attempts.errors.values())
        );
        Err(if attempts.maybe_done && retry != Retry::Read {
            ClientError::Unknown(text.into())
        } else {
            ClientError::Unavailable(text.into())
        })
    }

    fn remaining(&self, attempts: &Attempts) -> Duration {
        let elapsed = attempts.started.elapsed();
        self.options.timeout.saturating_sub(elapsed)
    }

    fn attempt_limit(&self, timeout_kind: Timeout, attempts: &Attempts) -> Duration {
        let remaining = self.remaining(attempts);
        let limit = match timeout_kind {
            Timeout::Remaining | Timeout::Tool => remaining,
            Timeout::Attempt | Timeout::Stream => remaining.min(attempts.limit),
            Timeout::Pool => Duration::MAX,
        };
        limit.max(ATTEMPT_MIN)
    }

    /// The headers of a request.
    fn metadata(&self, retry: Retry) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        let mut put = |name, text: &str| {
            if !text.is_empty() {
                headers::insert_text(&mut metadata, name, text);
            }
        };
        put(headers::PRINCIPAL, &self.options.principal);
        put(headers::CONSISTENCY, self.options.consistency.name());
        put(headers::ARRAYS, if self.raw_arrays { "raw" } else { "" });
        if matches!(retry, Retry::Deduplicated | Retry::IfNotStarted) {
            put(headers::OPTIMIZATION_ID, &self.optimization_id);
            put(headers::IDEMPOTENCY_KEY, &self.idempotency_key);
            match self.request_id.as_str() {
                "" => put(headers::REQUEST_ID, &Uuid::now_v7().to_string()),
                given => put(headers::REQUEST_ID, given),
            }
        }
        self.options.access.authorize(&mut metadata);
        metadata
    }
}
