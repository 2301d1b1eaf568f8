//! The HTTP API under `/v1`. Routes only convert between JSON and the services' messages; all rules live in the
//! services.
//!
//! Ids and names go in the query string, because clients and proxies rewrite slashes and dots in a path.

mod caller;
mod condition;
mod etag;
mod form_schema;
mod input;
mod multipart;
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
use crate::gate::{LineageCheckLayer, WebGate};
use crate::services::Node;
use crate::web::client::WebClient;

type Result<T, E = Problem> = std::result::Result<T, E>;

/// The state that all requests share.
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

    /// Serves a request. Headers that belong on error responses too go into `extra_headers`.
    async fn handle(
        self: Arc<Self>,
        mut head: Parts,
        body: Body,
        extra_headers: &mut HeaderMap,
    ) -> Result<Response> {
        if let Some(origin) = self.gate.check_origin(&mut head)? {
            extra_headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            // A proxy in front of the node may require cookies.
            let allow = HeaderValue::from_static("true");
            extra_headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, allow);
            if head.method == Method::OPTIONS {
                return Ok(preflight(&head.headers));
            }
        }
        let sender = self.gate.check(&mut head).await?;
        let replica = &self.node.replica;
        if let Some(history) = LineageCheckLayer(replica.state.clone()).check(&head.headers)? {
            extra_headers.insert(headers::HISTORY, history);
        }
        let (route, query) = route::find(&ROUTES, &head, extra_headers)?;
        let user = sender.name().to_owned();
        let mut client = WebClient::new(self.node.clone(), sender, &head.headers);
        let revocation = client.admit(route.method).await?;
        route.check_headers(&head.headers)?;
        let limits = &replica.settings.limits;
        let body = self.gate.read_body(body, &user, limits).await;
        let body = body.map_err(|(code, status)| Problem::from(status).with_status(code))?;
        let caller = Caller::new(self, client, route.method, head)?;
        route.serve(caller, &query, body, revocation).await
    }
}

async fn serve(State(api): State<Arc<Api>>, request: Request) -> Response {
    let ((head, body), mut extra_headers) = (request.into_parts(), HeaderMap::new());
    let source = EventSource::from_request(&head);
    let mut response = match (api.handle(head, body, &mut extra_headers).await, source) {
        (Err(problem), Some(source)) => source.error_response(problem),
        (handle, _) => handle.into_response(),
    };
    let headers = response.headers_mut();
    headers.extend(extra_headers);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let nosniff = HeaderValue::from_static("nosniff");
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    if headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN) {
        // Browsers ignore `*` for requests with cookies, so list the headers too.
        let names: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
        let names = HeaderValue::try_from(format!("*, {}", names.join(", ")));
        headers.extend(names.map(|names| (header::ACCESS_CONTROL_EXPOSE_HEADERS, names)));
    }
    response
}

/// Answers a CORS preflight request, which carries no token.
fn preflight(request_headers: &HeaderMap) -> Response {
    let requested = request_headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS);
    let requested = requested.map(|names| [(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone())]);
    let methods = "*, PUT, PATCH, DELETE";
    let fixed = [
        (header::ACCESS_CONTROL_ALLOW_METHODS, methods),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ];
    (StatusCode::NO_CONTENT, fixed, requested, ()).into_response()
}
