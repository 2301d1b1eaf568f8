//! Parses the headers of a request. They have the same names in every protocol.

use std::sync::Arc;
use std::time::Duration;

use hyper::HeaderMap;
use snakepit_machine::ID_BYTES_MAX;
use snakepit_pool::CallContext;
use snakepit_proto::headers;
use snakepit_proto::values::Arrays;
use snakepit_raft::Consistency;

use super::VerifiedUser;
use crate::failure::{Failure, check_length};
use crate::telemetry::correlation;
use crate::telemetry::trace::TraceContext;

/// A request times out 10% before the caller's deadline, up to this margin. Otherwise the caller would give up first,
/// and never learn whether the request took effect.
const DEADLINE_MARGIN_MAX: Duration = Duration::from_millis(100);

/// The values of the [`headers::CONSISTENCY`] header.
const CONSISTENCIES: [(&str, Consistency); 3] = [
    ("linearizable", Consistency::Linearizable),
    ("lease", Consistency::Lease),
    ("stale", Consistency::Stale),
];
/// The values of the [`headers::ARRAYS`] header.
const ARRAYS: [(&str, Arrays); 2] = [("json", Arrays::Json), ("raw", Arrays::Raw)];

/// Why a sender other than a pool's or a fleet's worker can't ask for access to all sessions.
pub(crate) fn all_sessions_denial() -> String {
    format!(
        "only workers that the node has started can send {}, and those of a fleet; hint: connect as a client",
        headers::SESSIONS
    )
}

/// A request's options and caller, before admission. The default describes the node's own internal requests.
#[derive(Debug, Default)]
pub(crate) struct RequestOptions {
    /// The verified user, if any.
    pub user: Option<Arc<VerifiedUser>>,
    /// The tool call that sent the request, if any.
    pub call: Option<CallContext>,
    /// The token that identifies that call. May be empty.
    pub call_token: String,
    /// Whether a read should leave its session's expiry time unchanged.
    pub skips_ttl_refresh: bool,
    /// Whether a job asks for access to all of its user's sessions.
    pub wants_all_sessions: bool,
    /// The caller's declared name. May be empty.
    pub principal: String,
    /// Identifies the request, so that retries take effect only once. May be empty.
    pub request_id: String,
    /// Whether an earlier attempt of the request may have taken effect.
    pub is_retry: bool,
    /// Whether a call may only wait for a job that an earlier attempt submitted.
    pub resumes_job: bool,
    /// Whether the caller says that it is part of a job without safe defaults.
    pub has_earlier_defaults: bool,
    /// The optimization whose locks the request holds. May be empty.
    pub optimization_id: String,
    /// The request's timeout, which is slightly shorter than the caller's.
    pub timeout: Option<Duration>,
    /// How fresh the data must be, if the caller specified it.
    pub consistency: Option<Consistency>,
    /// The format in which the caller receives embeddings and tensors.
    pub arrays: Arrays,
    /// Identifies a tool call, so that a retry gets the first attempt's response. May be empty.
    pub idempotency_key: String,
    /// Correlates related requests. May be empty.
    pub correlation_id: String,
    /// The caller's trace and current span. May be empty.
    pub trace: TraceContext,
}

impl RequestOptions {
    /// Whether a tool's request asks for access to sessions other than its call's.
    pub(crate) fn wants_all_sessions(request: &HeaderMap) -> bool {
        request.get(headers::SESSIONS).is_some_and(|it| it == "all")
    }

