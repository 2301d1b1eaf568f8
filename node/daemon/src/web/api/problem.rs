//! Errors as `application/problem+json` (RFC 9457).

use std::collections::BTreeMap;

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::Serialize;
use snakepit_machine::wording::split_hint;
use snakepit_machine::{Reason, Rejection, RejectionKind};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_proto::headers;
use tonic::{Code, Status};

use crate::failure::{ErrorKind, Failure, NOT_READY, error_kind, maybe_done};

pub(super) const MEDIA_TYPE: &str = "application/problem+json";

#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub(super) struct Problem(pub(super) Box<Fields>);

/// Why a request failed.
#[derive(Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "Problem")]
pub(super) struct Fields {
    status: u16,
    title: &'static str,
    /// Machine-readable error kind, such as `invalid`, `not_found`, `conflict` or `tool`.
    pub(super) kind: &'static str,
    /// Narrows down the kind: `too_large`, `full`, `overloaded`, `disk_full`, `not_ready`, `key_reused`, `invalid_token` or `log_replaced`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    /// Human-readable description of the error.
    detail: String,
    /// Suggested fix.
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<String>,
    /// Whether the request may have taken effect.
    maybe_done: bool,
    /// What was not found: `session`, `variable` or `job`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) missing: Option<String>,
    /// Name of the setting whose limit was reached.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<String>,
    /// With the reason `log_replaced`: the position after which to read the log again.
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<u64>,
    /// The job id, if the call was submitted as a job.
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    exception: Option<ToolException>,
    #[serde(skip)]
    retry_after_ms: Option<u64>,
}

/// An exception raised by a tool.
// With the name `Exception`, a generated Java client would hide Java's own class.
#[derive(Debug, Serialize, JsonSchema)]
struct ToolException {
    /// The exception's class name.
    r#type: String,
    message: String,
    traceback: String,
    details: BTreeMap<String, String>,
    call_id: String,
    stdout: String,
    stderr: String,
}

impl Problem {
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Failure::Invalid(message.into()).into()
    }

    pub(super) fn conflict(message: impl Into<String>) -> Self {
        Rejection::new(RejectionKind::Conflict, message).into()
    }

    /// The problem for an exception that a tool raised.
    pub(super) fn from_tool_exception(mut response: ExecuteToolResponse) -> Self {
        let error = response.error.unwrap_or_default();
        let fields = Fields {
            kind: ErrorKind::Tool.as_str(),
            detail: match error.r#type.as_str() {
                "" => response.error_message,
                class => format!("{class}: {}", error.message),
            },
            hint: Some(error.advice().to_owned()).filter(|hint| !hint.is_empty()),
            // An earlier attempt may have run, and a job exists even if it failed.
            maybe_done: !error.rejects_arguments()
                || response.attempts > 1
                || response.metadata.contains_key("job_id"),
            job: response.metadata.remove("job_id"),
            exception: Some(ToolException {
                r#type: error.r#type,
                message: error.message,
                traceback: error.traceback,
                details: error.details,
                call_id: response.call_id,
                stdout: response.stdout,
                stderr: response.stderr,
            }),
            ..Fields::default()
        };
        Self(fields.into()).with_status(StatusCode::UNPROCESSABLE_ENTITY)
    }

    pub(super) fn with_status(mut self, status: StatusCode) -> Self {
        self.0.status = status.as_u16();
        if status == StatusCode::PAYLOAD_TOO_LARGE && self.0.reason.is_none() {
            // The whole body was rejected before it reached any service.
            self.0.reason = Some(Reason::TooLarge.name());
            self.0.limit = Some("message_bytes_max".into());
        }
        self.0.title = status.canonical_reason().unwrap_or_default();
        self
    }

    /// Marks the request as possibly having taken effect, if `condition` holds.
    pub(super) fn maybe_done_if(mut self, condition: bool) -> Self {
        self.0.maybe_done |= condition;
        // Libraries and proxies retry on 429 and 503 without looking at the body, which could apply the request twice.
        match self.0.maybe_done && self.is_retry_status() {
            true => self.with_status(StatusCode::BAD_GATEWAY),
            false => self,
        }
    }

    /// Replaces the hint for errors of these kinds, where the services' hints refer to gRPC fields.
    pub(super) fn with_hint_for(mut self, kinds: &[ErrorKind], hint: &str) -> Self {
        if kinds.iter().any(|kind| kind.as_str() == self.0.kind) {
            self.0.hint = Some(hint.to_owned());
        }
        self
    }

    fn is_retry_status(&self) -> bool {
        matches!(self.0.status, 429 | 503)
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        failure.into_status().into()
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        Failure::from(rejection).into()
    }
}

