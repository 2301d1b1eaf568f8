//! Converts every error to a gRPC status. The message says what happened and what to do about it. The metadata carries
//! the error's kind, whether the request may have taken effect, and details: the reason, the missing object and the
//! limit.

use std::error::Error;
use std::fmt::Display;
use std::io;

use snakepit_client::JobId;
use snakepit_evidence::resume;
use snakepit_machine::{Details, Limits, Reason, Rejection, RejectionKind, wording};
use snakepit_pool::{CallError, CallErrorKind};
use snakepit_proto::headers;
use snakepit_raft::{ProposeError, ReadError};
use snakepit_storage::StateStore;
use snakepit_storage::state_store::{is_lost, is_unreachable};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

snakepit_machine::text_enum! {
    /// The category of an error. Clients receive its name in the `x-snakepit-error-kind` header.
    pub(crate) enum ErrorKind as as_str {
        Invalid = "invalid",
        NotFound = "not_found",
        AlreadyExists = "already_exists",
        Conflict = "conflict",
        /// A variable's rules changed after the value was validated.
        Outdated = "outdated",
        Refused = "refused",
        Denied = "denied",
        Exhausted = "exhausted",
        /// The call would have to queue on this node, so the forwarding node should try another. Clients never see this
        /// kind.
        Busy = "busy",
        /// A watch's client is reading too slowly.
        FellBehind = "fell_behind",
        Unavailable = "unavailable",
        CircuitOpen = "circuit_open",
        /// The worker that the session was bound to has exited.
        WorkerLost = "worker_lost",
        Deadline = "deadline",
        Cancelled = "cancelled",
        /// The request may have taken effect. A retry can succeed.
        Unknown = "unknown",
        /// The log records the call as lost. Every retry gets this error again.
        Lost = "lost",
        /// A tool raised an exception.
        Tool = "tool",
        /// Stored data is damaged.
        Data = "data",
        /// An error passed on from another node.
        Remote = "remote",
    }
}

