//! One admitted request: its headers, and its way to the service that its route stands for.

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use prost::Message;
use snakepit_machine::ID_BYTES_MAX;
use snakepit_proto::headers;

use super::etag::Tags;
use super::problem::Problem;
use super::{Api, Result, request_id};
use crate::failure::{ErrorKind, Failure, check_length};
use crate::request::VerifiedUser;
use crate::services::serve::Method;
use crate::services::{Reply, Scope};
use crate::web::client::WebClient;

pub(super) const KEY: &str = "Idempotency-Key";
pub(super) const IF_MATCH: &str = "If-Match";
pub(super) const IF_NONE_MATCH: &str = "If-None-Match";
pub(super) const LAST_EVENT_ID: &str = "Last-Event-ID";
/// Headers that the services get as they are, besides those of [`WebClient`].
const PASSED_ON: [&str; 4] = [
    headers::CONSISTENCY,
    headers::USE,
    headers::OPTIMIZATION_ID,
    headers::REPEAT,
];

pub(super) struct Caller {
    pub(super) api: Arc<Api>,
    pub(super) client: WebClient,
    pub(super) user: Option<Arc<VerifiedUser>>,
    pub(super) method: Method,
    pub(super) tags: Tags,
    sent: HeaderMap,
    key: Option<Key>,
}

/// An `Idempotency-Key`.
struct Key {
    text: String,
    /// The digest of the key and of who sends it.
    id: String,
}

fn digest(parts: &[&[u8]]) -> String {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher
            .update(&(part.len() as u64).to_le_bytes())
            .update(part);
    }
    hasher.finalize().to_hex()[..32].to_owned()
}

/// Whether a write has failed because its variable is not in the expected state.
pub(super) fn is_unmet(problem: &Problem) -> bool {
    problem.0.kind == ErrorKind::Conflict.as_str()
        || problem.0.missing.as_deref() == Some("variable")
}

impl Caller {
    pub(super) fn new(
        api: Arc<Api>,
        mut client: WebClient,
        user: Option<Arc<VerifiedUser>>,
        method: Method,
        head: Parts,
    ) -> Result<Self> {
        for name in PASSED_ON {
            if let Some(value) = head.headers.get(name) {
                client.headers.insert(name, value.clone());
            }
        }
        client.stop = Some(api.stop.clone());
        let mut caller = Self {
            tags: Tags::of(&api.node.replica.state),
            api,
            client,
            user,
            method,
            sent: head.headers,
            key: None,
        };
        let Some(text) = caller.header(KEY)? else {
            return Ok(caller);
        };
        // The standard puts the key in quotes, and most clients do not.
        let text = text
            .strip_prefix('"')
            .and_then(|text| text.strip_suffix('"'))
            .unwrap_or(text);
        check_length(KEY, text, ID_BYTES_MAX)?;
        if text.is_empty() {
            return Err(Problem::invalid(format!(
                "{KEY} is empty; hint: send a random string"
            )));
        }
        let user = caller.user.as_ref().map_or("", |user| &user.name);
        let principal = headers::text(&caller.sent, headers::PRINCIPAL).map_err(Failure::from)?;
        caller.key = Some(Key {
            text: text.to_owned(),
            id: digest(&[text, user, &principal.unwrap_or_default()].map(str::as_bytes)),
        });
        Ok(caller)
    }

    pub(super) fn header(&self, name: &str) -> Result<Option<&str>> {
        let mut values = self.sent.get_all(name).iter();
        match (
            values
                .next()
                .map(|value| std::str::from_utf8(value.as_bytes())),
            values.next(),
        ) {
            (None, _) => Ok(None),
            (Some(Ok(text)), None) => Ok(Some(text)),
            _ => Err(Problem::invalid(format!(
                "the header {name} is repeated, or is not UTF-8; hint: send it once, in ASCII"
            ))),
        }
    }

    /// The id after which a stream continues. Browsers cannot set the header for a first request, so queries have one too.
    pub(super) fn last_event_id(&self, in_query: Option<String>) -> Result<Option<String>> {
        let ids = [self.header(LAST_EVENT_ID)?.map(str::to_owned), in_query];
        Ok(ids.into_iter().flatten().find(|id| !id.is_empty()))
    }

    pub(super) fn key(&self) -> Option<&str> {
        self.key.as_ref().map(|key| key.text.as_str())
    }

    /// A name that is the same for each request with this key. Without a key, it is random.
    pub(super) fn unique_name(&self) -> String {
        let random = || format!("{:032x}", rand::random::<u128>());
        self.key.as_ref().map_or_else(random, |key| key.id.clone())
    }

    /// Get arrays with their element type, which their JSON can lack.
    pub(super) fn ask_for_raw_arrays(&mut self) {
        let raw = HeaderValue::from_static("raw");
        self.client.headers.insert(headers::ARRAYS, raw);
    }

    /// Serve a request that can be repeated without harm.
    pub(super) async fn read<M: Clone, T, F: Future<Output = Reply<T>>>(
        &self,
        message: M,
        handle: impl Fn(Scope, M) -> F,
    ) -> Result<T> {
        let served = self
            .client
            .request(self.user.as_ref(), (self.method, true), message, handle);
        Ok(served.await?)
    }

    /// Serve a change of a session. It gets a request id, so it takes effect once if the node or the caller repeats it.
    pub(super) async fn write<M: Clone + Message + 'static, T, F: Future<Output = Reply<T>>>(
        mut self,
        session_id: &str,
        message: M,
        handle: impl Fn(Scope, M) -> F,
    ) -> Result<T> {
        self.attempt(session_id, message, handle).await
    }

    /// Like [`Self::write`], for a caller that may try another change if this one is rejected.
    pub(super) async fn attempt<M: Clone + Message + 'static, T, F: Future<Output = Reply<T>>>(
        &mut self,
        session_id: &str,
        message: M,
        handle: impl Fn(Scope, M) -> F,
    ) -> Result<T> {
        self.client.headers.remove(headers::CONSISTENCY);
        let (prefix, handle) = (&format!("http:{}", self.unique_name()), &handle);
        let value_bytes_max = self.api.node.replica.settings.limits.value_bytes_max;
        let content = |_| {
            let of = |message: &M| digest(&[self.method.name.as_bytes(), &message.encode_to_vec()]);
            [
                of(&message),
                of(&request_id::by_value(&message, value_bytes_max)),
            ]
        };
        let content = &self.key.as_ref().map(content);
        let checked = move |mut scope: Scope, message| async move {
            let id = match content {
                Some(content) => {
                    request_id::with_content(&scope, session_id, prefix, content).await?
                }
                None => prefix.clone(),
            };
            Arc::make_mut(&mut scope.context.origin).request_id = id;
            handle(scope, message).await
        };
        let has_condition = [IF_MATCH, IF_NONE_MATCH]
            .iter()
            .any(|name| self.sent.contains_key(*name));
        self.read(message, checked).await.map_err(|problem| {
            match has_condition && is_unmet(&problem) {
                true => problem.with_status(StatusCode::PRECONDITION_FAILED),
                false => problem.with_hint_for(&[ErrorKind::Unknown], "retry the request if it has an Idempotency-Key; otherwise, check whether it took effect"),
            }
        })
    }
}
