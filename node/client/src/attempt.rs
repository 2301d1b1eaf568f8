//! Why one attempt of a request has failed, and whether another one may succeed.

use std::error::Error;
use std::io;
use std::time::Duration;

use snakepit_machine::wording::{join_hint, split_hint};
use snakepit_proto::headers;
use snakepit_proto::transport::{causes, is_refused_stream, is_untrusted, never_begun};
use tonic::{Code, Status};

use crate::Endpoint;
use crate::error::{ClientError, ErrorText, rounded};
use crate::response::header;

/// A failed attempt.
#[derive(Debug)]
pub(crate) struct FailedAttempt {
    pub error: ClientError,
    /// Whether the attempt may have taken effect.
    pub maybe_done: bool,
    /// Whether a retry, perhaps on a different node, may succeed.
    pub transient: bool,
    /// Whether the node did not answer in time.
    pub is_timeout: bool,
    /// Whether the response is not valid gRPC. A proxy cuts it off if its node dies.
    pub is_broken: bool,
    /// Whether the node reports that the time limit of the request has passed.
    pub is_late: bool,
    /// Whether nothing listens at the endpoint.
    pub is_refused: bool,
    /// Whether the client does not trust the node, so that only another node can help.
    pub is_untrusted: bool,
    /// Address of the leader, if the node returned it.
    pub leader: Option<Endpoint>,
}

impl FailedAttempt {
    /// Convert a status. If the node did not state whether the request was done, this depends on the status code, and
    /// after a connection error on whether the request had been sent. `UNAVAILABLE` without the node's statement comes
    /// from a proxy, which may have forwarded the request before (HTTP 502 and 504).
    pub fn from_status(endpoint: &Endpoint, status: &Status) -> Self {
        let (code, metadata) = (status.code(), status.metadata());
        let is_local = status.source().is_some();
        let maybe_done = match header(metadata, headers::DONE) {
            Some("no") => false,
            Some(_) => true,
            // HAProxy also refuses a stream if its node dies after it got the request.
            None if never_begun(status) && !is_refused_stream(status) => false,
            None if is_local => true,
            None => matches!(
                code,
                Code::Unavailable
                    | Code::Unknown
                    | Code::DeadlineExceeded
                    | Code::Cancelled
                    | Code::Internal
            ),
        };
        let kind = match header(metadata, headers::ERROR_KIND) {
            Some("lost") => ClientError::Lost,
            Some("tool") => ClientError::Raised,
            _ => kind_of(code, maybe_done),
        };
        let mut text = match causes(status).last() {
            // The outer errors contain little more than "transport error".
            Some(innermost) => format!("{endpoint}: {innermost}"),
            // Servers give no reason for methods that they do not have.
            None if status.message().is_empty() => format!("{endpoint}: {code}"),
            None => status.message().to_owned(),
        };
        if code == Code::Unimplemented && split_hint(&text).1.is_none() {
            text = join_hint(&text, "if the node runs an earlier release, upgrade it");
        }
        let error = kind(ErrorText {
            text,
            missing: headers::missing(status),
            limit: headers::limit(status).map(str::to_owned),
        });
        Self {
            transient: error.is_outage() || (is_local && code == Code::Internal),
            error,
            maybe_done,
            is_timeout: false,
            is_broken: code == Code::Internal && header(metadata, headers::DONE).is_none(),
            is_late: code == Code::DeadlineExceeded,
            is_refused: causes(status).any(is_refusal),
            is_untrusted: is_untrusted(status),
            leader: header(metadata, headers::LEADER).and_then(|leader| leader.parse().ok()),
        }
    }

    /// An attempt that timed out.
    pub fn timeout(endpoint: &Endpoint, timeout: Duration) -> Self {
        let text = format!("{endpoint}: no answer within {}", rounded(timeout));
        Self {
            is_timeout: true,
            ..Self::transient(ClientError::Unknown(text.into()))
        }
    }

    /// A stream that its node ended too early.
    pub fn ended(endpoint: &Endpoint) -> Self {
        Self::transient(ClientError::Unavailable(
            format!("{endpoint}: the stream ended").into(),
        ))
    }

    fn transient(error: ClientError) -> Self {
        Self {
            maybe_done: error.maybe_done(),
            error,
            transient: true,
            is_timeout: false,
            is_broken: false,
            is_late: false,
            is_refused: false,
            is_untrusted: false,
            leader: None,
        }
    }
}

