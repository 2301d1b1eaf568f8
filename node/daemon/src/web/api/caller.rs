//! An admitted request: parses its headers, and calls the service handler behind its route.

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use prost::Message;
use snakepit_client::idempotency::{HTTP_PREFIX, http_name, stable_hash, unquoted};
use snakepit_machine::ID_BYTES_MAX;
use snakepit_proto::headers;

use super::etag::EtagCodec;
use super::problem::Problem;
use super::{Api, Result, request_id};
use crate::failure::{ErrorKind, Failure, check_length};
use crate::services::{Method, Reply, Scope};
use crate::web::client::WebClient;
use crate::web::random_id;

pub(super) const IDEMPOTENCY_KEY_HEADER: &str = "Idempotency-Key";
pub(super) const IF_MATCH: &str = "If-Match";
pub(super) const IF_NONE_MATCH: &str = "If-None-Match";
pub(super) const LAST_EVENT_ID: &str = "Last-Event-ID";
/// Headers that are passed to the services unchanged, in addition to those that [`WebClient`] passes.
const FORWARDED_HEADERS: [&str; 4] = [
    headers::CONSISTENCY,
    headers::USE,
    headers::OPTIMIZATION_ID,
    headers::REPEAT,
];

#[derive(Clone)]
pub(super) struct Caller {
    pub(super) api: Arc<Api>,
    pub(super) client: WebClient,
    pub(super) method: Method,
    pub(super) etags: EtagCodec,
    request_headers: HeaderMap,
    key: Option<IdempotencyKey>,
}

/// An `Idempotency-Key`.
#[derive(Clone)]
struct IdempotencyKey {
    text: String,
    /// A digest of the key and its sender.
    id: String,
}

/// Whether a write failed because its variable wasn't in the expected state.
pub(super) fn is_precondition_failure(problem: &Problem) -> bool {
    problem.0.kind == ErrorKind::Conflict.as_str()
        || problem.0.missing.as_deref() == Some("variable")
}

impl Caller {
    pub(super) fn new(
        api: Arc<Api>,
        mut client: WebClient,
        method: Method,
        head: Parts,
    ) -> Result<Self> {
        for name in FORWARDED_HEADERS {
            if let Some(value) = head.headers.get(name) {
                client.headers.insert(name, value.clone());
            }
        }
        client.stop = Some(api.stop.clone());
        let mut caller = Self {
            etags: EtagCodec::from_store(&api.node.replica.state),
            api,
            client,
            method,
            request_headers: head.headers,
            key: None,
        };
        let Some(text) = caller.header(IDEMPOTENCY_KEY_HEADER)? else {
            return Ok(caller);
        };
        let text = unquoted(text);
        check_length(IDEMPOTENCY_KEY_HEADER, text, ID_BYTES_MAX)?;
        if text.is_empty() {
            return Err(Problem::invalid(format!(
                "{IDEMPOTENCY_KEY_HEADER} is empty; hint: send a random string"
            )));
        }
        let user = caller.client.user().map_or("", |user| &user.name);
        let principal =
            headers::text(&caller.request_headers, headers::PRINCIPAL).map_err(Failure::from)?;
        caller.key = Some(IdempotencyKey {
            text: text.to_owned(),
            id: http_name(text, user, &principal.unwrap_or_default()),
        });
        Ok(caller)
    }

    pub(super) fn header(&self, name: &str) -> Result<Option<&str>> {
        let mut values = self.request_headers.get_all(name).iter();
        let first = values.next().map(|value| str::from_utf8(value.as_bytes()));
        match (first, values.next()) {
            (None, _) => Ok(None),
            (Some(Ok(text)), None) => Ok(Some(text)),
            _ => Err(Problem::invalid(format!(
                "the header {name} is repeated, or is not UTF-8; hint: send it once, in ASCII"
            ))),
        }
    }

    /// The event id after which to resume a stream. Browsers can't set the header on a first request, so it may also
    /// come from the query.
    pub(super) fn last_event_id(&self, in_query: Option<String>) -> Result<Option<String>> {
        let ids = [self.header(LAST_EVENT_ID)?.map(str::to_owned), in_query];
        Ok(ids.into_iter().flatten().find(|id| !id.is_empty()))
    }

    pub(super) fn key(&self) -> Option<&str> {
        self.key.as_ref().map(|key| key.text.as_str())
    }

    /// A name that is the same for every request with this idempotency key, and random without one.
    pub(super) fn idempotent_name(&self) -> String {
        let id = self.key.as_ref().map(|key| key.id.clone());
        id.unwrap_or_else(random_id)
    }

    /// Requests arrays in raw form, which keeps the element type that JSON can lose.
    pub(super) fn request_raw_arrays(&mut self) {
        let raw = HeaderValue::from_static("raw");
        self.client.headers.insert(headers::ARRAYS, raw);
    }

    /// Runs a request that is safe to retry: a read, or a write that [`Self::try_write`] has given a request id.
    pub(super) async fn read<M: Clone, T, F: Future<Output = Reply<T>>>(
        &self,
        message: M,
        handle: impl Fn(Scope, M) -> F,
    ) -> Result<T> {
        Ok(self.client.request(self.method, message, handle).await?)
    }

    /// Runs a write to a session. It gets a request id, so it takes effect once even if the node or the client retries
    /// it.
    pub(super) async fn write<M: Clone + Message + 'static, T, F: Future<Output = Reply<T>>>(
        mut self,
        session_id: &str,
        message: M,
        handle: impl Fn(Scope, M) -> F,
    ) -> Result<T> {
        self.try_write(session_id, message, handle).await
    }

    /// Like [`Self::write`], but only borrows `self`, so that the route can try another write if this one is rejected.
    pub(super) async fn try_write<M: Clone + Message + 'static, T, F: Future<Output = Reply<T>>>(
        &mut self,
        session_id: &str,
        message: M,
        handle: impl Fn(Scope, M) -> F,
    ) -> Result<T> {
        self.client.headers.remove(headers::CONSISTENCY);
        let (prefix, handle) = (&format!("{HTTP_PREFIX}{}", self.idempotent_name()), &handle);
        let value_bytes_max = self.api.node.replica.settings.limits.value_bytes_max;
        // With an idempotency key, the request id also depends on the write's content; see `request_id`.
        let content_digests = |_| {
            let digest_of =
                |message: &M| stable_hash(&[self.method.name.as_bytes(), &message.encode_to_vec()]);
            let with_value_hashes = request_id::with_hashed_values(&message, value_bytes_max);
            [digest_of(&message), digest_of(&with_value_hashes)]
        };
        let content_digests = &self.key.as_ref().map(content_digests);
        let handle_with_request_id = move |mut scope: Scope, message| async move {
            let id = match content_digests {
                Some(content_digests) => {
                    request_id::derive(&scope, session_id, prefix, content_digests).await?
                }
                None => prefix.clone(),
            };
            Arc::make_mut(&mut scope.context.origin).request_id = id;
            handle(scope, message).await
        };
        let result = self.read(message, handle_with_request_id).await;
        result.map_err(|problem| self.explain_failed_write(problem))
    }

    fn explain_failed_write(&self, problem: Problem) -> Problem {
        let has_condition = self.request_headers.contains_key(IF_MATCH)
            || self.request_headers.contains_key(IF_NONE_MATCH);
        if has_condition && is_precondition_failure(&problem) {
            return problem.with_status(StatusCode::PRECONDITION_FAILED);
        }
        let hint = "retry the request if it has an Idempotency-Key; otherwise, check whether it took effect";
        problem.with_hint_for(&[ErrorKind::Unknown], hint)
    }
}
