//! The HTTP API under `/v1`. Its routes convert between JSON and the messages of the services, which have all rules.
//!
//! Ids and names are in the query. In a path, clients and proxies would change those with slashes and dots.

mod caller;
mod condition;
mod etag;
mod input;
mod openapi;
mod output;
mod problem;
mod request_id;
mod route;
mod routes;
mod sse;
mod tool_schema;
mod value;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use snakepit_json::checkers::Checkers;
use snakepit_proto::headers;
use tokio_util::sync::CancellationToken;

use self::caller::Caller;
use self::problem::Problem;
use self::routes::ROUTES;
use self::sse::EventSource;
use crate::gate::{HistoryGate, WebGate};
use crate::services::Node;
use crate::web::client::WebClient;

type Result<T, E = Problem> = std::result::Result<T, E>;

/// What all requests share.
pub(crate) struct Api {
    pub(crate) node: Arc<Node>,
    pub(crate) gate: WebGate,
    pub(crate) checkers: Arc<Checkers>,
    pub(crate) stop: CancellationToken,
}

impl Api {
    pub(crate) fn add_routes(self, router: Router) -> Router {
        let api = any(serve).with_state(Arc::new(self));
        router
            .route("/v1", api.clone())
            .route("/v1/", api.clone())
            .route("/v1/{*rest}", api)
    }

    /// `added` gets the headers that an error needs too.
    async fn answer(
        self: Arc<Self>,
        mut head: Parts,
        body: Body,
        added: &mut HeaderMap,
    ) -> Result<Response> {
        if let Some(origin) = self.gate.check_origin(&mut head)? {
            added.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            // A proxy in front of the node may need cookies.
            added.insert(
                header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
                HeaderValue::from_static("true"),
            );
            if head.method == Method::OPTIONS {
                return Ok(preflight(&head.headers));
            }
        }
        let visitor = self.gate.check(&mut head).await?;
        let replica = &self.node.replica;
        if let Some(history) = HistoryGate(replica.state.clone()).check(&head.headers)? {
            added.insert(headers::HISTORY, history);
        }
        let (route, query) = route::find(&ROUTES, &head, added)?;
        let user = visitor.name().to_owned();
        let client = WebClient::new(self.node.clone(), visitor, &head.headers);
        let admission = client.admit(route.method).await?;
        route.check_headers(&head.headers)?;
        let body = self
            .gate
            .read_body(body, &user, &replica.settings.limits)
            .await;
        let body = body.map_err(|(code, status)| Problem::from(status).with_status(code))?;
        let caller = Caller::new(self, client, admission.user, route.method, head)?;
        route.serve(caller, &query, body, admission.end)?.await
    }
}

async fn serve(State(api): State<Arc<Api>>, request: Request) -> Response {
    let ((head, body), mut added) = (request.into_parts(), HeaderMap::new());
    let source = EventSource::of(&head);
    let mut response = match (api.answer(head, body, &mut added).await, source) {
        (Err(problem), Some(source)) => source.refusal(problem),
        (answer, _) => answer.into_response(),
    };
    let headers = response.headers_mut();
    headers.extend(added);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    if headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN) {
        // For requests with cookies, browsers ignore the `*`.
        let names: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
        let names = HeaderValue::try_from(format!("*, {}", names.join(", ")));
        headers.extend(names.map(|names| (header::ACCESS_CONTROL_EXPOSE_HEADERS, names)));
    }
    response
}

/// A browser asks whether a page may send a request. This question has no token.
fn preflight(sent: &HeaderMap) -> Response {
    let wanted = sent.get(header::ACCESS_CONTROL_REQUEST_HEADERS);
    let wanted = wanted.map(|names| [(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone())]);
    let fixed = [
        (
            header::ACCESS_CONTROL_ALLOW_METHODS,
            "*, PUT, PATCH, DELETE",
        ),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ];
    (StatusCode::NO_CONTENT, fixed, wanted, ()).into_response()
}