/// The reason that clients receive with [`Failure::NotReady`].
pub(crate) const NOT_READY: &str = "not_ready";

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The current state does not allow the request.
    #[error("{0}")]
    Refused(String),
    /// This node is overloaded. Names the setting that controls the limit, if there is one.
    #[error("{0}")]
    Exhausted(String, Option<&'static str>),
    /// A watch's client is reading too slowly. Holds the position to resume after, which exports don't have.
    #[error("{0}")]
    FellBehind(String, Option<u64>),
    /// This node can't serve the request, but another node may be able to.
    #[error("{0}")]
    Unavailable(String),
    /// This node is unready, and has stopped waiting for the cluster so that the client can try another.
    #[error("{message}")]
    NotReady {
        /// Names the cause.
        message: String,
        /// Whether the request may have taken effect.
        maybe_done: bool,
    },
    /// The state machine rejected the command.
    #[error("{0}")]
    Rejected(#[from] Rejection),
    /// The command was not proposed, or its outcome is unknown.
    #[error("{0}")]
    Propose(#[from] ProposeError),
    /// The read barrier failed.
    #[error("{0}")]
    Read(#[from] ReadError),
    /// The tool call failed without a result.
    #[error("{0}")]
    Call(#[from] CallError),
    /// A ready-made status, usually from another node. It is returned unchanged.
    #[error("{}", .0.message())]
    Remote(Status),
    /// The stored data cannot be read.
    #[error("{}", storage_error_message(.0))]
    Storage(#[from] io::Error),
}

fn storage_error_message(error: &io::Error) -> String {
    match is_unreachable(error) {
        true => error.to_string(),
        false => format!(
            "this node cannot read its data: {error}; hint: use another node, and verify this node's log"
        ),
    }
}

impl Failure {
    /// The caller lacks a permission.
    pub(crate) fn denied(message: String) -> Self {
        Rejection::new(RejectionKind::Denied, message).into()
    }

    /// An idempotency key or a request id was already used for a different request.
    pub(crate) fn key_reused(message: impl Into<String>) -> Self {
        Rejection::invalid(message)
            .because(Reason::KeyReused)
            .into()
    }

    /// The log lacks the event that a reader has seen at `position`.
    pub(crate) fn log_replaced(state: &StateStore, position: u64) -> Self {
        let status = Self::Refused(resume::replaced_message(state, position)).into_status();
        let mut status = with_reason(status, Reason::LogReplaced);
        let after = resume::position_before_restore(state, position);
        let metadata = status.metadata_mut();
        metadata.insert(headers::AFTER_POSITION, after.into());
        Self::Remote(status)
    }

    /// A response would exceed `message_bytes_max`.
    pub(crate) fn response_too_large(message: String) -> Self {
        let rejection = Rejection::exhausted(message).because(Reason::TooLarge);
        rejection.with_limit("message_bytes_max").into()
    }

    /// A call failed, but may have run.
    pub(crate) fn uncertain(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self::Remote(status_with_metadata(Code::Unknown, kind, true, message))
    }

    /// Marks the request as possibly having taken effect, because an earlier step of it succeeded. `message` rewrites
    /// the error text.
    pub(crate) fn mark_partly_done(self, message: impl FnOnce(&str) -> String) -> Self {
        let status = self.into_status();
        Self::Remote(mark_maybe_done(&status, message(status.message())))
    }

    /// Adds the id of the job that the request submitted.
    pub(crate) fn with_job_id(self, id: &JobId) -> Self {
        let mut status = self.into_status();
        headers::insert_text(status.metadata_mut(), headers::JOB, &id.to_string());
        Self::Remote(status)
    }

    /// Adds the allowed TTL range, if `ttl_ms` is outside it.
    pub(crate) fn with_ttl_limits(self, ttl_ms: u64, limits: &Limits) -> Self {
        let (min, max) = (limits.ttl_min_ms, limits.ttl_max_ms);
        let is_invalid = matches!(&self, Self::Rejected(it) if it.kind == RejectionKind::Invalid);
        if !is_invalid || ttl_ms == 0 || (min..=max).contains(&ttl_ms) {
            return self;
        }
        let mut status = self.into_status();
        let seconds = format!("{},{}", min.div_ceil(1_000), max / 1_000);
        headers::insert_text(status.metadata_mut(), headers::TTL_LIMITS_S, &seconds);
        Self::Remote(status)
    }

    /// Whether the request may have taken effect.
    pub(crate) fn maybe_done(&self) -> bool {
        match self {
            Self::Remote(status) => maybe_done(status).unwrap_or(true),
            failure => classify(failure).2,
        }
    }

    /// Converts the failure to a gRPC status. `Replica::status` also adds the leader's address.
    pub(crate) fn into_status(self) -> Status {
        if let Self::Remote(status) = self {
            return status;
        }
        let (kind, code, maybe_done) = classify(&self);
        if code == Code::DataLoss {
            tracing::error!(failure = ?self, "a request found damaged data");
        }
        let mut status =
            status_with_metadata(code, kind, maybe_done, with_disk_hint(self.to_string()));
        let mut set = |name, value| status.metadata_mut().insert(name, value);
        let details = self.details();
        let missing = details.missing.map(|object| object.name());
        for (header, name) in [
            (headers::REASON, details.reason.map(Reason::name)),
            (headers::LIMIT, details.limit),
            (headers::MISSING, missing),
        ] {
            if let Some(name) = name {
                set(header, MetadataValue::from_static(name));
            }
        }
        if let Self::NotReady { .. } = self {
            set(headers::REASON, MetadataValue::from_static(NOT_READY));
        }
        if let Self::FellBehind(_, Some(position)) = self {
            set(headers::AFTER_POSITION, position.into());
        }
        if let Self::Call(CallError::CircuitOpen { retry_after, .. }) = self {
            let ms = retry_after.as_millis() as u64;
            set(headers::RETRY_AFTER_MS, ms.into());
        }
        if let Self::Call(CallError::ToolFailed { error }) = &self
            && error.r#type.len() <= EXCEPTION_BYTES_MAX
        {
            headers::insert_text(status.metadata_mut(), headers::EXCEPTION, &error.r#type);
        }
        status
    }

    fn details(&self) -> Details {
        let (reason, limit) = match self {
            Self::Rejected(rejection) | Self::Propose(ProposeError::Exhausted(rejection)) => {
                return rejection.details();
            }
            Self::Propose(ProposeError::TooLarge(_)) | Self::Call(CallError::TooLarge { .. }) => {
                (Reason::TooLarge, Some("message_bytes_max"))
            }
            Self::Exhausted(_, setting) => (Reason::Overloaded, *setting),
            Self::Call(error) if error.kind() == CallErrorKind::Exhausted => {
                (Reason::Overloaded, error.limit())
            }
            _ => return Details::default(),
        };
        Details {
            reason: Some(reason),
            limit,
            missing: None,
        }
    }
}

impl From<snakepit_machine::RowsError> for Failure {
    fn from(error: snakepit_machine::RowsError) -> Self {
        Self::Storage(invalid_data(error))
    }
}

impl From<prost::DecodeError> for Failure {
    fn from(error: prost::DecodeError) -> Self {
        Self::Storage(invalid_data(error))
    }
}

impl From<headers::BadHeader> for Failure {
    fn from(error: headers::BadHeader) -> Self {
        Self::Invalid(error.to_string())
    }
}

/// Wraps an error about corrupt stored data.
pub(crate) fn invalid_data(error: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Returns a failure's kind, its gRPC code, and whether the request may have taken effect.
fn classify(failure: &Failure) -> (ErrorKind, Code, bool) {
    match failure {
        Failure::Invalid(_) | Failure::Propose(ProposeError::TooLarge(_)) => {
            (ErrorKind::Invalid, Code::InvalidArgument, false)
        }
        Failure::Refused(_) | Failure::Propose(ProposeError::Unsupported(_)) => {
            (ErrorKind::Refused, Code::FailedPrecondition, false)
        }
        Failure::Exhausted(..) | Failure::Propose(ProposeError::Exhausted(_)) => {
            (ErrorKind::Exhausted, Code::ResourceExhausted, false)
        }
        Failure::FellBehind(..) => (ErrorKind::FellBehind, Code::Aborted, false),
        Failure::Propose(ProposeError::Unknown(_))
        | Failure::NotReady {
            maybe_done: true, ..
        } => (ErrorKind::Unknown, Code::Unknown, true),
        Failure::Read(ReadError::Deadline) => (ErrorKind::Deadline, Code::DeadlineExceeded, false),
        Failure::Unavailable(_)
        | Failure::NotReady { .. }
        | Failure::Propose(_)
        | Failure::Read(_) => (ErrorKind::Unavailable, Code::Unavailable, false),
        Failure::Rejected(Rejection { kind, .. }) => {
            let maybe_done = *kind == RejectionKind::Lost;
            let (kind, code) = classify_rejection(*kind);
            (kind, code, maybe_done)
        }
        Failure::Call(error) => {
            let (kind, code) = classify_call_error(error.kind());
            (kind, code, error.maybe_done())
        }
        Failure::Remote(status) => (ErrorKind::Remote, status.code(), false),
        Failure::Storage(error) if is_unreachable(error) && !is_lost(error) => {
            (ErrorKind::Unavailable, Code::Unavailable, false)
        }
        Failure::Storage(_) => (ErrorKind::Data, Code::DataLoss, false),
    }
}

fn classify_rejection(kind: RejectionKind) -> (ErrorKind, Code) {
    match kind {
        RejectionKind::Invalid => (ErrorKind::Invalid, Code::InvalidArgument),
        RejectionKind::NotFound => (ErrorKind::NotFound, Code::NotFound),
        RejectionKind::AlreadyExists => (ErrorKind::AlreadyExists, Code::AlreadyExists),
        RejectionKind::Conflict => (ErrorKind::Conflict, Code::Aborted),
        RejectionKind::Outdated => (ErrorKind::Outdated, Code::Aborted),
        RejectionKind::Refused | RejectionKind::Fenced => {
            (ErrorKind::Refused, Code::FailedPrecondition)
        }
        RejectionKind::Exhausted => (ErrorKind::Exhausted, Code::ResourceExhausted),
        RejectionKind::Denied => (ErrorKind::Denied, Code::PermissionDenied),
        RejectionKind::Lost => (ErrorKind::Lost, Code::Unknown),
    }
}

pub(crate) fn classify_call_error(kind: CallErrorKind) -> (ErrorKind, Code) {
    match kind {
        CallErrorKind::Invalid => (ErrorKind::Invalid, Code::InvalidArgument),
        CallErrorKind::NotFound => (ErrorKind::NotFound, Code::NotFound),
        CallErrorKind::Exhausted => (ErrorKind::Exhausted, Code::ResourceExhausted),
        CallErrorKind::Busy => (ErrorKind::Busy, Code::ResourceExhausted),
        CallErrorKind::Unavailable => (ErrorKind::Unavailable, Code::Unavailable),
        CallErrorKind::CircuitOpen => (ErrorKind::CircuitOpen, Code::Unavailable),
        CallErrorKind::WorkerLost => (ErrorKind::WorkerLost, Code::FailedPrecondition),
        CallErrorKind::Refused => (ErrorKind::Refused, Code::FailedPrecondition),
        CallErrorKind::Deadline => (ErrorKind::Deadline, Code::DeadlineExceeded),
        CallErrorKind::Unknown => (ErrorKind::Unknown, Code::Unknown),
        CallErrorKind::Cancelled => (ErrorKind::Cancelled, Code::Cancelled),
        CallErrorKind::Tool => (ErrorKind::Tool, Code::Unknown),
    }
}

/// Improves the hint of a disk-full error. All releases recognize that error by its exact text, so it can only be
/// reworded on its way to the client.
fn with_disk_hint(message: String) -> String {
    if !message.ends_with(wording::NO_SPACE) {
        return message;
    }
    let hint = "add disk space, or set audit.archive_dir to another disk and run `snakepit log archive`, then retry; an archive \
        on the same disk saves about half at best, and deleting sessions frees their values, but their history stays";
    wording::join_hint(wording::without_hint(&message), hint)
}

/// Maximum length of a message after header encoding, in bytes. The Python and C++ gRPC clients reject some responses
/// with more than 8 KiB of headers.
const MESSAGE_BYTES_MAX: usize = 6_000;
/// Maximum length of an exception type in its header, in bytes.
const EXCEPTION_BYTES_MAX: usize = 256;

/// Returns a character's length in the `grpc-message` header, which percent-encodes most special characters.
fn encoded_len(character: char) -> usize {
    match character {
        '"' | '#' | '%' | '<' | '>' | '`' | '?' | '{' | '}' => 3,
        _ if character.is_ascii_graphic() => 1,
        _ => 3 * character.len_utf8(),
    }
}

/// The byte length of the longest prefix that fits in `bytes_max` once it is encoded for the header.
fn prefix_len_within(characters: impl Iterator<Item = char>, bytes_max: usize) -> usize {
    let mut encoded_bytes = 0;
    let fits = |character: &char| {
        encoded_bytes += encoded_len(*character);
        encoded_bytes <= bytes_max
    };
    characters.take_while(fits).map(char::len_utf8).sum()
}

/// Cuts the middle out of an overlong message, usually one that quotes a long input. The end is kept, because it has
/// the hint.
fn truncate_middle(message: String) -> String {
    if prefix_len_within(message.chars(), MESSAGE_BYTES_MAX) == message.len() {
        return message;
    }
    let head_end = prefix_len_within(message.chars(), MESSAGE_BYTES_MAX / 2);
    let tail_start =
        message.len() - prefix_len_within(message.chars().rev(), MESSAGE_BYTES_MAX / 2);
    let omitted_bytes = tail_start - head_end;
    format!(
        "{}… ({omitted_bytes} bytes left out) …{}",
        &message[..head_end],
        &message[tail_start..]
    )
}

/// Builds a status whose metadata has the error's kind, and whether the request may have taken effect.
pub(crate) fn status_with_metadata(
    code: Code,
    kind: ErrorKind,
    maybe_done: bool,
    message: impl Into<String>,
) -> Status {
    let mut status = Status::new(code, truncate_middle(message.into()));
    let done = if maybe_done { "maybe" } else { "no" };
    let metadata = status.metadata_mut();
    let kind = MetadataValue::from_static(kind.as_str());
    metadata.insert(headers::ERROR_KIND, kind);
    metadata.insert(headers::DONE, MetadataValue::from_static(done));
    status
}

/// Adds a reason to a status from [`status_with_metadata`].
pub(crate) fn with_reason(mut status: Status, reason: Reason) -> Status {
    let reason = MetadataValue::from_static(reason.name());
    status.metadata_mut().insert(headers::REASON, reason);
    status
}

/// Builds the status for a request that this node can't serve right now.
pub(crate) fn unavailable(reason: impl Into<String>) -> Status {
    Failure::Unavailable(reason.into()).into_status()
}

/// Renders a status as plain text, with the hint on its own line.
pub(crate) fn to_plain_text(status: &Status) -> String {
    match wording::split_hint(status.message()) {
        (message, Some(hint)) => format!("{message}\nhint: {hint}\n"),
        (message, None) => format!("{message}\n"),
    }
}

/// Reads the error kind from a status. Returns `None` if it is missing, or unknown to this release.
pub(crate) fn error_kind(status: &Status) -> Option<ErrorKind> {
    ErrorKind::from_name(status.metadata().get(headers::ERROR_KIND)?.to_str().ok()?)
}

/// Reads from a status whether the request may have taken effect. Returns `None` if it doesn't say.
pub(crate) fn maybe_done(status: &Status) -> Option<bool> {
    Some(status.metadata().get(headers::DONE)? == "maybe")
}

/// Builds the status for a call whose last attempt didn't run, but whose earlier attempt may have.
pub(crate) fn status_after_lost_attempt(last: &Status) -> Status {
    // Drop the hint, which says that the call didn't run.
    let reason = wording::without_hint(last.message());
    let message = format!(
        "{reason}; an earlier attempt of the call may have run; hint: check whether it did, or retry if running it twice is safe"
    );
    mark_maybe_done(last, message)
}

/// Replaces a status's message, and marks the request as possibly having taken effect.
fn mark_maybe_done(old: &Status, message: String) -> Status {
    let mut status = Status::with_metadata(old.code(), message, old.metadata().clone());
    let done = MetadataValue::from_static("maybe");
    status.metadata_mut().insert(headers::DONE, done);
    status
}

/// Fails if a request's string field is longer than `bytes_max`.
pub(crate) fn check_length(
    field: impl Display,
    text: &str,
    bytes_max: usize,
) -> Result<(), Failure> {
    match text.len() {
        bytes if bytes > bytes_max => Err(Failure::Invalid(format!(
            "{field} has {bytes} bytes, the limit is {bytes_max}; hint: shorten it"
        ))),
        _ => Ok(()),
    }
}

/// The error for a request id whose stored answer belongs to a different kind of request.
pub(crate) fn request_id_reused() -> Failure {
    let message = "the request id was already used for a different kind of request; \
                   hint: use a new id for each request";
    Failure::key_reused(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a message's length after header encoding.
    fn header_len(message: &str) -> usize {
        let status = status_with_metadata(Code::Unknown, ErrorKind::Tool, true, message);
        let response = status.into_http::<()>();
        response.headers()["grpc-message"].len()
    }

    #[test]
    fn rejections_keep_their_names() {
        for kind in ErrorKind::ALL {
            if let Some(rejection) = RejectionKind::from_name(kind.as_str()) {
                assert_eq!(classify_rejection(rejection).0, kind);
            }
        }
    }

    #[test]
    fn messages_fit_into_headers() {
        assert_eq!(header_len("a b"), 5);
        for text in ["x", "é", "名", "%", " ", "a\n"] {
            let length = header_len(&text.repeat(10_000));
            let range = MESSAGE_BYTES_MAX - 50..MESSAGE_BYTES_MAX + 150;
            assert!(range.contains(&length), "{text:?}: {length}");
        }
        let message = format!("{}; hint: é", "x".repeat(MESSAGE_BYTES_MAX));
        let shortened = truncate_middle(message);
        assert!(shortened.starts_with("xxx") && shortened.ends_with("; hint: é"));
        let longest = "x".repeat(MESSAGE_BYTES_MAX);
        assert_eq!(truncate_middle(longest.clone()), longest);
    }

    /// Returns a status's detail headers: the missing object, the limit and the retry delay.
    fn data(status: &Status) -> [&str; 3] {
        let value = |name| {
            status
                .metadata()
                .get(name)
                .map_or("", |value| value.to_str().unwrap())
        };
        [headers::MISSING, headers::LIMIT, headers::RETRY_AFTER_MS].map(value)
    }

    #[test]
    fn headers_do_not_depend_on_names() {
        let long = "名".repeat(10_000);
        for name in [
            "é",
            &long,
            "a; hint: b",
            "Program not found: the limit pools_max",
        ] {
            for (failure, expected) in [
                (Rejection::no_session(name).into(), ["session", "", ""]),
                (Rejection::no_variable(name).into(), ["variable", "", ""]),
                (Rejection::no_program(name).into(), ["program", "", ""]),
                (
                    Failure::Exhausted(name.into(), Some("watches_max")),
                    ["", "watches_max", ""],
                ),
                (Failure::Exhausted(name.into(), None), ["", "", ""]),
                (Failure::Invalid(name.into()), ["", "", ""]),
            ] {
                let status = failure.into_status();
                assert_eq!(data(&status), expected, "{status}");
                assert_eq!(
                    data(&status_after_lost_attempt(&status)),
                    expected,
                    "{status}"
                );
                assert_eq!(data(&Failure::Remote(status).into_status()), expected);
            }
        }
    }

    #[test]
    fn a_full_queue_of_the_leader_names_its_limit() {
        let text = "2 writes are waiting, the limit propose_queue_max; hint: back off and retry";
        // A stored rejection has only its text.
        let mut rejection = Rejection::exhausted(text);
        rejection.known_details = None;
        let status = Failure::from(ProposeError::Exhausted(rejection)).into_status();
        assert_eq!(data(&status), ["", "propose_queue_max", ""]);
    }

    #[test]
    fn a_lost_attempt_counts_although_the_last_one_did_not_run() {
        let last = status_with_metadata(
            Code::Unavailable,
            ErrorKind::CircuitOpen,
            false,
            "the circuit is open; hint: the call did not run, retry",
        );
        let status = status_after_lost_attempt(&last);
        assert_eq!(maybe_done(&status), Some(true));
        assert_eq!(error_kind(&status), Some(ErrorKind::CircuitOpen));
        assert_eq!(status.code(), Code::Unavailable);
        let message = status.message();
        assert!(message.starts_with("the circuit is open; an earlier attempt"));
        assert!(!message.contains("did not run"), "{message}");
    }
}
