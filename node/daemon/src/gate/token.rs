//! Extracts a user's token from the headers of a request.
//!
//! Local callers may have full access without a token, so a malformed token is rejected. If it were ignored, its sender
//! would wrongly believe that it was limited to the token's permissions.

use std::error::Error;
use std::ops::RangeInclusive;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, COOKIE, HeaderName, REFERER};
use tonic::Status;

use super::invalid_token;
use super::users::TokenHash;

/// A token consists of this prefix, the user's name, `_` and a secret.
const PREFIX: &str = "sp_";
const SECRET_CHARS: usize = 43;

/// The error source that identifies a malformed token's status.
#[derive(Debug, thiserror::Error)]
#[error(
    "the header {0} contains a Snakepit token in the wrong format; hint: send exactly `authorization: Bearer TOKEN`, \
     where TOKEN is the part of the connection string between `snakepit://` and `@`"
)]
struct MalformedToken(HeaderName);

/// Removes the user's token from a request's headers, so that no later code can log it. Other credentials are assumed
/// to be for a proxy in front of the node, and are ignored.
///
/// # Errors
///
/// Fails if a header contains a token in any form other than `authorization: Bearer TOKEN`.
pub(super) fn take_token(headers: &mut HeaderMap) -> Result<Option<TokenHash>, Status> {
    let token = find_token(headers);
    headers.remove(AUTHORIZATION);
    token
}

/// Whether a request was rejected because its token is malformed.
pub(crate) fn is_malformed_token(status: &Status) -> bool {
    status
        .source()
        .is_some_and(<dyn Error>::is::<MalformedToken>)
}

/// The user whom a request's token names. Nobody has checked this, so it is only for the record of a rejection.
#[derive(Clone, Debug)]
pub(super) struct ClaimedUser(pub(super) String);

impl ClaimedUser {
    /// `None` unless the token has the usual form, so that no part of a secret can pass for a name.
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        let token = bearer_token(headers.get(AUTHORIZATION)?.to_str().ok()?)?;
        let (name, secret) = token.strip_prefix(PREFIX)?.split_once('_')?;
        (secret.len() == SECRET_CHARS).then(|| Self(name.to_owned()))
    }
}

fn find_token(headers: &HeaderMap) -> Result<Option<TokenHash>, Status> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    if let Some(token) = values.find_map(|value| bearer_token(value.to_str().ok()?)) {
        return Ok(Some(TokenHash::of(token)));
    }
    for (name, value) in headers {
        let value = value.as_bytes();
        let has_token = if name == AUTHORIZATION {
            has_token(value, 1..=usize::MAX) || has_basic_token(value) || has_mistyped_token(value)
        } else if name == COOKIE || name == REFERER || name == "mcp-name" {
            // Browsers send the first two automatically, and they may come from another application on this host. The
            // third contains a tool name.
            false
        } else {
            // Require a full-length secret, because names and ids may start like a token.
            value.len() > SECRET_CHARS && has_token(value, SECRET_CHARS..=SECRET_CHARS)
        };
        if has_token {
            let error = MalformedToken(name.clone());
            let mut status = invalid_token(error.to_string());
            status.set_source(Arc::new(error));
            return Err(status);
        }
    }
    Ok(None)
}

fn bearer_token(value: &str) -> Option<&str> {
    let (scheme, token) = value.split_once(' ')?;
    (scheme.eq_ignore_ascii_case("bearer") && token.starts_with(PREFIX)).then_some(token)
}

/// Detects a token in Basic authentication, which clients use when it is given in a URL or as a password.
fn has_basic_token(value: &[u8]) -> bool {
    let Some((scheme, encoded)) = value.split_at_checked("basic ".len()) else {
        return false;
    };
    let decoded = || STANDARD.decode(encoded.trim_ascii()).unwrap_or_default();
    scheme.eq_ignore_ascii_case(b"basic ") && has_token(&decoded(), SECRET_CHARS..=usize::MAX)
}

/// Detects a token whose first letter was lost while copying, or capitalized by an editor.
fn has_mistyped_token(value: &[u8]) -> bool {
    let value = format!(" {}", String::from_utf8_lossy(value).to_ascii_lowercase());
    has_token(
        value.replace(" p_", " sp_").as_bytes(),
        SECRET_CHARS..=SECRET_CHARS,
    )
}

