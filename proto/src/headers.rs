//! The metadata headers of requests and responses.
//!
//! gRPC allows only printable ASCII in headers with text. So [`insert_text`] sends other text as UTF-8 bytes in the
//! header `NAME-bin`, and [`text`] reads both.

#[cfg(feature = "grpc")]
mod values;

#[cfg(feature = "grpc")]
pub use values::{BadHeader, insert_text, limit, missing, text};

/// The name that the caller declares. In the event log, the name of a verified user comes before it.
pub const PRINCIPAL: &str = "x-snakepit-principal";
/// The token of a user, after `Bearer `.
pub const AUTHORIZATION: &str = "authorization";
/// Id of the request, so that a retry takes effect only once.
pub const REQUEST_ID: &str = "x-snakepit-request-id";
/// `yes` on a retry if an earlier attempt may have taken effect.
pub const REPEAT: &str = "x-snakepit-repeat";
/// `linearizable` (the default), `lease` or `stale`.
pub const CONSISTENCY: &str = "x-snakepit-consistency";
/// `no` on reads that shall not extend the life of their session, such as a search over many sessions.
pub const USE: &str = "x-snakepit-use";
/// `earlier` on the requests of a client that a job without safe defaults has opened. It grants no rights.
pub const DEFAULTS: &str = "x-snakepit-defaults";
/// `all` on requests of a job that may use any session. Only the workers that a node has started can send it.
pub const SESSIONS: &str = "x-snakepit-sessions";
/// On responses: the log index of the state that they are based on.
pub const INDEX: &str = "x-snakepit-index";
/// On responses of a restored cluster: its [`HistoryRank`](crate::lineage::HistoryRank). On requests: those that the
/// caller has seen, separated by commas. A node refuses the request if one of them has replaced its own history.
pub const HISTORY: &str = "x-snakepit-history";
/// On errors: the client address of the leader.
pub const LEADER: &str = "x-snakepit-leader";
/// On errors: the kind, one word.
pub const ERROR_KIND: &str = "x-snakepit-error-kind";
/// On errors: the [`Reason`](snakepit_machine::Reason), one word, if the kind does not say enough.
pub const REASON: &str = "x-snakepit-reason";
/// On errors of the kind `not_found`: `session`, `variable`, `program` or `job`, if one of these is missing.
pub const MISSING: &str = "x-snakepit-missing";
/// On errors of a call of a durable tool: the id of its job.
pub const JOB: &str = "x-snakepit-job";
/// On errors: the name of the setting whose limit is reached, without its section.
pub const LIMIT: &str = "x-snakepit-limit";
/// On errors of the kind `circuit_open`: the time until the node accepts a call of the tool again.
pub const RETRY_AFTER_MS: &str = "x-snakepit-retry-after-ms";
/// On errors of the kind `fell_behind` of a watch: the position after which a new watch continues, in decimal.
pub const AFTER_POSITION: &str = "x-snakepit-after-position";
/// On errors of the kind `tool`: the type of the exception.
pub const EXCEPTION: &str = "x-snakepit-exception";
/// On the rejection of a TTL: the shortest and the longest one that the cluster allows, in seconds, with a comma.
pub const TTL_LIMITS_S: &str = "x-snakepit-ttl-limits-s";
/// On errors: `no` if the request definitely had no effect, `maybe` if it may have had one.
pub const DONE: &str = "x-snakepit-done";
/// Id of a tool call, so that a retry gets the response to the first attempt.
pub const IDEMPOTENCY_KEY: &str = "x-snakepit-idempotency-key";
/// On requests of a tool: the token of the call that sends them.
pub const CALL_TOKEN: &str = "x-snakepit-call-token";
/// On errors between nodes: the variables that the call read, an encoded `snakepit.peer.v1.CallReads`.
pub const CALL_READS: &str = "x-snakepit-call-reads-bin";
/// On calls between nodes: the sender and the receiver, an encoded `snakepit.peer.v1.Introduction`.
pub const INTRODUCTION: &str = "x-snakepit-introduction-bin";
/// Connects everything that belongs to the same piece of work, on all nodes and workers.
pub const CORRELATION_ID: &str = "x-snakepit-correlation-id";
/// On writes: the optimization that has locked the variables.
pub const OPTIMIZATION_ID: &str = "x-snakepit-optimization-id";
/// `raw` if the caller accepts embeddings and tensors as raw arrays. Otherwise they are sent as JSON.
pub const ARRAYS: &str = "x-snakepit-arrays";