    /// Parses a request's headers. They don't prove who sent it, so `user` and `call` are left unset.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Self, Failure> {
        let retry = headers::text(headers, headers::REPEAT)?;
        Ok(Self {
            user: None,
            call: None,
            call_token: headers::text(headers, headers::CALL_TOKEN)?
                .unwrap_or_default()
                .into_owned(),
            skips_ttl_refresh: headers::text(headers, headers::USE)?.as_deref() == Some("no"),
            wants_all_sessions: Self::wants_all_sessions(headers),
            principal: id_header(headers, headers::PRINCIPAL)?,
            request_id: id_header(headers, headers::REQUEST_ID)?,
            is_retry: matches!(retry.as_deref(), Some("yes" | "job")),
            resumes_job: retry.as_deref() == Some("job"),
            has_earlier_defaults: headers
                .get(headers::DEFAULTS)
                .is_some_and(|it| it == "earlier"),
            optimization_id: id_header(headers, headers::OPTIMIZATION_ID)?,
            timeout: grpc_timeout(headers)?.map(subtract_margin),
            consistency: enum_header(headers, headers::CONSISTENCY, &CONSISTENCIES)?,
            arrays: enum_header(headers, headers::ARRAYS, &ARRAYS)?.unwrap_or_default(),
            idempotency_key: id_header(headers, headers::IDEMPOTENCY_KEY)?,
            correlation_id: correlation::from_headers(headers)?,
            trace: TraceContext::from_headers(headers),
        })
    }
}

fn subtract_margin(timeout: Duration) -> Duration {
    timeout - (timeout / 10).min(DEADLINE_MARGIN_MAX)
}

/// Reads a header that holds a name or an id, and checks its length. A missing header yields an empty string.
fn id_header(headers: &HeaderMap, name: &str) -> Result<String, Failure> {
    let id = headers::text(headers, name)?.unwrap_or_default();
    check_length(name, &id, ID_BYTES_MAX)?;
    Ok(id.into_owned())
}

/// Maps a header's text to one of `choices`. Returns `None` if the header is missing.
fn enum_header<T: Copy>(
    headers: &HeaderMap,
    name: &str,
    choices: &[(&str, T)],
) -> Result<Option<T>, Failure> {
    let Some(text) = headers::text(headers, name)? else {
        return Ok(None);
    };
    let choice = choices.iter().find(|(choice, _)| *choice == text);
    choice.map(|(_, value)| Some(*value)).ok_or_else(|| {
        let choices: Vec<_> = choices.iter().map(|(choice, _)| *choice).collect();
        let choices = choices.join(", ");
        Failure::Invalid(format!("{name} is {text}; hint: use one of {choices}"))
    })
}

/// Parses `grpc-timeout`, which the gRPC specification defines as up to eight digits and a unit.
fn grpc_timeout(headers: &HeaderMap) -> Result<Option<Duration>, Failure> {
    let Some(value) = headers::text(headers, "grpc-timeout")? else {
        return Ok(None);
    };
    let invalid = || {
        Failure::Invalid(format!(
            "grpc-timeout is {value}; hint: use up to eight digits and one of H M S m u n"
        ))
    };
    let (number, unit) = value
        .split_at_checked(value.len().saturating_sub(1))
        .filter(|(number, _)| (1..=8).contains(&number.len()))
        .ok_or_else(invalid)?;
    let number: u64 = number.parse().map_err(|_| invalid())?;
    let timeout = match unit {
        "H" => Duration::from_secs(number * 3_600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return Err(invalid()),
    };
    Ok(Some(timeout))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &'static str, value: &str) -> Result<RequestOptions, Failure> {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().unwrap());
        RequestOptions::from_headers(&headers)
    }

    #[test]
    fn timeouts_are_parsed_and_end_before_the_deadline() {
        let timeout = |value| parse("grpc-timeout", value).map(|options| options.timeout);
        assert_eq!(timeout("100m").unwrap(), Some(Duration::from_millis(90)));
        assert_eq!(timeout("2S").unwrap(), Some(Duration::from_millis(1_900)));
        for invalid in ["", "m", "1x", "123456789S", "-1S"] {
            assert!(timeout(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn missing_headers_have_defaults() {
        let options = RequestOptions::from_headers(&HeaderMap::new()).unwrap();
        assert_eq!(options.consistency, None);
        assert_eq!(options.arrays, Arrays::Json);
        assert_eq!(options.timeout, None);
        assert!(options.user.is_none() && options.call.is_none() && !options.is_retry);
    }

    #[test]
    fn choices_name_the_allowed_values() {
        let stale = parse(headers::CONSISTENCY, "stale").unwrap();
        assert_eq!(stale.consistency, Some(Consistency::Stale));
        let error = parse(headers::CONSISTENCY, "fresh")
            .unwrap_err()
            .to_string();
        assert!(error.contains("linearizable, lease, stale"), "{error}");
    }
}