/// Whether `value` contains a token whose secret length is in `secret_chars`. Other systems' random credentials can
/// contain the prefix by chance, but rarely at the start of a word, so only such matches count.
fn has_token(value: &[u8], secret_chars: RangeInclusive<usize>) -> bool {
    let value = String::from_utf8_lossy(value);
    let is_in_secret =
        |character: char| character.is_ascii_alphanumeric() || "_-".contains(character);
    let is_in_name = |character: char| matches!(character, 'a'..='z' | '0'..='9' | '.' | '-');
    value.match_indices(PREFIX).any(|(start, _)| {
        let (before, rest) = (&value[..start], &value[start + PREFIX.len()..]);
        let ends_with = |end: &str| {
            let tail = before.get(before.len().saturating_sub(end.len())..);
            tail.is_some_and(|tail| tail.eq_ignore_ascii_case(end))
        };
        let begins_word =
            !before.ends_with(is_in_secret) || ["bearer", "%20", "%2f"].into_iter().any(ends_with);
        let secret = rest.trim_start_matches(is_in_name).strip_prefix('_');
        let length = |secret: &str| secret.len() - secret.trim_start_matches(is_in_secret).len();
        begins_word && secret.is_some_and(|secret| secret_chars.contains(&length(secret)))
    })
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    const TOKEN: &str = "sp_ann.b-1_0123456789-abcdefghij_ABCDEFGHIJ-0123456789";

    fn take(headers: &[(&'static str, &str)]) -> Result<Option<TokenHash>, Status> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let value = value.replace("TOKEN", TOKEN);
            map.append(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        let token = take_token(&mut map);
        assert!(!map.contains_key(AUTHORIZATION), "nothing can log it");
        token
    }

    #[test]
    fn a_token_is_found_beside_other_credentials() {
        let (ours, other) = (
            ("authorization", "bearer TOKEN"),
            ("authorization", "Basic YTpi"),
        );
        let copy = ("x-api-key", "TOKEN");
        for headers in [&[ours][..], &[other, ours], &[ours, other], &[copy, ours]] {
            assert_eq!(take(headers).unwrap(), Some(TokenHash::of(TOKEN)));
        }
    }

    #[test]
    fn malformed_tokens_are_rejected() {
        let basic = |text: String| format!("Basic {}", STANDARD.encode(text));
        let values = [
            "TOKEN",
            "sp_ann_cut",
            "Bearer  TOKEN",
            "Bearer\tTOKEN",
            "Bearer\u{a0}TOKEN",
            "Bearer TOKEN\u{a0}",
            "BearerTOKEN",
            "Bearer%20TOKEN",
            "Bearer: TOKEN",
            "Bearer \"TOKEN\"",
            "Bearer Bearer TOKEN",
            "Token TOKEN",
            "Bearer snakepit://TOKEN",
            "Bearer snakepit://TOKEN@localhost:7001/?key=k",
            "Basic YTpi, Bearer TOKEN",
            &format!("Bearer {}", &TOKEN[1..]),
            &format!("Bearer S{}", &TOKEN[1..]),
            &basic(format!("{TOKEN}:")),
            &basic(format!("ann:{TOKEN}")),
        ];
        let others = [("x-api-key", "TOKEN"), ("authorisation", "Bearer TOKEN")];
        let headers = values.into_iter().map(|value| ("authorization", value));
        for header in headers.chain(others) {
            let status = take(&[header]).expect_err(header.1);
            assert_eq!(status.code(), tonic::Code::Unauthenticated);
            assert!(is_malformed_token(&status) && status.message().contains(header.0));
            assert!(!status.message().contains("ann"), "{status}");
        }
    }

    #[test]
    fn credentials_of_others_are_ignored() {
        for header in [
            ("authorization", ""),
            ("authorization", "Basic YTpi"),
            ("authorization", "Bearer eyJhbGci.eyJzsp_ab_cd.c2ln"),
            ("authorization", "Bearer wasp_nest_1"),
            ("authorization", "Digest username=\"sp_admin\""),
            ("x-snakepit-principal", "sp_team_ann"),
            ("cookie", "other=TOKEN"),
            ("mcp-name", "TOKEN"),
            ("x-snakepit-request-id", "TOKEN_and_more"),
        ] {
            assert_eq!(take(&[header]).unwrap(), None, "{header:?}");
        }
    }
}
