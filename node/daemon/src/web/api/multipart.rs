//! Parses a `multipart/form-data` body.
//!
//! Browsers send forms to any origin without a preflight request. The gate has already rejected those by their `Origin`.

use std::convert::Infallible;
use std::future::ready;

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream};
use snakepit_json::arguments::ARGUMENTS_MAX;
use snakepit_json::form::{Field, Form, Kind};
use snakepit_machine::{Reason, Rejection};

use super::Result;
use super::problem::Problem;

pub(super) const MEDIA_TYPE: &str = "multipart/form-data";

/// Splits a complete body into its fields.
pub(super) async fn parse(content_type: &str, body: Bytes) -> Result<Form> {
    let boundary = multer::parse_boundary(content_type).map_err(invalid)?;
    let body_bytes = body.len();
    let body = stream::once(ready(Ok::<_, Infallible>(body)));
    let mut parser = multer::Multipart::new(body, boundary);
    let mut form = Form::default();
    while let Some(part) = parser.next_field().await.map_err(invalid)? {
        if part.index() >= ARGUMENTS_MAX {
            let message = format!(
                "the form has more than {ARGUMENTS_MAX} fields; hint: send a list as one field of JSON"
            );
            return Err(Rejection::invalid(message).because(Reason::TooLarge).into());
        }
        let name = part.name().map(str::to_owned);
        let name = name.ok_or_else(|| invalid("a field has no name"))?;
        // The parser doesn't decode these, so the tool would get the encoded text as its file.
        if let Some(encoding) = part.headers().get("content-transfer-encoding")
            && !["binary", "8bit", "7bit"]
                .iter()
                .any(|plain| encoding.as_bytes().eq_ignore_ascii_case(plain.as_bytes()))
        {
            return Err(Problem::invalid(format!(
                "the field {name:.100} has an unsupported Content-Transfer-Encoding; hint: send its content unencoded"
            )));
        }
        let kind = match (part.file_name(), part.content_type()) {
            (Some(_), _) => Kind::File,
            (None, Some(media)) if media.essence_str() == "application/json" => Kind::Json,
            _ => Kind::Text,
        };
        let has_empty_file_name = part.file_name() == Some("");
        let chunks: Vec<Bytes> = part.try_collect().await.map_err(invalid)?;
        let content = match chunks.as_slice() {
            // A chunk keeps the whole body in memory, so smaller ones are copied.
            [chunk] if chunk.len() > body_bytes / 2 => chunk.clone(),
            _ => Bytes::from(chunks.concat::<u8>()),
        };
        // This is how browsers send a file input in which nothing was chosen.
        if has_empty_file_name && content.is_empty() {
            continue;
        }
        form.0
            .entry(name)
            .or_default()
            .push(Field { kind, content });
    }
    Ok(form)
}

fn invalid(error: impl ToString) -> Problem {
    Problem::invalid(format!(
        "the body is not a valid multipart form: {:.200}; hint: let your HTTP client set Content-Type, which must name \
         the form's boundary",
        error.to_string()
    ))
}
