//! The types that routes return, and how OpenAPI describes them.

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Result;
use super::value::non_default;
use crate::gate::Revocation;

pub(super) trait Output {
    /// Builds the response. A stream must end when `revocation` resolves.
    fn respond(self, revocation: Revocation) -> Response;
    /// The OpenAPI responses, by status code.
    fn describe(generator: &mut SchemaGenerator) -> Value;
}

fn with_json<T: JsonSchema>(description: &str, generator: &mut SchemaGenerator) -> Value {
    let schema = generator.subschema_for::<T>();
    json!({"description": description, "content": {"application/json": {"schema": schema}}})
}

impl Output for () {
    fn respond(self, _: Revocation) -> Response {
        StatusCode::NO_CONTENT.into_response()
    }

    fn describe(_: &mut SchemaGenerator) -> Value {
        json!({"204": {"description": "Done."}})
    }
}

impl<T: Serialize + JsonSchema> Output for Json<T> {
    fn respond(self, _: Revocation) -> Response {
        // axum serializes through a writer that is much slower than a `Vec`.
        match serde_json::to_vec(&self.0) {
            Ok(body) => ([(header::CONTENT_TYPE, "application/json")], body).into_response(),
            Err(_) => self.into_response(),
        }
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        json!({"200": with_json::<T>("Done.", generator)})
    }
}

/// A job that has been stored, and the URL of its status.
pub(super) struct Accepted<T>(pub(super) T, pub(super) String);

impl<T: Serialize + JsonSchema> Output for Accepted<T> {
    fn respond(self, _: Revocation) -> Response {
        let location = [(header::LOCATION, self.1)];
        (StatusCode::ACCEPTED, location, Json(self.0)).into_response()
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        json!({"202": with_json::<T>("The job was accepted and stored.", generator)})
    }
}

/// A response about one version of a variable, with its ETag.
pub(super) struct WithEtag<T> {
    pub(super) etag: Option<String>,
    /// `None` if the client already has this version.
    pub(super) body: Option<T>,
}

impl<T: Serialize + JsonSchema> Output for WithEtag<T> {
    fn respond(self, _: Revocation) -> Response {
        let body = self.body.map(Json).ok_or(StatusCode::NOT_MODIFIED);
        (self.etag.map(|etag| [(header::ETAG, etag)]), body).into_response()
    }

    fn describe(generator: &mut SchemaGenerator) -> Value {
        let mut response = with_json::<T>("Done.", generator);
        response["headers"] = json!({"ETag": {"schema": {"type": "string"}}});
        json!({"200": response})
    }
}

/// One page of results.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub(super) struct Page<T> {
    items: Vec<T>,
    /// Pass this as `page` to get the next page; null on the last page. Earlier pages can be short or empty.
    next_page: Option<String>,
}

pub(super) type Paged<T> = Result<Json<Page<T>>>;

/// Builds a page. `next_page` is empty on the last one.
pub(super) fn page<T>(items: impl IntoIterator<Item = Result<T>>, next_page: String) -> Paged<T> {
    let items = items.into_iter().collect::<Result<_>>()?;
    Ok(Json(Page {
        items,
        next_page: non_default(next_page),
    }))
}

/// Maximum number of items per page.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(try_from = "u16")]
#[schemars(inline, extend("minimum" = 1, "maximum" = Self::MAX, "default" = Self::default().0))]
pub(super) struct Limit(pub(super) u16);

impl Limit {
    const MAX: u16 = 1_000;
}

impl Default for Limit {
    fn default() -> Self {
        Self(100)
    }
}

impl TryFrom<u16> for Limit {
    type Error = String;

    fn try_from(size: u16) -> Result<Self, String> {
        match size {
            1..=Self::MAX => Ok(Self(size)),
            _ => Err(format!("it must be 1 to {}", Self::MAX)),
        }
    }
}