impl From<Status> for Problem {
    fn from(status: Status) -> Self {
        let (code, default_kind) = classify(status.code());
        let kind = error_kind(&status).unwrap_or(default_kind);
        let text = |name| {
            let value = headers::text(status.metadata().as_ref(), name).ok()??;
            Some(value.into_owned())
        };
        let (detail, hint) = split_hint(status.message());
        let reason = text(headers::REASON).and_then(|name| Reason::from_name(&name));
        let is_not_ready = text(headers::REASON).is_some_and(|name| name == NOT_READY);
        let fields = Fields {
            kind: kind.as_str(),
            reason: reason
                .map(Reason::name)
                .or(is_not_ready.then_some(NOT_READY)),
            detail: detail.to_owned(),
            hint: hint.map(str::to_owned),
            missing: text(headers::MISSING),
            limit: text(headers::LIMIT),
            after: text(headers::AFTER_POSITION)
                .filter(|_| reason == Some(Reason::LogReplaced))
                .and_then(|position| position.parse().ok()),
            job: text(headers::JOB),
            retry_after_ms: text(headers::RETRY_AFTER_MS).and_then(|ms| ms.parse().ok()),
            ..Fields::default()
        };
        let maybe_done_by_default = kind != ErrorKind::Invalid && code != StatusCode::NOT_FOUND;
        let problem = Self(fields.into()).with_status(match (kind, reason) {
            (ErrorKind::Tool, _) => StatusCode::UNPROCESSABLE_ENTITY,
            // Clients retry on 429, which can't help in these cases.
            (_, Some(Reason::TooLarge)) => StatusCode::PAYLOAD_TOO_LARGE,
            (_, Some(Reason::Full)) => StatusCode::CONFLICT,
            _ => code,
        });
        problem.maybe_done_if(maybe_done(&status).unwrap_or(maybe_done_by_default))
    }
}

/// The HTTP status for a gRPC code, and the error kind to assume if the error names none.
fn classify(code: Code) -> (StatusCode, ErrorKind) {
    match code {
        Code::InvalidArgument | Code::Unimplemented => {
            (StatusCode::BAD_REQUEST, ErrorKind::Invalid)
        }
        Code::Unauthenticated => (StatusCode::UNAUTHORIZED, ErrorKind::Denied),
        Code::PermissionDenied => (StatusCode::FORBIDDEN, ErrorKind::Denied),
        Code::NotFound => (StatusCode::NOT_FOUND, ErrorKind::NotFound),
        Code::AlreadyExists => (StatusCode::CONFLICT, ErrorKind::AlreadyExists),
        Code::Aborted => (StatusCode::CONFLICT, ErrorKind::Conflict),
        Code::FailedPrecondition => (StatusCode::CONFLICT, ErrorKind::Refused),
        Code::Cancelled => (StatusCode::CONFLICT, ErrorKind::Cancelled),
        Code::OutOfRange => (StatusCode::PAYLOAD_TOO_LARGE, ErrorKind::Invalid),
        Code::ResourceExhausted => (StatusCode::TOO_MANY_REQUESTS, ErrorKind::Exhausted),
        Code::DataLoss => (StatusCode::INTERNAL_SERVER_ERROR, ErrorKind::Data),
        Code::Internal | Code::Ok => (StatusCode::INTERNAL_SERVER_ERROR, ErrorKind::Unknown),
        Code::Unknown => (StatusCode::BAD_GATEWAY, ErrorKind::Unknown),
        Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, ErrorKind::Unavailable),
        Code::DeadlineExceeded => (StatusCode::GATEWAY_TIMEOUT, ErrorKind::Deadline),
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.status).unwrap_or(StatusCode::BAD_GATEWAY);
        let seconds = self.0.retry_after_ms.map_or(1, |ms| ms.div_ceil(1_000));
        let retry = self
            .is_retry_status()
            .then_some([(header::RETRY_AFTER, seconds)]);
        // Under RFC 6750, a request without a token gets no error code.
        let challenge = match self.0.reason == Some(Reason::InvalidToken.name()) {
            true => r#"Bearer realm="snakepit", error="invalid_token""#,
            false => r#"Bearer realm="snakepit""#,
        };
        let scheme =
            (status == StatusCode::UNAUTHORIZED).then_some([(header::WWW_AUTHENTICATE, challenge)]);
        let content_type = [(header::CONTENT_TYPE, MEDIA_TYPE)];
        (status, retry, scheme, content_type, Json(self)).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::{status_after_lost_attempt, unavailable};

    #[test]
    fn retryable_statuses_are_only_for_requests_without_effect() {
        let refused = unavailable("no leader");
        for (status, expected) in [
            (status_after_lost_attempt(&refused), (502, true)),
            (Status::unavailable("the connection broke"), (502, true)),
            (refused, (503, false)),
        ] {
            let Problem(fields) = status.into();
            assert_eq!((fields.status, fields.maybe_done), expected);
        }
    }
}
