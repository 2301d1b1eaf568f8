//! A route. The types of its function say both how a request is read and how OpenAPI describes it.

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use snakepit_proto::headers;
use tonic::Status;

use super::Result;
use super::caller::{Caller, IF_MATCH, IF_NONE_MATCH, KEY};
use super::input::{self, Input, Options};
use super::output::Output;
use super::problem::Problem;
use crate::gate::Revocation;
use crate::services::serve::Method;

/// After these paths, the name of a tool can follow instead of the parameter `tool`.
pub(super) const CALL: &str = "/v1/call";
pub(super) const STREAM: &str = "/v1/stream";
pub(super) const SUBMIT: &str = "/v1/submit";
/// Headers on which a caller relies. A write that cannot obey one of them refuses it.
const PROMISES: [&str; 6] = [
    KEY,
    IF_MATCH,
    IF_NONE_MATCH,
    headers::REQUEST_ID,
    headers::IDEMPOTENCY_KEY,
    headers::CALL_TOKEN,
];

type Served = Result<BoxFuture<'static, Result<Response>>>;
type Serve = dyn Fn(Caller, &str, Bytes, Revocation) -> Served + Send + Sync;

pub(super) struct Route {
    pub(super) verb: &'static str,
    pub(super) path: &'static str,
    /// The name of its operation in OpenAPI.
    pub(super) name: &'static str,
    pub(super) summary: &'static str,
    /// The gRPC method whose rights and metrics it has.
    pub(super) method: Method,
    pub(super) headers: &'static [&'static str],
    pub(super) query: fn(&mut SchemaGenerator) -> Schema,
    pub(super) body: fn(&mut SchemaGenerator) -> Option<Schema>,
    pub(super) needs_body: bool,
    pub(super) responses: fn(&mut SchemaGenerator) -> serde_json::Value,
    serve: Box<Serve>,
}

impl Route {
    pub(super) fn new<Q, B, O, F>(
        (verb, path, name): (&'static str, &'static str, &'static str),
        method: Method,
        headers: &'static [&'static str],
        handle: fn(Caller, Q, B) -> F,
        summary: &'static str,
    ) -> Self
    where
        Q: DeserializeOwned + JsonSchema + 'static,
        B: Input + 'static,
        O: Output + Send,
        F: Future<Output = Result<O>> + Send + 'static,
    {
        let options = Options::of::<Q>();
        let serve = move |caller, query: &str, body, mut end: Revocation| -> Served {
            let query = input::query(&options.normalize(query))?;
            let output = Box::pin(handle(caller, query, B::read(body)?));
            Ok(Box::pin(async move {
                tokio::select! {
                    biased;
                    status = &mut end => Err(Problem::from(status).maybe_done_if(verb != "GET")),
                    output = output => Ok(output?.respond(end)),
                }
            }))
        };
        Self {
            verb,
            path,
            name,
            summary,
            method,
            headers,
            query: Q::json_schema,
            body: B::schema,
            needs_body: B::read(Bytes::new()).is_err(),
            responses: O::describe,
            serve: Box::new(serve),
        }
    }

    pub(super) fn serve(
        &self,
        caller: Caller,
        query: &str,
        body: Bytes,
        end: Revocation,
    ) -> Served {
        (self.serve)(caller, query, body, end)
    }

    pub(super) fn check_headers(&self, sent: &HeaderMap) -> Result<()> {
        let is_ignored = |name: &&str| !self.headers.contains(name) && sent.contains_key(*name);
        match PROMISES
            .into_iter()
            .find(is_ignored)
            .filter(|_| self.verb != "GET")
        {
            None => Ok(()),
            Some(name) => Err(Problem::invalid(format!(
                "{} {} does not support the header {name}; hint: omit it; this route takes {}",
                self.verb,
                self.path,
                self.headers.join(", ")
            ))),
        }
    }
}

/// The route of a request, and its query. `added` gets the headers of an error.
pub(super) fn find<'a>(
    routes: &'a [Route],
    head: &Parts,
    added: &mut HeaderMap,
) -> Result<(&'a Route, String)> {
    let (mut path, mut query) = (head.uri.path(), head.uri.query().unwrap_or("").to_owned());
    for prefix in [CALL, STREAM, SUBMIT] {
        if let Some(tool) = path
            .strip_prefix(prefix)
            .and_then(|rest| rest.strip_prefix('/'))
        {
            query += "&tool=";
            query += &tool.replace('+', "%2B").replace('&', "%26");
            path = prefix;
        }
    }
    let verb = match head.method.as_str() {
        "HEAD" => "GET",
        verb => verb,
    };
    let with_path = routes.iter().filter(|route| route.path == path);
    if let Some(route) = with_path.clone().find(|route| route.verb == verb) {
        return Ok((route, query));
    }
    let verbs = with_path
        .map(|route| route.verb)
        .collect::<Vec<_>>()
        .join(", ");
    if verbs.is_empty() {
        return Err(Status::not_found(format!(
            "there is no route {path:.200}; hint: /v1/openapi.json lists all routes; ids go in the query string, as in \
             /v1/session?session=ID"
        )).into());
    }
    let allowed = HeaderValue::try_from(verbs.replace("GET", "GET, HEAD"));
    added.extend(allowed.map(|verbs| (header::ALLOW, verbs)));
    let problem = Problem::invalid(format!("{path} does not support {verb}; hint: use {verbs}"));
    Err(problem.with_status(StatusCode::METHOD_NOT_ALLOWED))
}
