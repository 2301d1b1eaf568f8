//! The request ids and job names that nodes derive from an idempotency key. The log stores them, and searches derive them
//! again, so they must never change between releases.

use snakepit_machine::{Event, Payload};

/// The start of the request id of every HTTP write.
pub const HTTP_PREFIX: &str = "http:";
const CALL_PREFIX: &str = "once:";
const HASH_DIGITS: usize = 32;

/// Hashes length-prefixed parts.
pub fn stable_hash(parts: &[&[u8]]) -> String {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.finalize().to_hex()[..HASH_DIGITS].to_owned()
}

/// Identifies the key of an HTTP write and its sender. `user` is empty without a token, and `declared` without a principal
/// header. It follows [`HTTP_PREFIX`] in the request id, and is the default name of a submitted job.
pub fn http_name(key: &str, user: &str, declared: &str) -> String {
    stable_hash(&[key, user, declared].map(str::as_bytes))
}

/// The start of the request ids of a direct call. Logs can also have such ids without a principal.
pub fn call_prefix(key: &str, principal: Option<&str>) -> String {
    let scoped = principal.map_or_else(|| key.to_owned(), |name| format!("{name}\n{key}"));
    format!("{CALL_PREFIX}{}", blake3::hash(scoped.as_bytes()).to_hex())
}

/// The name of the job for a call of a durable tool. Different principals never share one.
pub fn job_name(key: &str, principal: &str) -> String {
    stable_hash(&[b"key", principal.as_bytes(), key.as_bytes()])
}

/// The key in an HTTP header. The standard requires quotes around it, but most clients omit them.
pub fn unquoted(header: &str) -> &str {
    let inner = header.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    inner.unwrap_or(header)
}

/// Whether an event belongs to a request that its principal sent with this key, or to the job that has this key.
pub(crate) fn has_key(event: &Event, key: &str) -> bool {
    let inner = unquoted(key);
    has_exact_key(event, key) || (inner != key && !inner.is_empty() && has_exact_key(event, inner))
}

fn has_exact_key(event: &Event, key: &str) -> bool {
    let (principal, id) = (event.principal.name.as_str(), &event.cause.request_id);
    // The log doesn't say which part of a principal came from a token, from a header, or from the node's Unix user.
    let with_token = principal.split_once('/').unwrap_or((principal, ""));
    let is_http_name = |text: &str| {
        [with_token, ("", principal), ("", "")]
            .into_iter()
            .any(|(user, declared)| text.starts_with(&http_name(key, user, declared)))
    };
    let is_call = || {
        [Some(principal), None]
            .into_iter()
            .any(|principal| id.starts_with(&call_prefix(key, principal)))
    };
    let is_job = |name: &str| {
        name.len() == HASH_DIGITS && (name == job_name(key, principal) || is_http_name(name))
    };
    let is_stored = match &event.payload {
        Payload::CallStarted(call) => call.idempotency_key == key,
        Payload::CallEnded(call) => call.idempotency_key == key,
        Payload::JobSubmitted(job) => job.key == key,
        _ => false,
    };
    is_stored
        || id.strip_prefix(HTTP_PREFIX).is_some_and(is_http_name)
        || (id.starts_with(CALL_PREFIX) && is_call())
        || event.payload.job().is_some_and(is_job)
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{Cause, Principal, stored};

    use super::*;

    fn event(principal: &str, request_id: &str, job: &str) -> Event {
        Event {
            position: 1,
            session_id: "s".into(),
            revision: 1,
            raft_index: 1,
            raft_term: 1,
            time_ms: 1,
            principal: Principal {
                name: principal.into(),
                verified: true,
            },
            cause: Cause {
                request_id: request_id.into(),
                ..Cause::default()
            },
            answer: None,
            payload: Payload::JobSubmitted(stored::JobSubmitted {
                name: job.into(),
                ..Default::default()
            }),
        }
    }

    #[test]
    fn a_key_finds_what_every_release_has_derived_from_it() {
        let hex = |bytes: &[u8]| blake3::hash(bytes).to_hex().to_string();
        let http = |user: &str, declared: &str| {
            let parts = ["k", user, declared].map(|it| {
                let length = char::from(it.len() as u8);
                format!("{length}\0\0\0\0\0\0\0{it}")
            });
            hex(parts.concat().as_bytes())[..32].to_owned()
        };
        let write = |user, declared| format!("http:{}:content", http(user, declared));
        for found in [
            event("web", &write("web", ""), ""),
            event("web/acme/bob", &write("web", "acme/bob"), ""),
            event("web/acme", &write("", "web/acme"), ""),
            event("root", &write("", ""), ""),
            event("ann", &format!("once:{}:commit", hex(b"ann\nk")), ""),
            event("ann", &format!("once:{}:1:end", hex(b"k")), ""),
            event("ann", "", &job_name("k", "ann")),
            event("web/acme", "", &http("web", "acme")),
        ] {
            assert!(has_key(&found, "k"), "{found:?}");
            assert!(has_key(&found, "\"k\""), "{found:?}");
            assert!(!has_key(&found, "k2"), "{found:?}");
        }
        assert!(!has_key(&event("ann", "k", "k"), "k"));
    }
}