fn is_refusal(cause: &(dyn Error + 'static)) -> bool {
    let error = cause.downcast_ref::<io::Error>();
    error.is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Whether the status only states that the timeout of an attempt has expired.
pub(crate) fn is_timeout(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<tonic::TimeoutExpired>())
}

fn kind_of(code: Code, maybe_done: bool) -> fn(ErrorText) -> ClientError {
    match code {
        Code::InvalidArgument | Code::OutOfRange => ClientError::Invalid,
        Code::NotFound => ClientError::NotFound,
        Code::AlreadyExists => ClientError::AlreadyExists,
        Code::Aborted => ClientError::Conflict,
        Code::FailedPrecondition => ClientError::Refused,
        Code::PermissionDenied | Code::Unauthenticated => ClientError::Denied,
        Code::ResourceExhausted => ClientError::Exhausted,
        Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled => {
            if maybe_done {
                ClientError::Unknown
            } else {
                ClientError::Unavailable
            }
        }
        Code::DataLoss => ClientError::Data,
        Code::Ok | Code::Internal | Code::Unimplemented => ClientError::Other,
    }
}

/// Join the messages of errors, each once. A hint belongs at the end, so that only the last one is kept.
pub(crate) fn join<'a>(messages: impl IntoIterator<Item = &'a String>) -> String {
    let (mut texts, mut last_hint): (Vec<&str>, _) = (Vec::new(), None);
    for message in messages {
        let (text, hint) = split_hint(message);
        if !texts.contains(&text) {
            texts.push(text);
        }
        last_hint = hint.or(last_hint);
    }
    join_hint(&texts.join("; "), last_hint.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use snakepit_machine::wording::MissingObject;

    use super::*;

    fn status(code: Code, done: Option<&str>) -> Status {
        let mut status = Status::new(code, "text");
        if let Some(done) = done {
            status
                .metadata_mut()
                .insert(headers::DONE, done.parse().unwrap());
        }
        status
    }

    fn failure(status: &Status) -> FailedAttempt {
        FailedAttempt::from_status(&"a:1".parse().unwrap(), status)
    }

    #[test]
    fn codes_are_converted_to_kinds() {
        let kind = |code, done| failure(&status(code, done)).error.kind();
        assert_eq!(kind(Code::InvalidArgument, None), "invalid");
        assert_eq!(kind(Code::Aborted, None), "conflict");
        assert_eq!(kind(Code::PermissionDenied, None), "denied");
        assert_eq!(kind(Code::Unavailable, None), "unknown", "from a proxy");
        assert_eq!(kind(Code::Unavailable, Some("no")), "unavailable");
        assert_eq!(kind(Code::Unavailable, Some("maybe")), "unknown");
        assert_eq!(kind(Code::DeadlineExceeded, None), "unknown");
        assert_eq!(kind(Code::DeadlineExceeded, Some("no")), "unavailable");
        assert_eq!(kind(Code::DataLoss, None), "data");
        assert_eq!(kind(Code::Unimplemented, None), "other");
    }

    #[test]
    fn headers_name_the_missing_object_and_the_limit() {
        let mut status = Status::not_found("Session not found: s; hint: create it");
        headers::insert_text(status.metadata_mut(), headers::MISSING, "session");
        let error = failure(&status).error;
        assert_eq!(error.missing(), Some(MissingObject::Session));
        assert_eq!(error.reason(), "Session not found: s");
        assert_eq!(error.hint(), Some("create it"));

        let mut status = Status::resource_exhausted("the limit pools_max is 1");
        headers::insert_text(status.metadata_mut(), headers::LIMIT, "pools_max");
        assert_eq!(failure(&status).error.limit(), Some("pools_max"));
    }

    #[test]
    fn joined_messages_have_one_hint() {
        let messages = ["a; hint: b", "c", "a; hint: d"].map(String::from);
        assert_eq!(join(&messages), "a; c; hint: d");
        assert_eq!(join(&messages[1..2]), "c");
    }

    #[test]
    fn only_some_failures_are_transient() {
        let transient = |code| failure(&status(code, None)).transient;
        assert!(transient(Code::Unavailable) && transient(Code::Unknown));
        assert!(!transient(Code::Aborted) && !transient(Code::Internal));
    }

    #[test]
    fn final_errors_are_not_retried() {
        for (kind, expected) in [("lost", "lost"), ("tool", "tool"), ("unknown", "unknown")] {
            let mut status = status(Code::Unknown, Some("maybe"));
            let metadata = status.metadata_mut();
            metadata.insert(headers::ERROR_KIND, kind.parse().unwrap());
            let failure = failure(&status);
            assert_eq!(failure.error.kind(), expected);
            assert_eq!(failure.transient, kind == "unknown", "{kind}");
            assert!(failure.maybe_done && failure.error.maybe_done(), "{kind}");
        }
    }
}
